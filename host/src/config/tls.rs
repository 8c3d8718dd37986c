//! The table `[tls]` of a data node or an observer.

use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_tls::{key_file_warning, Identity, NodeTls, TlsFiles};
use serde::{Deserialize, Serialize};

/// The PEM files of a process. Setting them turns on TLS, authentication and ACLs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TlsSettings {
    /// The certificate of this process, followed by any intermediates.
    pub cert_file: Option<PathBuf>,
    /// Its private key.
    pub key_file: Option<PathBuf>,
    /// The CAs to trust.
    pub ca_file: Option<PathBuf>,
}

/// The result of [`TlsSettings::load`].
#[derive(Debug, Default)]
pub struct LoadedTls {
    /// `None` if TLS is off.
    pub tls: Option<NodeTls>,
    /// Problems that do not prevent a start.
    pub warnings: Vec<String>,
}

impl LoadedTls {
    /// Logs the warnings, and returns the rest.
    #[must_use]
    pub fn log_warnings(self) -> Option<NodeTls> {
        self.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        self.tls
    }
}

impl TlsSettings {
    /// Whether the process runs in secure mode. Any key counts, so that an incomplete table never means plaintext.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        *self != Self::default()
    }

    fn files(&self) -> Result<Option<TlsFiles>, String> {
        match self.clone() {
            Self { cert_file: Some(cert_file), key_file: Some(key_file), ca_file: Some(ca_file) } => {
                Ok(Some(TlsFiles { cert_file, key_file, ca_file }))
            }
            _ if self.is_enabled() => Err("[tls] needs all of cert_file, key_file and ca_file".to_owned()),
            _ => Ok(None),
        }
    }

    /// Checks the table and the named listeners, without reading a file. Returns one message per error.
    #[must_use]
    pub fn validate<'a>(
        &self,
        listeners: impl IntoIterator<Item = (&'a str, SocketAddr)>,
        allow_plaintext: bool,
    ) -> Vec<String> {
        let is_exposed = |address: &SocketAddr| !address.ip().is_loopback() && !self.is_enabled() && !allow_plaintext;
        let exposed = listeners.into_iter().filter(|(_, address)| is_exposed(address)).map(|(name, address)| {
            format!(
                "{name} {address} is outside loopback and unencrypted: configure [tls], or set allow_plaintext = true"
            )
        });
        exposed.chain(self.files().err()).collect()
    }

    /// Loads the files and starts to follow their changes. Others reach this process at `advertised` (`host:port`).
    ///
    /// # Errors
    /// The table is incomplete, or the files fail a check of [`NodeTls::load`].
    pub fn load(&self, identity: Identity, advertised: &[String]) -> Result<LoadedTls, String> {
        let Some(files) = self.files()? else { return Ok(LoadedTls::default()) };
        let tls = NodeTls::load_advertised(&files, identity, advertised).map_err(|error| error.to_string())?;
        let (certificate, file) = (tls.status().certificate, files.cert_file.display());
        let uncovered = advertised.iter().filter(|address| !certificate.covers(address)).map(|address| {
            format!("{file} does not cover the host of {address}, so connections to that address will fail")
        });
        Ok(LoadedTls { warnings: uncovered.chain(key_file_warning(&files.key_file)).collect(), tls: Some(tls) })
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::NodeId;

    use super::*;
    use crate::config::{load, Layers};
    use crate::net::tests::{TestCa, CLUSTER};

    #[derive(Default, Serialize, Deserialize)]
    struct Config {
        tls: TlsSettings,
    }

    #[test]
    fn files_are_relative_to_the_configuration_and_an_uncovered_host_is_a_warning() {
        let (ca, identity) = (TestCa::new(), Identity::node(CLUSTER, NodeId(1)));
        let path = ca.write(&identity).cert_file.with_file_name("server.toml");
        std::fs::write(&path, "[tls]\ncert_file = 'cert.pem'\nkey_file = 'key.pem'\nca_file = 'ca.pem'").unwrap();
        let optional_keys = &["tls.cert_file", "tls.key_file", "tls.ca_file"];
        let tls = load::<Config>(&Layers { file: Some(&path), optional_keys, ..Layers::default() }).unwrap().value.tls;
        let loaded = tls.load(identity, &["127.0.0.1:1".into(), "db:2".into()]).unwrap();
        assert!(matches!(&loaded.warnings[..], [only] if only.contains("db:2")), "{loaded:?}");
    }

    #[test]
    fn an_incomplete_table_is_an_error_and_never_plaintext() {
        let listeners = ["0.0.0.0:1", "127.0.0.1:2"].map(|address| ("listen", address.parse().unwrap()));
        assert_eq!(TlsSettings::default().validate(listeners, false).len(), 1);
        assert!(TlsSettings::default().validate(listeners, true).is_empty());
        let partial = TlsSettings { ca_file: Some("ca.pem".into()), ..TlsSettings::default() };
        assert_eq!(partial.validate(listeners, true), ["[tls] needs all of cert_file, key_file and ca_file"]);
        assert!(partial.load(Identity::node(CLUSTER, NodeId(1)), &[]).is_err());
    }
}
