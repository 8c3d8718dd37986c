//! [`Profile`]: a client's connection settings as a TOML file.

use std::path::{Path, PathBuf};

use quorate_proto::access::UserName;
use quorate_proto::address::check_address;
use serde::{Deserialize, Serialize};

use super::{Credentials, SecurityConfig, TlsConnector};

/// A profile cannot be used. The message never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ProfileError(String);

impl ProfileError {
    fn in_file(path: &Path, problem: impl std::fmt::Display) -> Self {
        Self(format!("{}: {problem}", path.display()))
    }
}

/// Where a cluster is, and how to authenticate to it. A profile names the files with secrets, and contains none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Profile {
    /// The observers, as `host:port`.
    pub observers: Vec<String>,
    /// The trusted CAs, as PEM. It turns TLS on.
    pub ca_file: Option<PathBuf>,
    /// The client certificate, as PEM.
    pub cert_file: Option<PathBuf>,
    /// The client certificate's private key, as PEM.
    pub key_file: Option<PathBuf>,
    /// The user that logs in with a password.
    pub user: Option<String>,
    /// A file whose first line is the password.
    pub password_file: Option<PathBuf>,
    /// A file with a JSON Web Token. It is read again when it changes.
    pub token_file: Option<PathBuf>,
}

impl Profile {
    /// Reads a profile. Its relative paths are relative to the file, and are made absolute.
    ///
    /// # Errors
    /// The file is unreadable or malformed, or fails [`Self::check`].
    pub fn read(path: &Path) -> Result<Self, ProfileError> {
        let unreadable = |error| ProfileError::in_file(path, error);
        let text = std::fs::read_to_string(path).map_err(unreadable)?;
        // The error's `Display` quotes the line, and this may be a key or a password that was named by mistake.
        let mut profile: Self = toml::from_str(&text).map_err(|error| {
            let line = text.bytes().take(error.span().map_or(0, |span| span.start)).filter(|b| *b == b'\n').count();
            ProfileError::in_file(path, format_args!("line {}: {}", line + 1, error.message()))
        })?;
        profile.check().map_err(|error| ProfileError::in_file(path, error))?;
        let absolute = std::path::absolute(path).map_err(unreadable)?;
        profile.files_mut().for_each(|file| *file = absolute.with_file_name(&*file));
        Ok(profile)
    }

    /// The profile as the content of a file.
    ///
    /// # Panics
    /// If a path is not UTF-8, which [`Self::check`] reports.
    #[must_use]
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("the paths are UTF-8")
    }

    /// The paths of the files that the profile names.
    #[doc(hidden)]
    pub fn files_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let Self { ca_file, cert_file, key_file, password_file, token_file, .. } = self;
        [ca_file, cert_file, key_file, password_file, token_file].into_iter().flatten()
    }

    /// Checks that the settings fit together, without reading any file.
    ///
    /// # Errors
    /// The first problem.
    pub fn check(&self) -> Result<(), ProfileError> {
        self.observers.iter().try_for_each(|address| check_address(address)).map_err(ProfileError)?;
        if let Some(Err(bad)) = self.user.as_deref().map(str::parse::<UserName>) {
            return Err(ProfileError(bad.to_string()));
        }
        let has_credentials = self.cert_file.is_some() || self.user.is_some() || self.token_file.is_some();
        let problems = [
            (self.cert_file.is_some() != self.key_file.is_some(), "a certificate file and a key file go together"),
            (self.password_file.is_some() && self.user.is_none(), "a password file needs a user"),
            (self.user.is_some() && self.token_file.is_some(), "use either a user or a token, not both"),
            (has_credentials && self.ca_file.is_none(), NEEDS_TLS),
            (self.clone().files_mut().any(|file| file.to_str().is_none()), "a path is not UTF-8"),
        ];
        let found = problems.into_iter().find(|(applies, _)| *applies);
        found.map_or(Ok(()), |(_, problem)| Err(ProfileError(problem.to_owned())))
    }

    /// Loads the files.
    ///
    /// # Errors
    /// As [`Self::check`]; a file is unreadable or malformed; there is a user without a password file.
    pub fn security(&self) -> Result<SecurityConfig, ProfileError> {
        self.check()?;
        self.security_with(match (&self.user, &self.password_file, &self.token_file) {
            (Some(user), Some(file), _) => {
                let text = std::fs::read_to_string(file).map_err(|error| ProfileError::in_file(file, error))?;
                Credentials::password(user, text.lines().next().unwrap_or_default())
            }
            (Some(user), None, _) => return Err(ProfileError(format!("the user {user} has no password file"))),
            (None, _, Some(file)) => Credentials::token_file(file),
            (None, _, None) => Credentials::none(),
        })
    }

    /// Like [`Self::security`], with a password or a token from another source.
    ///
    /// # Errors
    /// As [`Self::security`].
    pub fn security_with(&self, credentials: Credentials) -> Result<SecurityConfig, ProfileError> {
        self.check()?;
        match (&self.ca_file, &credentials.0) {
            (None, None) => Ok(SecurityConfig::default()),
            (None, Some(_)) => Err(ProfileError(NEEDS_TLS.to_owned())),
            (Some(ca), _) => {
                let tls = TlsConnector::from_files(ca, self.cert_file.as_deref().zip(self.key_file.as_deref()));
                Ok(SecurityConfig::new(tls.map_err(|error| ProfileError(error.to_string()))?, credentials))
            }
        }
    }
}

const NEEDS_TLS: &str = "credentials are only sent over TLS, which needs the cluster's CA file";

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (tempfile::TempDir, Result<Profile, String>) {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("p.toml"), text).unwrap();
        let profile = Profile::read(&dir.path().join("p.toml")).map_err(|error| error.to_string());
        (dir, profile)
    }

    #[test]
    fn relative_paths_are_relative_to_the_file() {
        let written =
            Profile { ca_file: Some("tls/ca.pem".into()), token_file: Some("/t".into()), ..Profile::default() };
        let (dir, profile) = read(&written.to_toml());
        assert_eq!(profile, Ok(Profile { ca_file: Some(dir.path().join("tls/ca.pem")), ..written }));
    }

    #[test]
    fn credentials_without_a_ca_are_refused() {
        assert!(read("user = 'alice'").1.unwrap_err().contains("only sent over TLS"));
        assert!(Profile::default().security_with(Credentials::token("t")).is_err());
    }

    #[test]
    fn an_error_does_not_quote_the_file() {
        for text in ["\npassword = 'hunter2'", "\nhunter2"] {
            let error = read(text).1.unwrap_err();
            assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
        }
    }
}
