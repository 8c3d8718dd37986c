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

use crate::certificate::printable;
use crate::{provider, CertificateInfo, TlsError};

/// The maximum size of a file, in bytes. An operating system's CA bundle has about 200 KiB.
const FILE_MAX: usize = 4 << 20;

const NO_END: &str = "a PEM section has no END line; the file may be truncated";

/// The line before a CA that Quorate does not trust. It is in a bundle because OpenSSL accepts only a chain that ends
/// in a root. Other programs ignore the line.
pub(crate) const CHAIN_ONLY: &str = "# quorate: chain only";

/// The content of a PEM file. It has no `Debug`, because it may hold a key.
#[derive(PartialEq, Eq)]
pub(crate) struct Pem {
    origin: String,
    bytes: Vec<u8>,
}

/// What precedes the data of a PEM section.
struct Section {
    label: String,
    line: usize,
    is_chain_only: bool,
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
            pem::Error::MissingSectionEnd { .. } => NO_END,
            _ => "the file is not valid PEM",
        })
    }

    /// Lists the sections. The parser skips those whose markers it does not recognise, so they are checked here.
    fn sections(&self) -> Result<Vec<Section>, TlsError> {
        if self.bytes.contains(&0) {
            return Err(self.error("the file has binary or UTF-16 data; expected only PEM"));
        }
        let text = String::from_utf8_lossy(&self.bytes).replace("\r\n", "\n");
        let mut sections = Vec::new();
        let mut open: Option<Section> = None;
        let mut previous = "";
        for (line, content) in (1..).zip(text.split(['\n', '\r']).map(str::trim_end)) {
            let label = |marker| content.strip_prefix(marker)?.strip_suffix("-----").filter(|rest| !rest.contains('-'));
            let has_marker = ["--BEGIN", "--END", "BEGIN CERTIFICATE"].iter().any(|marker| content.contains(marker));
            match (label("-----BEGIN "), label("-----END "), &open) {
                (Some(label), _, None) => {
                    open = Some(Section { label: label.to_owned(), line, is_chain_only: previous == CHAIN_ONLY });
                }
                (Some(_), _, Some(_)) => return Err(self.error(NO_END)),
                (_, Some(label), Some(section)) if section.label == label => sections.extend(open.take()),
                (_, Some(_), _) => return Err(self.error(format!("line {line}: this END has no matching BEGIN"))),
                _ if has_marker => {
                    return Err(self.error(format!("line {line}: a BEGIN or END marker must be alone on its line")));
                }
                _ => {}
            }
            previous = content;
        }
        open.map_or(Ok(sections), |_| Err(self.error(NO_END)))
    }

    /// All certificates, in order. There is at least one, and nothing else but a private key.
    pub fn certificates(&self) -> Result<Vec<CertificateInfo>, TlsError> {
        let mut sections = self.sections()?;
        sections.retain(|section| !section.label.ends_with("PRIVATE KEY") && !section.label.ends_with("PARAMETERS"));
        if let Some(Section { label, line, .. }) = sections.iter().find(|section| section.label != "CERTIFICATE") {
            let label = printable(label);
            return Err(self.error(format!("line {line}: `{label:.32}` is not supported; expected `CERTIFICATE`")));
        }
        let mut all = Vec::new();
        for (der, Section { line, is_chain_only, .. }) in CertificateDer::pem_slice_iter(&self.bytes).zip(sections) {
            let info = CertificateInfo::from_der(&der.map_err(|error| self.syntax_error(&error))?);
            let info =
                info.map_err(|error| self.error(format!("the certificate in line {line} is malformed: {error}")))?;
            all.push(CertificateInfo { is_chain_only, ..info });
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
        self.sections()?;
        PrivateKeyDer::from_pem_slice(&self.bytes).map_err(|error| match error {
            pem::Error::NoItemsFound => self.error("no private key found; expected PEM with `BEGIN PRIVATE KEY`"),
            error => self.syntax_error(&error),
        })
    }

    /// The certificates as trust anchors, except those that only complete a chain.
    pub fn roots(&self) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        let all = self.certificates()?;
        for CertificateInfo { der, subject, is_chain_only, .. } in &all {
            if !is_chain_only {
                let unusable = |error| self.error(format!("`{subject}` cannot be used as a CA: {error}"));
                roots.add(der.clone()).map_err(unusable)?;
            } else if !all.iter().any(|other| other.issuer == *subject && !other.is_root()) {
                // A line that an edit has left behind must not disable the next CA.
                let problem = format!("`{subject}` follows `{CHAIN_ONLY}`, but has issued no other CA in the file");
                return Err(self.error(format!("{problem}; remove the line to trust it, or remove both")));
            }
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
