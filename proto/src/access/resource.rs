//! The resources that a call accesses, and the patterns by which rules select them.

use std::fmt;

use super::BadAccessInput;
use crate::groups::{truncate, GroupName, DEAD_LETTER_NAMESPACE};
use crate::limits::TOPIC_NAME_MAX;
use crate::names::{TopicName, DEFAULT_NAMESPACE};

/// The kind of a resource or pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ResourceKind {
    /// The cluster as a whole.
    Cluster,
    /// Topics.
    Topic,
    /// Consumer groups.
    Group,
}

impl fmt::Display for ResourceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Cluster => "cluster",
            Self::Topic => "topic",
            Self::Group => "group",
        })
    }
}

/// What a call accesses. A name need not exist or be valid, and a topic's default namespace may be omitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// The cluster as a whole.
    Cluster,
    /// A topic.
    Topic(&'a str),
    /// A topic that the call creates. It differs from `Topic` only in that a group's consumers may `manage` it if it is
    /// their dead-letter topic.
    NewTopic(&'a str),
    /// A consumer group.
    Group(&'a str),
}

impl<'a> Resource<'a> {
    /// Its kind.
    #[must_use]
    pub fn kind(self) -> ResourceKind {
        match self {
            Self::Cluster => ResourceKind::Cluster,
            Self::Topic(_) | Self::NewTopic(_) => ResourceKind::Topic,
            Self::Group(_) => ResourceKind::Group,
        }
    }

    /// Its name as given; empty for the cluster.
    #[must_use]
    pub fn name(self) -> &'a str {
        match self {
            Self::Cluster => "",
            Self::Topic(name) | Self::NewTopic(name) | Self::Group(name) => name,
        }
    }

    /// A copy that owns its name.
    #[must_use]
    pub fn to_owned(self) -> OwnedResource {
        match self {
            Self::Cluster => OwnedResource::Cluster,
            Self::Topic(name) => OwnedResource::Topic(name.into()),
            Self::NewTopic(name) => OwnedResource::NewTopic(name.into()),
            Self::Group(name) => OwnedResource::Group(name.into()),
        }
    }

    /// The name for a message. It may be hostile, so it is bounded and escaped. A topic is shown in its short form, so
    /// that a message does not depend on how the name reached the check.
    pub(super) fn printable_name(self) -> String {
        let name = match (self.kind(), split_topic(self.name())) {
            (ResourceKind::Topic, (DEFAULT_NAMESPACE, name)) => name,
            _ => self.name(),
        };
        truncate(name, 2 * TOPIC_NAME_MAX + 1).escape_default().to_string()
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("the cluster"),
            _ => write!(f, "{} {}", self.kind(), self.printable_name()),
        }
    }
}

/// A [`Resource`] that owns its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OwnedResource {
    /// See [`Resource::Cluster`].
    Cluster,
    /// See [`Resource::Topic`].
    Topic(Box<str>),
    /// See [`Resource::NewTopic`].
    NewTopic(Box<str>),
    /// See [`Resource::Group`].
    Group(Box<str>),
}

impl OwnedResource {
    /// The borrowed form.
    #[must_use]
    pub fn as_ref(&self) -> Resource<'_> {
        match self {
            Self::Cluster => Resource::Cluster,
            Self::Topic(name) => Resource::Topic(name),
            Self::NewTopic(name) => Resource::NewTopic(name),
            Self::Group(name) => Resource::Group(name),
        }
    }
}

/// The group whose dead-letter topic this is: `G` for `dlq/G`.
#[must_use]
pub fn dead_letter_group(topic: &str) -> Option<&str> {
    let (namespace, name) = split_topic(topic);
    (namespace == DEAD_LETTER_NAMESPACE && GroupName::is_valid(name)).then_some(name)
}

fn split_topic(topic: &str) -> (&str, &str) {
    topic.split_once('/').unwrap_or((DEFAULT_NAMESPACE, topic))
}

/// The resources to which a rule applies: the cluster, or topics or groups by name or by prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResourcePattern {
    kind: ResourceKind,
    /// Topics only. `None` matches every namespace.
    namespace: Option<Box<str>>,
    name: Box<str>,
    is_prefix: bool,
}

impl ResourcePattern {
    /// The cluster.
    #[must_use]
    pub fn cluster() -> Self {
        Self { kind: ResourceKind::Cluster, namespace: None, name: "".into(), is_prefix: false }
    }

    /// Topics by name, or by a prefix followed by `*`. `orders*` means `default/orders*`, `eu/*` is a namespace, and
    /// `*` is every topic.
    ///
    /// # Errors
    /// No valid topic name matches the text.
    pub fn topic(text: &str) -> Result<Self, BadAccessInput> {
        let (stem, is_prefix) = split_pattern::<TopicName>(text).ok_or_else(|| {
            BadAccessInput::invalid("topic pattern", text, "use a topic name, or the start of one followed by `*`")
        })?;
        let (namespace, name) = split_topic(stem);
        let namespace = (!stem.is_empty()).then(|| namespace.into());
        Ok(Self { kind: ResourceKind::Topic, namespace, name: name.into(), is_prefix })
    }

    /// Groups by name, or by a prefix followed by `*`.
    ///
    /// # Errors
    /// No valid group name matches the text.
    pub fn group(text: &str) -> Result<Self, BadAccessInput> {
        let (name, is_prefix) = split_pattern::<GroupName>(text).ok_or_else(|| {
            BadAccessInput::invalid("group pattern", text, "use a group name, or the start of one followed by `*`")
        })?;
        Ok(Self { kind: ResourceKind::Group, namespace: None, name: name.into(), is_prefix })
    }

    /// Its kind.
    #[must_use]
    pub fn kind(&self) -> ResourceKind {
        self.kind
    }

    /// The normalised text, such as `default/orders*`; empty for the cluster.
    #[must_use]
    pub fn pattern(&self) -> String {
        let star = if self.is_prefix { "*" } else { "" };
        match &self.namespace {
            Some(namespace) => format!("{namespace}/{}{star}", self.name),
            None => format!("{}{star}", self.name),
        }
    }

    /// Whether it is a prefix, and so may match several resources.
    #[must_use]
    pub fn is_prefix(&self) -> bool {
        self.is_prefix
    }

    /// Whether the resource is of this kind and has a matching name.
    #[must_use]
    #[doc(hidden)]
    pub fn matches(&self, resource: Resource<'_>) -> bool {
        let (namespace, name) = match resource.kind() {
            kind if kind != self.kind => return false,
            ResourceKind::Topic => split_topic(resource.name()),
            ResourceKind::Cluster | ResourceKind::Group => ("", resource.name()),
        };
        self.namespace.as_deref().is_none_or(|own| own == namespace)
            && if self.is_prefix { name.starts_with(&*self.name) } else { name == &*self.name }
    }
}

/// Separates a final `*`. Returns `None` unless the rest is a valid `N` or, before a `*`, the start of one.
fn split_pattern<N: std::str::FromStr>(text: &str) -> Option<(&str, bool)> {
    let (stem, is_prefix) = text.strip_suffix('*').map_or((text, false), |stem| (stem, true));
    let is_valid = stem.parse::<N>().is_ok() || (is_prefix && format!("{stem}x").parse::<N>().is_ok());
    is_valid.then_some((stem, is_prefix))
}

impl fmt::Display for ResourcePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            ResourceKind::Cluster => f.pad("the cluster"),
            kind => f.pad(&format!("{kind} {}", self.pattern())),
        }
    }
}
