//! Names of consumer groups and of their members.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::{truncate, GROUP_NAME_MAX};
use crate::refusal::{Reason, Refusal};

/// The namespace of dead-letter topics.
pub(crate) const DEAD_LETTER_NAMESPACE: &str = "dlq";

/// The name of a consumer group: `[A-Za-z0-9][A-Za-z0-9._-]{0,99}`. It is cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupName(Arc<str>);

/// The name of a group or of a member is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BadName {
    /// The start of an invalid group name.
    #[error("{0:?} is not a valid group name")]
    Group(String),
    /// The start of an invalid member name.
    #[error("{0:?} is not a valid member name")]
    Member(String),
}

impl From<BadName> for Refusal {
    fn from(bad: BadName) -> Self {
        let action = match bad {
            BadName::Group(_) => "use 1 to 100 letters, digits, `.`, `_` and `-`, starting with a letter or digit",
            BadName::Member(_) => "use 1 to 100 bytes without control characters",
        };
        Self::new(Reason::InvalidArgument, bad.to_string(), "consumer group", action)
    }
}

impl GroupName {
    /// In a dead-letter topic, the offsets stored under this name say which dead letters have been retried or
    /// discarded. It is not a valid group name, so no member can join it. Its commits need no claim.
    #[doc(hidden)]
    pub const DEAD_LETTER_CURSOR: &'static str = "_dlq";

    /// Parses a group name, or [`Self::DEAD_LETTER_CURSOR`].
    ///
    /// # Errors
    /// The text is neither.
    #[doc(hidden)]
    pub fn parse_or_cursor(text: &str) -> Result<Self, BadName> {
        if text == Self::DEAD_LETTER_CURSOR {
            Ok(Self(text.into()))
        } else {
            text.parse()
        }
    }

    pub(crate) fn is_valid(text: &str) -> bool {
        text.len() <= GROUP_NAME_MAX
            && text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The full name of the group's dead-letter topic: `dlq/<group>`.
    #[must_use]
    pub fn dead_letter_topic(&self) -> String {
        format!("{DEAD_LETTER_NAMESPACE}/{self}")
    }
}

impl FromStr for GroupName {
    type Err = BadName;

    fn from_str(text: &str) -> Result<Self, BadName> {
        Self::is_valid(text).then(|| Self(text.into())).ok_or_else(|| BadName::Group(quotable(text)))
    }
}

impl std::borrow::Borrow<str> for GroupName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Checks the name under which a member appears to operators.
///
/// # Errors
/// It is empty, is longer than 100 bytes, or contains a control character.
pub fn check_member_name(name: &str) -> Result<(), BadName> {
    let is_valid = (1..=GROUP_NAME_MAX).contains(&name.len()) && !name.chars().any(char::is_control);
    is_valid.then_some(()).ok_or_else(|| BadName::Member(quotable(name)))
}

/// The text is untrusted, so an error quotes only a bounded part of it.
fn quotable(text: &str) -> String {
    truncate(text, GROUP_NAME_MAX + 1).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::TopicName;

    #[test]
    fn every_valid_group_name_has_a_valid_dead_letter_topic() {
        for text in ["settlement", "a", "7.x_y-z", &"g".repeat(100)] {
            let name: GroupName = text.parse().unwrap();
            assert!(name.dead_letter_topic().parse::<TopicName>().is_ok(), "{text}");
        }
    }

    #[test]
    fn invalid_names_are_refused() {
        for text in ["", ".", "_dlq", "a b", "a/b", "é", &"g".repeat(101), &"é".repeat(101)] {
            assert!(text.parse::<GroupName>().is_err(), "{text}");
        }
        assert!(check_member_name("worker 1 (höst)").is_ok());
        assert!(check_member_name("").is_err() && check_member_name("a\x1b[2J").is_err());
    }
}
