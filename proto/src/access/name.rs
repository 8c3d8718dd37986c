//! Names of principals, users and roles. All are case-sensitive and cheap to clone.

use std::borrow::Borrow;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use super::{BadAccessInput, PRINCIPAL_MAX, USER_NAME_MAX};

const ANONYMOUS: &str = "anonymous";
const RECOVERY: &str = "recovery:";
const ROLE: &str = "role:";

macro_rules! name {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            /// The name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

name! {
    /// A caller: a user, the subject of a JWT, the holder of a recovery certificate, or an anonymous client.
    ///
    /// Parsing accepts 1 to 128 visible ASCII characters other than `*`. It never yields a recovery or anonymous
    /// principal, so no text from a request or a token can.
    Principal
}
name! {
    /// The name of a certificate or password user: `[A-Za-z0-9][A-Za-z0-9._@-]{0,63}`, not starting with `anonymous`.
    UserName
}
name! {
    /// The name of a role, without its prefix `role:`: `[A-Za-z0-9][A-Za-z0-9._@-]{0,63}`.
    RoleName
}

/// Whether a principal, as an entry stores it, was not authenticated. An empty one was not.
#[must_use]
pub fn is_anonymous(principal: &[u8]) -> bool {
    principal.is_empty() || principal.starts_with(ANONYMOUS.as_bytes())
}

#[doc(hidden)]
impl Principal {
    /// The holder of a recovery certificate. It has every right, whatever the policy says.
    #[must_use]
    pub fn recovery(name: &UserName) -> Self {
        Self(format!("{RECOVERY}{name}").into())
    }

    /// A client of a cluster without TLS. No rule can name it.
    #[must_use]
    pub fn anonymous(address: Option<IpAddr>) -> Self {
        Self(address.map_or_else(|| ANONYMOUS.into(), |address| format!("{ANONYMOUS}@{address}").into()))
    }

    /// A data node that acts for itself. No client can have this name, because it contains a space.
    #[must_use]
    pub fn data_node() -> Self {
        Self("data node".into())
    }

    /// Whether it comes from [`Self::recovery`].
    #[must_use]
    pub fn is_recovery(&self) -> bool {
        self.0.starts_with(RECOVERY)
    }

    /// Whether it comes from [`Self::anonymous`].
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        is_anonymous(self.0.as_bytes())
    }

    /// Checks that the policy may mention this principal.
    pub(super) fn check(&self) -> Result<(), BadAccessInput> {
        check_principal(&self.0)
    }
}

fn check_principal(text: &str) -> Result<(), BadAccessInput> {
    let invalid = |action| Err(BadAccessInput::invalid("principal", text, action));
    if !(1..=PRINCIPAL_MAX).contains(&text.len()) || !text.bytes().all(|b| b.is_ascii_graphic() && b != b'*') {
        return invalid("use 1 to 128 visible ASCII characters, without `*`");
    }
    if is_reserved(text) {
        return invalid("names that start with `anonymous`, `role:` or `recovery:` are reserved");
    }
    Ok(())
}

/// Case is ignored here, so that no name looks like a reserved one in a log.
fn is_reserved(text: &str) -> bool {
    let starts_with = |prefix: &str| text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    [ANONYMOUS, RECOVERY, ROLE].into_iter().any(starts_with)
}

fn is_plain_name(text: &str) -> bool {
    text.len() <= USER_NAME_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'@' | b'-'))
}

const PLAIN_NAME: &str = "use 1 to 64 letters, digits, `.`, `_`, `@` and `-`, starting with a letter or digit";

impl FromStr for Principal {
    type Err = BadAccessInput;

    fn from_str(text: &str) -> Result<Self, BadAccessInput> {
        check_principal(text).map(|()| Self(text.into()))
    }
}

impl UserName {
    /// The principal of this user, which has the same name.
    #[must_use]
    pub fn principal(&self) -> Principal {
        Principal(Arc::clone(&self.0))
    }
}

impl FromStr for UserName {
    type Err = BadAccessInput;

    fn from_str(text: &str) -> Result<Self, BadAccessInput> {
        if !is_plain_name(text) {
            return Err(BadAccessInput::invalid("user name", text, PLAIN_NAME));
        }
        if is_reserved(text) {
            return Err(BadAccessInput::invalid("user name", text, "names that start with `anonymous` are reserved"));
        }
        Ok(Self(text.into()))
    }
}

impl FromStr for RoleName {
    type Err = BadAccessInput;

    /// The prefix `role:` is optional.
    fn from_str(text: &str) -> Result<Self, BadAccessInput> {
        let name = text.strip_prefix(ROLE).unwrap_or(text);
        is_plain_name(name)
            .then(|| Self(name.into()))
            .ok_or_else(|| BadAccessInput::invalid("role name", text, PLAIN_NAME))
    }
}

/// The holder of a rule. Its text is a principal, or `role:<name>`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// One principal.
    Principal(Principal),
    /// Every member of a role.
    Role(RoleName),
}

impl FromStr for Subject {
    type Err = BadAccessInput;

    fn from_str(text: &str) -> Result<Self, BadAccessInput> {
        if text.starts_with(ROLE) {
            text.parse().map(Self::Role)
        } else {
            text.parse().map(Self::Principal)
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Principal(principal) => principal.fmt(f),
            Self::Role(role) => f.pad(&format!("{ROLE}{role}")),
        }
    }
}
