//! The identity in a certificate: a URI among its subject alternative names.

use std::fmt;
use std::str::FromStr;

use quorate_proto::ids::{ClusterId, NodeId};

pub(crate) const SCHEME: &str = "quorate://";
/// The maximum length of a user's name, in bytes.
const NAME_MAX: usize = 64;

/// What a certificate stands for: `quorate://<cluster id>/<role>/<ID or name>`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    /// The only cluster that accepts the certificate.
    pub cluster: ClusterId,
    /// The holder.
    pub subject: Subject,
}

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    /// A data node and its supervisor.
    Node(NodeId),
    /// An observer.
    Observer(NodeId),
    /// A client.
    User(String),
    /// A client that has all rights, whatever the ACLs say.
    Recovery(String),
}

/// An identity is missing or malformed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct IdentityError(pub(crate) String);

impl Identity {
    /// The identity of a data node.
    #[must_use]
    pub fn node(cluster: ClusterId, id: NodeId) -> Self {
        Self { cluster, subject: Subject::Node(id) }
    }

    /// The identity of an observer.
    #[must_use]
    pub fn observer(cluster: ClusterId, id: NodeId) -> Self {
        Self { cluster, subject: Subject::Observer(id) }
    }

    /// The identity of a user.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn user(cluster: ClusterId, name: &str) -> Result<Self, IdentityError> {
        Ok(Self { cluster, subject: Subject::User(checked_name(name)?) })
    }

    /// The identity of a recovery certificate.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn recovery(cluster: ClusterId, name: &str) -> Result<Self, IdentityError> {
        Ok(Self { cluster, subject: Subject::Recovery(checked_name(name)?) })
    }

    /// The ID of a data node or an observer.
    #[must_use]
    pub fn node_id(&self) -> Option<NodeId> {
        match self.subject {
            Subject::Node(id) | Subject::Observer(id) => Some(id),
            Subject::User(_) | Subject::Recovery(_) => None,
        }
    }

    /// The identity of the process `id` among this one's peers: an observer for an observer, and else a data node.
    #[must_use]
    pub fn peer(&self, id: NodeId) -> Self {
        match self.subject {
            Subject::Observer(_) => Self::observer(self.cluster, id),
            _ => Self::node(self.cluster, id),
        }
    }
}

fn checked_name(name: &str) -> Result<String, IdentityError> {
    let is_valid = name.len() <= NAME_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte))
        && !name.starts_with("anonymous");
    is_valid.then(|| name.to_owned()).ok_or_else(|| {
        IdentityError(format!(
            "the name {name:?} is invalid: use up to {NAME_MAX} letters, digits and `._@-`, beginning with a letter or \
             a digit, and not with `anonymous`"
        ))
    })
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/", self.cluster)?;
        match &self.subject {
            Subject::Node(id) => write!(f, "node/{}", id.get()),
            Subject::Observer(id) => write!(f, "observer/{}", id.get()),
            Subject::User(name) => write!(f, "user/{name}"),
            Subject::Recovery(name) => write!(f, "recovery/{name}"),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node {}", id.get()),
            Self::Observer(id) => write!(f, "observer {}", id.get()),
            Self::User(name) => write!(f, "user {name}"),
            Self::Recovery(name) => write!(f, "recovery user {name}"),
        }
    }
}

impl FromStr for Identity {
    type Err = IdentityError;

    /// Accepts only the form that `Display` writes, so that an identity has one spelling.
    fn from_str(uri: &str) -> Result<Self, IdentityError> {
        let malformed = || {
            IdentityError(format!(
                "{uri:?} is not an identity: expected {SCHEME}<cluster ID in lower case>/ followed by node/<ID>, \
                 observer/<ID>, user/<name> or recovery/<name>"
            ))
        };
        let parts: Vec<&str> = uri.strip_prefix(SCHEME).ok_or_else(malformed)?.split('/').collect();
        let [cluster, role, holder] = parts[..] else { return Err(malformed()) };
        let cluster = ClusterId::from_hex(cluster).filter(|id| *id != ClusterId::NONE).ok_or_else(malformed)?;
        let id = || holder.parse().ok().and_then(|id| NodeId(id).non_zero()).ok_or_else(malformed);
        let identity = match role {
            "node" => Self::node(cluster, id()?),
            "observer" => Self::observer(cluster, id()?),
            "user" => Self::user(cluster, holder)?,
            "recovery" => Self::recovery(cluster, holder)?,
            _ => return Err(malformed()),
        };
        (identity.to_string() == uri).then_some(identity).ok_or_else(malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "000000000000000000000000000000ab";

    #[test]
    fn every_role_round_trips() {
        for holder in ["node/1", "observer/12", "user/alice@example.com", "recovery/root"] {
            let uri = format!("quorate://{CLUSTER}/{holder}");
            assert_eq!(uri.parse::<Identity>().unwrap().to_string(), uri);
        }
    }

    #[test]
    fn other_spellings_are_refused() {
        let long = format!("user/{}", "a".repeat(NAME_MAX + 1));
        let nodes = ["node/0", "node/01", "node/+1", "node/1/", "node/1?x", "node", "Node/1", "admin/1"];
        let users = ["user/", "user/a/b", "user/jwt:a", "user/a%62", "user/.a", "user/anonymous@1", "user/a\n", &long];
        for holder in nodes.into_iter().chain(users) {
            assert!(format!("quorate://{CLUSTER}/{holder}").parse::<Identity>().is_err(), "{holder}");
        }
        for cluster in [CLUSTER.to_uppercase(), "0".repeat(32), "ab".to_owned()] {
            assert!(format!("quorate://{cluster}/node/1").parse::<Identity>().is_err(), "{cluster}");
        }
    }
}
