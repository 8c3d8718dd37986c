//! Writes the certificates, configuration files and profiles of a secure cluster.
//!
//! ```text
//!   ca/           ca.pem, ca.key, cluster.toml      stays with the operator
//!   observer-1/   observer.toml ─┐
//!   node-1/       server.toml   ─┼─ each with cert.pem, key.pem and ca.pem beside it, so that it can be copied anywhere
//!   admin/        profile.toml  ─┘
//! ```
//! `ca_folder` issues the certificates, and `host` has the addresses and the configuration of a process.

mod ca_folder;
mod host;

use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

pub use ca_folder::{CaFolder, CA_CERT, CA_KEY, CERT, KEY, PROFILE};
pub use host::{assign_ports, observer_config, server_config, tls_table, Host, HostArg, Role};

use crate::support::error::CliError;

/// The user that gets the right `admin` at the first start.
pub const ADMIN: &str = "admin";
/// The default folder below which each process keeps its data.
pub const DATA_DIR: &str = "/var/lib/quorate";
/// The folder that `mkfs` creates. A volume with nothing else counts as empty.
pub const LOST_AND_FOUND: &str = "lost+found";
/// How long a new CA is valid.
pub const CA_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);
/// How long a new certificate is valid by default.
pub const CERT_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3_600);

impl From<quorate_tls::TlsError> for CliError {
    fn from(error: quorate_tls::TlsError) -> Self {
        Self::error(error.to_string())
    }
}

/// Creates a folder and its missing parents, accessible only to this user.
pub fn create_folder(path: &Path) -> Result<(), CliError> {
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.map_err(|error| CliError::error(format!("cannot create {}: {error}", path.display())))
}

/// Fails if `path` exists and is not an empty folder.
pub fn check_unused(path: &Path) -> Result<(), CliError> {
    let is_used = |entries: std::fs::ReadDir| entries.flatten().any(|entry| entry.file_name() != LOST_AND_FOUND);
    if path.exists() && path.read_dir().map_or(true, is_used) {
        return Err(CliError::error(format!("{} exists and is not empty; nothing was written", path.display())));
    }
    Ok(())
}
