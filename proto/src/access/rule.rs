//! Rights and rules. [`AclRule::allows`] is the only place that says what a right implies.

use std::fmt;
use std::str::FromStr;

use super::{dead_letter_group, BadAccessInput, Resource, ResourceKind, ResourcePattern, Subject};

/// What a rule allows. Every right implies `Describe` on the same resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Right {
    /// Read metadata. On the cluster, this covers the metrics and all topics and groups, but no records.
    Describe,
    /// Publish to a topic, and look up or resolve its idempotency keys and producers.
    Publish,
    /// Read a topic. Or be a member of a group, and create, publish to and read its dead-letter topic.
    Consume,
    /// Create, alter, delete and restore a topic. Or reset and delete a group, and read its dead-letter topic.
    Manage,
    /// Move leaders and replicas, drain nodes and verify replicas.
    Operate,
    /// Everything, on every resource.
    Admin,
}

impl Right {
    /// All rights.
    #[doc(hidden)]
    pub const ALL: [Self; 6] = [Self::Describe, Self::Publish, Self::Consume, Self::Manage, Self::Operate, Self::Admin];

    /// The name in commands and messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Describe => "describe",
            Self::Publish => "publish",
            Self::Consume => "consume",
            Self::Manage => "manage",
            Self::Operate => "operate",
            Self::Admin => "admin",
        }
    }

    /// Checks that this right exists on resources of this kind.
    ///
    /// # Errors
    /// It does not. The error lists the rights that do.
    #[doc(hidden)]
    pub fn check_applies_to(self, kind: ResourceKind) -> Result<(), BadAccessInput> {
        let action = match (kind, self) {
            (_, Self::Describe)
            | (ResourceKind::Cluster, Self::Operate | Self::Admin)
            | (ResourceKind::Topic, Self::Publish | Self::Consume | Self::Manage)
            | (ResourceKind::Group, Self::Consume | Self::Manage) => return Ok(()),
            (ResourceKind::Cluster, _) => "use describe, operate or admin",
            (ResourceKind::Topic, _) => "use describe, publish, consume or manage",
            (ResourceKind::Group, _) => "use describe, consume or manage",
        };
        Err(BadAccessInput::new(format!("`{self}` is not a right on a {kind}"), action))
    }
}

impl FromStr for Right {
    type Err = BadAccessInput;

    fn from_str(text: &str) -> Result<Self, BadAccessInput> {
        Self::ALL.into_iter().find(|right| right.as_str() == text).ok_or_else(|| {
            BadAccessInput::invalid("right", text, "use describe, publish, consume, manage, operate or admin")
        })
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Gives a subject a right on the resources that match a pattern. Rules are ordered by subject, pattern and right.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AclRule {
    subject: Subject,
    resource: ResourcePattern,
    right: Right,
}

impl AclRule {
    /// Creates a rule.
    ///
    /// # Errors
    /// The right does not exist on this kind of resource, or the subject is a recovery or anonymous principal.
    pub fn new(subject: Subject, right: Right, resource: ResourcePattern) -> Result<Self, BadAccessInput> {
        if let Subject::Principal(principal) = &subject {
            principal.check()?;
        }
        right.check_applies_to(resource.kind())?;
        Ok(Self { subject, resource, right })
    }

    /// The holder.
    #[must_use]
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// The right.
    #[must_use]
    pub fn right(&self) -> Right {
        self.right
    }

    /// The resources.
    #[must_use]
    pub fn resource(&self) -> &ResourcePattern {
        &self.resource
    }

    /// Whether the rule gives its holder `right` on `resource`, directly or by implication.
    #[must_use]
    #[doc(hidden)]
    pub fn allows(&self, right: Right, resource: Resource<'_>) -> bool {
        if self.right == Right::Admin {
            return true;
        }
        match (self.resource.kind(), resource.kind()) {
            (ResourceKind::Cluster, ResourceKind::Topic | ResourceKind::Group) => right == Right::Describe,
            (ResourceKind::Group, ResourceKind::Topic) => self.allows_on_dead_letters(right, resource),
            _ => (right == self.right || right == Right::Describe) && self.resource.matches(resource),
        }
    }

    /// What a rule on a group allows on that group's dead-letter topic.
    fn allows_on_dead_letters(&self, right: Right, topic: Resource<'_>) -> bool {
        let is_implied = match (self.right, right) {
            (Right::Consume | Right::Manage, Right::Describe | Right::Consume) | (Right::Consume, Right::Publish) => {
                true
            }
            (Right::Consume, Right::Manage) => matches!(topic, Resource::NewTopic(_)),
            _ => false,
        };
        is_implied && dead_letter_group(topic.name()).is_some_and(|group| self.resource.matches(Resource::Group(group)))
    }
}

impl fmt::Display for AclRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {} for {}", self.right, self.resource, self.subject)
    }
}
