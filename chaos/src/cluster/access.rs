//! Where a cluster is, and the credentials for it.

use quorate_client::{Client, Profile, SecurityConfig};

use crate::Error;

/// What is needed to connect to a cluster, in this process or in a child.
#[derive(Clone, Debug, Default)]
pub struct ClusterAccess {
    /// The observers, and the files with the credentials. A child process gets only this.
    pub profile: Profile,
    /// The loaded credentials.
    pub security: SecurityConfig,
}

impl ClusterAccess {
    /// Loads the credentials that a profile names.
    ///
    /// # Errors
    /// One of its files is missing or invalid.
    pub fn load(profile: Profile) -> Result<Self, Error> {
        Ok(Self { security: profile.security().map_err(|error| Error::new(error.to_string()))?, profile })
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
