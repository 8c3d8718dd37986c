//! The folder with a cluster's CA, and what is issued from it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_client::{filled, Profile};
use quorate_proto::ids::ClusterId;
use quorate_tls::issue::{write_private, write_public, Authority};
use quorate_tls::{CertificateInfo, Identity};
use serde::{Deserialize, Serialize};

use super::create_folder;
use crate::support::error::CliError;

pub const CA_CERT: &str = "ca.pem";
pub const CA_KEY: &str = "ca.key";
pub const CERT: &str = "cert.pem";
pub const KEY: &str = "key.pem";
pub const PROFILE: &str = "profile.toml";
const CLUSTER: &str = "cluster.toml";

/// What later certificates and configuration files need to know about the cluster.
#[derive(Serialize, Deserialize)]
struct ClusterFile {
    cluster_id: String,
    /// The observers' client addresses, in the order of their IDs.
    observers: Vec<String>,
}

/// A CA, and the cluster for which it issues certificates.
pub struct CaFolder {
    authority: Authority,
    cluster: ClusterId,
    observers: Vec<String>,
}

impl CaFolder {
    pub fn new(authority: Authority, cluster: ClusterId, observers: Vec<String>) -> Self {
        Self { authority, cluster, observers }
    }

    /// Writes the CA and its key into a new folder.
    pub fn write(&self, folder: &Path) -> Result<(), CliError> {
        create_folder(folder)?;
        self.authority.write(&folder.join(CA_CERT), &folder.join(CA_KEY))?;
        let file = ClusterFile { cluster_id: self.cluster.to_string(), observers: self.observers.clone() };
        let text = toml::to_string(&file).expect("strings are valid TOML");
        Ok(write_public(&folder.join(CLUSTER), text.as_bytes())?)
    }

    /// Reads what [`Self::write`] wrote.
    pub fn read(folder: &Path) -> Result<Self, CliError> {
        let (cluster, observers) = Self::read_cluster(folder)?;
        Ok(Self::new(Authority::load(&folder.join(CA_CERT), &folder.join(CA_KEY))?, cluster, observers))
    }

    /// The cluster's ID and observers. It needs no key, so it also works after the key is lost.
    pub fn read_cluster(folder: &Path) -> Result<(ClusterId, Vec<String>), CliError> {
        let path = folder.join(CLUSTER);
        let unusable = |why: &dyn std::fmt::Display| {
            CliError::error(format!("{}: {why}", path.display()))
                .with_hint("--ca is the folder `ca` that `quorate cluster init` wrote")
        };
        let text = std::fs::read_to_string(&path).map_err(|error| unusable(&error))?;
        let file: ClusterFile = toml::from_str(&text).map_err(|error| unusable(&error))?;
        Ok((ClusterId::from_hex(&file.cluster_id).ok_or_else(|| unusable(&"invalid cluster_id"))?, file.observers))
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub fn observers(&self) -> &[String] {
        &self.observers
    }

    pub fn info(&self) -> &CertificateInfo {
        self.authority.info()
    }

    /// A warning if the bundles that this CA writes do not end in a root.
    pub fn chain_warning(&self) -> Option<String> {
        let issuer = self.authority.missing_issuer()?;
        Some(format!(
            "warning: {CA_CERT} lacks the root CA, so clients that use OpenSSL (kcat, curl, Python) will refuse it. \
             Give `cluster init` an --issuer-cert that also has `{issuer}` and the CAs above it, or see \
             docs/operations/certificates.md"
        ))
    }

    /// Writes a new certificate and key into `folder`, and the CA's certificate unless a bundle is there. During a
    /// rotation, that bundle has two CAs.
    pub fn issue(
        &self,
        identity: &Identity,
        hosts: &[String],
        valid_for: Duration,
        folder: &Path,
    ) -> Result<CertificateInfo, CliError> {
        let issued = self.authority.issue(identity, hosts, valid_for)?;
        create_folder(folder)?;
        issued.write(&folder.join(CERT), &folder.join(KEY))?;
        if !folder.join(CA_CERT).exists() {
            write_public(&folder.join(CA_CERT), self.authority.cert_pem().as_bytes())?;
        }
        Ok(issued.info)
    }

    /// Writes a profile that uses the certificate in `folder`, and returns its path.
    pub fn write_profile(&self, folder: &Path) -> Result<PathBuf, CliError> {
        let profile = filled!(Profile {
            observers: self.observers.clone(),
            ca_file: Some(CA_CERT.into()),
            cert_file: Some(CERT.into()),
            key_file: Some(KEY.into())
        });
        let path = folder.join(PROFILE);
        write_private(&path, profile.to_toml().as_bytes())?;
        Ok(path)
    }
}
