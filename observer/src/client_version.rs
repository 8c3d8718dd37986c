//! Enforces `min_client_version`. Clients declare their own versions, so this catches mistakes and not attacks.

use quorate_proto::refusal::{Reason, Refusal};
use semver::Version;

/// A request header that exempts the caller. Administration tools send it, so that they can still lower the minimum.
pub const ADMIN_TOOL_HEADER: &str = "quorate-admin-tool";

/// The oldest version of a client library that may watch the routes. The default admits every client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MinClientVersion(Option<Version>);

impl MinClientVersion {
    /// Parses the setting. `None` admits every client.
    ///
    /// # Errors
    /// A message that names the setting, if it is not a semantic version.
    pub fn parse(setting: Option<&str>) -> Result<Self, String> {
        let parse = |text: &str| {
            Version::parse(text).map_err(|_| format!("min_client_version '{text}' must be a version such as 1.4.0"))
        };
        setting.map(parse).transpose().map(Self)
    }

    /// Checks the version that a client has declared.
    ///
    /// # Errors
    /// `UNSUPPORTED_VERSION` if there is a minimum, and `client` is older, empty or not a semantic version.
    pub fn check(&self, client: &str) -> Result<(), Refusal> {
        let Some(minimum) = &self.0 else { return Ok(()) };
        let found = match Version::parse(client) {
            Ok(version) if version.cmp_precedence(minimum).is_ge() => return Ok(()),
            Ok(version) => format!("the client has version {version}"),
            Err(_) if client.is_empty() => "the client has sent no version".to_owned(),
            Err(_) => format!("the client's version '{client}' is not of the form 1.4.0"),
        };
        let what = format!("{found}, but the cluster requires at least {minimum}");
        let action = format!("upgrade the client to {minimum} or later, or ask an operator to lower the minimum");
        Err(Refusal::new(Reason::UnsupportedVersion, what, "min_client_version", action))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_precedence_and_an_unreadable_one_is_too_old() {
        let minimum = MinClientVersion::parse(Some("1.9.0+site")).expect("valid");
        for client in ["1.9.0", "1.9.0+a", "1.10.0", "2.0.0-rc.1"] {
            assert_eq!(minimum.check(client), Ok(()), "{client}");
        }
        for (client, named) in [("1.8.9", "1.8.9"), ("1.9.0-rc.1", "rc.1"), ("", "no version"), ("v2", "'v2'")] {
            let refusal = minimum.check(client).expect_err(client);
            assert_eq!(refusal.reason, Reason::UnsupportedVersion);
            assert!(refusal.message.contains(named) && refusal.message.contains("at least 1.9.0"), "{refusal}");
            assert_eq!(MinClientVersion::default().check(client), Ok(()));
        }
    }
}
