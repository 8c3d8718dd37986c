//! Creates a CA and issues certificates. New keys are ECDSA P-256.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_proto::ids::ClusterId;
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose};
use rcgen::{IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, SanType};
use rustls::pki_types::ServerName;
use time::OffsetDateTime;
use x509_parser::extensions::ParsedExtension;

use crate::certificate::BACKDATE;
use crate::issuer_name::with_issuer_name;
use crate::pem::{Pem, CHAIN_ONLY};
use crate::{format_time, CertificateInfo, Identity, Subject, TlsError, MAX_RECOVERY_VALIDITY};

/// The longest validity of a CA.
const VALIDITY_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
/// The maximum length of a common name (RFC 5280, appendix A).
const COMMON_NAME_MAX: usize = 64;

/// A CA with its private key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    cert_pem: String,
    info: CertificateInfo,
    /// The CAs above an intermediate, nearest first.
    ancestors: Vec<CertificateInfo>,
}

/// A new certificate with its private key.
#[derive(Clone)]
pub struct Issued {
    /// The certificate, followed by the CA's chain if the CA is an intermediate.
    pub cert_pem: String,
    /// A description of the certificate.
    pub info: CertificateInfo,
    key_pem: String,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("subject", &self.info.subject).finish_non_exhaustive()
    }
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("subject", &self.info.subject).finish_non_exhaustive()
    }
}

fn failed(problem: impl ToString) -> TlsError {
    TlsError::new("cannot issue the certificate", problem)
}

impl Authority {
    /// Creates a root CA for `cluster`.
    ///
    /// # Errors
    /// The key cannot be generated.
    pub fn create(cluster: ClusterId, valid_for: Duration) -> Result<Self, TlsError> {
        let (key, now) = (KeyPair::generate().map_err(failed)?, SystemTime::now());
        // Two CAs of a cluster are trusted during a rotation, so their names must differ.
        let suffix: String = key.public_key_raw().iter().rev().take(4).map(|byte| format!("{byte:02x}")).collect();
        let name = format!("Quorate CA {suffix}");
        let mut params = parameters(cluster, &name, now - BACKDATE, now + valid_for.min(VALIDITY_MAX))?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(failed)?;
        let info = CertificateInfo::from_der(certificate.der()).map_err(failed)?;
        Ok(Self { issuer: Issuer::new(params, key), cert_pem: certificate.pem(), info, ancestors: Vec::new() })
    }

    /// Loads a root or an intermediate CA. If `cert_file` is a bundle, the certificate that belongs to the key is used.
    ///
    /// # Errors
    /// A file is unreadable or malformed, or the key belongs to no CA certificate.
    pub fn load(cert_file: &Path, key_file: &Path) -> Result<Self, TlsError> {
        let (cert, key_pem) = (Pem::read(cert_file)?, Pem::read(key_file)?);
        let all = cert.certificates()?;
        let key = KeyPair::try_from(&key_pem.key()?).map_err(|_| key_pem.error("unsupported private key"))?;
        let has_key = |info: &&CertificateInfo| {
            x509_parser::parse_x509_certificate(&info.der)
                .is_ok_and(|(_, x509)| *x509.public_key().subject_public_key.data == *key.public_key_raw())
        };
        let mismatch = || key_pem.error(format!("the key belongs to no certificate in {}", cert_file.display()));
        let info = all.iter().find(has_key).ok_or_else(mismatch)?.clone();
        if !info.is_ca {
            return Err(cert.error(format!("`{}` is not a CA", info.subject)));
        }
        let mut params = CertificateParams::default();
        if let Some(id) = key_identifier(&info) {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id);
        }
        let ancestors = ancestors(&info, all);
        let above: String = ancestors.iter().map(|ca| format!("{CHAIN_ONLY}\n{}", to_pem(ca))).collect();
        Ok(Self { issuer: Issuer::new(params, key), cert_pem: to_pem(&info) + &above, info, ancestors })
    }

    /// The name of the CA that is missing from the chain, if that does not end in a root.
    #[must_use]
    pub fn missing_issuer(&self) -> Option<&str> {
        let chain = || std::iter::once(&self.info).chain(&self.ancestors);
        chain().last().filter(|_| !chain().any(CertificateInfo::is_root)).map(|top| top.issuer.as_str())
    }

    /// The bundle that makes a program trust this CA. An intermediate is followed by the CAs above it. OpenSSL needs
    /// them, and they are marked so that Quorate does not trust them.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// A description of the CA's certificate.
    #[must_use]
    pub fn info(&self) -> &CertificateInfo {
        &self.info
    }

    /// The cluster for which [`Self::create`] made this CA.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.info.subject.split(", ").find_map(|part| ClusterId::from_hex(part.strip_prefix("OU=")?))
    }

    /// Writes the certificate, and the key with mode 0600. Existing files are replaced.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write(&self, cert_file: &Path, key_file: &Path) -> Result<(), TlsError> {
        write_private(key_file, self.issuer.key().serialize_pem().as_bytes())?;
        write_public(cert_file, self.cert_pem.as_bytes())
    }

    /// Issues a certificate with a new key. `hosts` are DNS names or IP addresses. It expires after `valid_for`, or
    /// with the CA if that is earlier. Data nodes and observers may use it as servers; users only as clients.
    ///
    /// # Errors
    /// The CA has expired, a host is invalid, or a recovery certificate would be valid for more than 24 h.
    pub fn issue(&self, identity: &Identity, hosts: &[String], valid_for: Duration) -> Result<Issued, TlsError> {
        if matches!(identity.subject, Subject::Recovery(_)) && valid_for > MAX_RECOVERY_VALIDITY {
            return Err(failed("a recovery certificate may be valid for at most 24 h"));
        }
        let now = SystemTime::now();
        let expired = |_| failed(format!("the CA expired at {}", format_time(self.info.not_after)));
        let left = self.info.not_after.duration_since(now).map_err(expired)?;
        self.issue_between(identity, hosts, now - BACKDATE, now + valid_for.min(left))
    }

    /// Like [`Self::issue`], with any period of validity.
    ///
    /// # Errors
    /// A host or a time is invalid.
    pub fn issue_between(
        &self,
        identity: &Identity,
        hosts: &[String],
        not_before: SystemTime,
        not_after: SystemTime,
    ) -> Result<Issued, TlsError> {
        let name: String = identity.subject.to_string().chars().take(COMMON_NAME_MAX).collect();
        let mut params = parameters(identity.cluster, &name, not_before, not_after)?;
        params.subject_alt_names = hosts.iter().map(|host| host_name(host)).collect::<Result<_, _>>()?;
        params.subject_alt_names.push(SanType::URI(identity.to_string().try_into().map_err(failed)?));
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.extended_key_usages.extend(identity.node_id().map(|_| ExtendedKeyUsagePurpose::ServerAuth));

        let key = KeyPair::generate().map_err(failed)?;
        let draft = params.signed_by(&key, &self.issuer).map_err(failed)?;
        let der = with_issuer_name(draft.der(), &self.info.der, self.issuer.key());
        let der = der.ok_or_else(|| failed("the CA's key cannot sign it"))?;
        let info = CertificateInfo::from_der(&der.into()).map_err(failed)?;
        let intermediates = std::iter::once(&self.info).chain(&self.ancestors).filter(|ca| !ca.is_root());
        let cert_pem = std::iter::once(&info).chain(intermediates).map(to_pem).collect();
        Ok(Issued { cert_pem, info, key_pem: key.serialize_pem() })
    }
}

