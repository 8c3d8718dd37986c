//! Where a cluster is, and the credentials for it.

use quorate_client::{Client, Credentials, Profile, SecurityConfig};
use quorate_ops::Secret;

use crate::Error;

/// What is needed to connect to a cluster, in this process or in a child.
#[derive(Clone, Debug, Default)]
pub struct ClusterAccess {
    /// The observers, and the files with the credentials.
    pub profile: Profile,
    /// Takes precedence over the profile's files.
    pub secret: Option<Secret>,
    /// The loaded credentials.
    pub security: SecurityConfig,
}

impl ClusterAccess {
    /// Loads the credentials that a profile names. A `secret` replaces its password or its token.
    ///
    /// # Errors
    /// One of its files is missing or invalid.
    pub fn load(profile: Profile, secret: Option<Secret>) -> Result<Self, Error> {
        let security = match &secret {
            Some(Secret::Password { user, password }) => profile.security_with(Credentials::password(user, password)),
            Some(Secret::Token(token)) => profile.security_with(Credentials::token(token)),
            None => profile.security(),
        };
        Ok(Self { security: security.map_err(|error| Error::new(error.to_string()))?, profile, secret })
    }

    /// A new client.
    ///
    /// # Errors
    /// No observer answers, or the credentials are refused.
    pub async fn connect(&self) -> Result<Client, Error> {
        let builder = Client::builder().observers(self.profile.observers.clone()).security(self.security.clone());
        builder.client_id("chaos").build().await.map_err(|error| Error::new(error.to_string()))
    }
}
