//! The flags that choose a cluster and an identity, and how they combine with a profile.

use std::path::PathBuf;
use std::sync::OnceLock;

use clap::Args;
use quorate_client::{filled, Credentials, Profile, SecurityConfig};
use quorate_ops::Secret;

use super::error::CliError;
use super::password::Password;
use super::profiles::ProfileStore;

/// Secrets have no flags, because other users can read a command line.
const PASSWORD_VARIABLE: &str = "QUORATE_PASSWORD";
const TOKEN_VARIABLE: &str = "QUORATE_TOKEN";

#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Connection options")]
pub struct ConnectionArgs {
    /// A profile's name, or the path of its file [default: the current profile]
    #[arg(long, global = true, env = "QUORATE_PROFILE", hide_env_values = true, value_name = "NAME")]
    pub profile: Option<String>,
    /// The cluster's CA certificates (PEM); turns TLS on
    #[arg(long, global = true, env = "QUORATE_CA_FILE", hide_env_values = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Authenticate with this client certificate (PEM)
    #[arg(long, global = true, env = "QUORATE_CERT_FILE", hide_env_values = true, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// The client certificate's private key (PEM)
    #[arg(long, global = true, env = "QUORATE_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Authenticate as this user, with a password from --password-file, QUORATE_PASSWORD or a prompt
    #[arg(long, global = true, env = "QUORATE_USER", hide_env_values = true, value_name = "NAME")]
    user: Option<String>,
    /// A file whose first line is the password of --user
    #[arg(long, global = true, env = "QUORATE_PASSWORD_FILE", hide_env_values = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Authenticate with the JWT in this file; QUORATE_TOKEN takes the token itself
    #[arg(long, global = true, env = "QUORATE_TOKEN_FILE", hide_env_values = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Loaded once, so that a command prompts at most once.
    #[arg(skip)]
    login: OnceLock<Login>,
}

/// How a command authenticates.
#[derive(Clone, Debug)]
pub struct Login {
    pub security: SecurityConfig,
    /// The user and the password, if that is the method.
    pub password: Option<(String, Password)>,
    /// The value of `QUORATE_TOKEN`, if that is the method.
    token: Option<Secret>,
}

impl Login {
    /// What a child process needs beside the profile.
    pub fn secret(&self) -> Option<Secret> {
        match &self.password {
            Some((user, password)) => Some(Secret::Password { user: user.clone(), password: password.expose().into() }),
            None => self.token.clone(),
        }
    }
}

impl ConnectionArgs {
    /// Whether `--observers` or `--profile` is on the command line, as opposed to the environment.
    pub fn is_explicit(&self) -> bool {
        let is_flag = |arg: &str| matches!(arg.split('=').next(), Some("--observers" | "--profile"));
        std::env::args_os().any(|arg| is_flag(&arg.to_string_lossy()))
    }

    /// The selected profile, with the flags applied. `observers` are those of the flag or the environment.
    pub fn settings(&self, observers: &[String]) -> Result<Profile, CliError> {
        let store = ProfileStore::locate();
        let base = match (&self.profile, store) {
            (Some(path), _) if ProfileStore::is_path(path) => Profile::read(path.as_ref())?,
            (Some(name), store) => store?.read(name)?,
            (None, Err(_)) => Profile::default(),
            (None, Ok(store)) => {
                let current = store.current().map(|name| store.read(&name)).transpose()?;
                // Observers that the current profile does not list belong to another cluster.
                let applies = |profile: &Profile| observers.iter().all(|address| profile.observers.contains(address));
                current.filter(applies).unwrap_or_default()
            }
        };
        Ok(self.apply_to(base, observers))
    }

    /// An identity in the flags replaces the whole identity of the profile.
    pub fn apply_to(&self, mut profile: Profile, observers: &[String]) -> Profile {
        let is_other_user = self.user.is_some() && self.user != profile.user;
        if is_other_user || self.cert_file.is_some() || self.token_file.is_some() {
            profile = without_identity(profile);
        }
        filled!(Profile {
            observers: if observers.is_empty() { profile.observers } else { observers.to_vec() },
            ca_file: self.ca_file.clone().or(profile.ca_file),
            cert_file: self.cert_file.clone().or(profile.cert_file),
            key_file: self.key_file.clone().or(profile.key_file),
            user: self.user.clone().or(profile.user),
            password_file: self.password_file.clone().or(profile.password_file),
            token_file: self.token_file.clone().or(profile.token_file),
        })
    }

    /// Loads the certificates and the secret. It may prompt for a password.
    pub fn login(&self, observers: &[String]) -> Result<&Login, CliError> {
        if let Some(login) = self.login.get() {
            return Ok(login);
        }
        let profile = self.settings(observers)?;
        profile.check()?;
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let has_identity_flag = self.user.is_some() || self.cert_file.is_some() || self.token_file.is_some();
        let login = match (variable(TOKEN_VARIABLE).filter(|_| !has_identity_flag), profile.user.clone()) {
            (Some(token), _) => {
                let security = without_identity(profile).security_with(Credentials::token(&token))?;
                Login { security, password: None, token: Some(Secret::Token(token)) }
            }
            (None, None) => Login { security: profile.security()?, password: None, token: None },
            (None, Some(user)) => {
                let from_variable = variable(PASSWORD_VARIABLE).filter(|_| self.password_file.is_none());
                let password = match (from_variable, &profile.password_file) {
                    (Some(password), _) => Password::from(password),
                    (None, Some(file)) => Password::from_file(file)?,
                    (None, None) => Password::prompt(&format!("Password of {user}"))
                        .map_err(|error| error.with_hint("use --password-file or QUORATE_PASSWORD"))?,
                };
                let security = profile.security_with(Credentials::password(&user, password.expose()))?;
                Login { security, password: Some((user, password)), token: None }
            }
        };
        Ok(self.login.get_or_init(|| login))
    }
}

fn without_identity(profile: Profile) -> Profile {
    filled!(Profile { observers: profile.observers, ca_file: profile.ca_file })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_in_the_flags_replaces_that_of_the_profile() {
        let cluster = filled!(Profile { observers: vec!["a:1".into()], ca_file: Some("ca".into()) });
        let alice = filled!(Profile { user: Some("alice".into()), password_file: Some("p".into()), ..cluster.clone() });
        let apply = |flags: ConnectionArgs| flags.apply_to(alice.clone(), &[]);
        let user = |name: &str| ConnectionArgs { user: Some(name.into()), ..ConnectionArgs::default() };
        assert_eq!(apply(user("alice")), alice);
        assert_eq!(apply(user("bob")), filled!(Profile { user: Some("bob".into()), ..cluster.clone() }));
        let (cert_file, key_file) = (Some(PathBuf::from("c")), Some(PathBuf::from("k")));
        let flags = ConnectionArgs { cert_file: cert_file.clone(), key_file: key_file.clone(), ..Default::default() };
        assert_eq!(apply(flags), filled!(Profile { cert_file, key_file, ..cluster }));
    }
}