impl Issued {
    /// The private key, in PKCS#8 format.
    #[must_use]
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Writes the certificate, and the key with mode 0600. Existing files are replaced.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write(&self, cert_file: &Path, key_file: &Path) -> Result<(), TlsError> {
        write_private(key_file, self.key_pem.as_bytes())?;
        write_public(cert_file, self.cert_pem.as_bytes())
    }
}

/// The certificates of `bundle` that lead from `ca` to a root.
fn ancestors(ca: &CertificateInfo, mut bundle: Vec<CertificateInfo>) -> Vec<CertificateInfo> {
    bundle.retain(|other| other != ca);
    let mut chain = vec![ca.clone()];
    let is_next = |chain: &[CertificateInfo], other: &CertificateInfo| {
        chain.iter().any(|below| !below.is_root() && below.issuer == other.subject)
    };
    while let Some(position) = bundle.iter().position(|other| is_next(&chain, other)) {
        chain.push(bundle.remove(position));
    }
    chain.split_off(1)
}

fn key_identifier(ca: &CertificateInfo) -> Option<Vec<u8>> {
    let (_, x509) = x509_parser::parse_x509_certificate(&ca.der).ok()?;
    x509.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
        _ => None,
    })
}

fn to_pem(info: &CertificateInfo) -> String {
    use base64::prelude::{Engine, BASE64_STANDARD};
    let lines: String = info.der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

fn parameters(
    cluster: ClusterId,
    common_name: &str,
    not_before: SystemTime,
    not_after: SystemTime,
) -> Result<CertificateParams, TlsError> {
    let convert = |time: SystemTime| {
        let seconds = time.duration_since(UNIX_EPOCH).map_err(failed)?.as_secs();
        OffsetDateTime::from_unix_timestamp(seconds.try_into().map_err(failed)?).map_err(failed)
    };
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (convert(not_before)?, convert(not_after)?);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationalUnitName, cluster.to_string());
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}

fn host_name(host: &str) -> Result<SanType, TlsError> {
    if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
        return Ok(SanType::IpAddress(ip));
    }
    match ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)) {
        Ok(ServerName::DnsName(_)) => Ok(SanType::DnsName(host.try_into().map_err(failed)?)),
        _ => Err(failed(format!("{host:?} is neither a DNS name nor an IP address"))),
    }
}

/// Replaces a file atomically. It has mode 0600 from its creation.
///
/// # Errors
/// The file cannot be written.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), TlsError> {
    replace(path, content, 0o600)
}

/// Replaces a file atomically, with mode 0644.
///
/// # Errors
/// The file cannot be written.
pub fn write_public(path: &Path, content: &[u8]) -> Result<(), TlsError> {
    replace(path, content, 0o644)
}

fn replace(path: &Path, content: &[u8], mode: u32) -> Result<(), TlsError> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let write = || -> io::Result<()> {
        // `create_new` follows no symbolic link, and never inherits the mode of an existing file.
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        let written = file.write_all(content).and_then(|()| file.sync_all());
        written.and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| drop(fs::remove_file(&temporary)))
    };
    write().map_err(|error| TlsError::new(path.display(), format!("cannot write the file: {error}")))
}
