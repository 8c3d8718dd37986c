//! Reads certificates, keys and CA bundles in PEM format.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::RootCertStore;

use crate::{provider, CertificateInfo, TlsError};

/// The maximum size of a file, in bytes. An operating system's CA bundle has about 200 KiB.
const FILE_MAX: usize = 4 << 20;

/// The content of a PEM file. It has no `Debug`, because it may hold a key.
#[derive(PartialEq, Eq)]
pub(crate) struct Pem {
    origin: String,
    bytes: Vec<u8>,
}

impl CertificateInfo {
    /// Describes every certificate in a PEM file.
    ///
    /// # Errors
    /// The file is unreadable, has no certificate, or has a malformed one.
    pub fn read(path: &Path) -> Result<Vec<Self>, TlsError> {
        Pem::read(path)?.certificates()
    }

    /// Like [`Self::read`], for the content of a file.
    ///
    /// # Errors
    /// There is no certificate, or a malformed one.
    pub fn from_pem(pem: &[u8]) -> Result<Vec<Self>, TlsError> {
        Pem::new("the certificate", pem).certificates()
    }
}

impl Pem {
    pub fn new(origin: &str, bytes: &[u8]) -> Self {
        Self { origin: origin.to_owned(), bytes: bytes.to_vec() }
    }

    pub fn read(path: &Path) -> Result<Self, TlsError> {
        let mut pem = Self { origin: path.display().to_string(), bytes: Vec::new() };
        let read: io::Result<usize> =
            File::open(path).and_then(|file| file.take(FILE_MAX as u64 + 1).read_to_end(&mut pem.bytes));
        match read {
            Ok(..=FILE_MAX) => Ok(pem),
            Ok(_) => Err(pem.error("the file is larger than 4 MiB")),
            Err(error) => Err(pem.error(format!("cannot read the file: {error}"))),
        }
    }

    pub fn error(&self, problem: impl ToString) -> TlsError {
        TlsError::new(&self.origin, problem)
    }

    /// The parser's own messages quote the input, which may be part of a key.
    fn syntax_error(&self, error: &pem::Error) -> TlsError {
        self.error(match error {
            pem::Error::MissingSectionEnd { .. } => "a PEM section has no END line; the file may be truncated",
            _ => "the file is not valid PEM",
        })
    }

    /// All certificates, in order. There is at least one.
    pub fn certificates(&self) -> Result<Vec<CertificateInfo>, TlsError> {
        let mut all = Vec::new();
        for der in CertificateDer::pem_slice_iter(&self.bytes) {
            let info = CertificateInfo::from_der(&der.map_err(|error| self.syntax_error(&error))?);
            all.push(info.map_err(|error| self.error(format!("certificate {} is malformed: {error}", all.len() + 1)))?);
        }
        if all.is_empty() {
            return Err(self.error("no certificate found; expected PEM with `BEGIN CERTIFICATE`"));
        }
        Ok(all)
    }

    /// The first private key: PKCS#8, SEC1 or PKCS#1.
    pub fn key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let text = String::from_utf8_lossy(&self.bytes);
        if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
            return Err(self.error("the private key is encrypted; decrypt it with `openssl pkey`"));
        }
        PrivateKeyDer::from_pem_slice(&self.bytes).map_err(|error| match error {
            pem::Error::NoItemsFound => self.error("no private key found; expected PEM with `BEGIN PRIVATE KEY`"),
            error => self.syntax_error(&error),
        })
    }

    /// The certificates as trust anchors.
    pub fn roots(&self) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        for CertificateInfo { der, subject, .. } in self.certificates()? {
            roots.add(der).map_err(|error| self.error(format!("`{subject}` cannot be used as a CA: {error}")))?;
        }
        Ok(Arc::new(roots))
    }

    /// The certificate, any intermediates after it, and the key that belongs to it.
    pub fn with_key(&self, key: &Self) -> Result<Arc<CertifiedKey>, TlsError> {
        let chain = self.certificates()?.into_iter().map(|info| info.der).collect();
        let signer = provider().key_provider.load_private_key(key.key()?).map_err(|_| {
            key.error("unsupported private key; use ECDSA (P-256 or P-384), Ed25519, or RSA with at least 2048 bits")
        })?;
        let certified = CertifiedKey::new(chain, signer);
        match certified.keys_match() {
            Ok(()) => Ok(Arc::new(certified)),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err(key.error(format!("the key does not belong to the first certificate in {}", self.origin)))
            }
            Err(error) => Err(self.error(format!("expected an X.509 version 3 certificate: {error}"))),
        }
    }
}

/// A warning if every user of the host may read the key file. Access for a group is taken to be deliberate.
#[must_use]
pub fn key_file_warning(path: &Path) -> Option<String> {
    let mode = std::fs::metadata(path).ok()?.permissions().mode() & 0o777;
    let path = path.display();
    (mode & 0o004 != 0)
        .then(|| format!("the private key {path} is readable by others (mode {mode:o}): chmod 600 {path}"))
}
