//! What a certificate says. Nothing in this file verifies a signature.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{digest, SHA256};
use quorate_proto::ids::ClusterId;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::identity::SCHEME;
use crate::{Identity, IdentityError, Subject};

/// A recovery certificate is refused if it is valid for longer. The time by which it is backdated does not count.
pub const MAX_RECOVERY_VALIDITY: Duration = Duration::from_secs(24 * 3_600);
/// New certificates are valid from this long ago, because the clocks of other hosts may be behind.
pub(crate) const BACKDATE: Duration = Duration::from_secs(5 * 60);

/// A description of a certificate. Control characters in its texts are escaped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The subject's distinguished name.
    pub subject: String,
    /// The issuer's distinguished name.
    pub issuer: String,
    /// The DNS names and IP addresses among the subject alternative names.
    pub hosts: Vec<String>,
    /// The URIs among the subject alternative names.
    pub uris: Vec<String>,
    /// The start of its validity.
    pub not_before: SystemTime,
    /// The end of its validity.
    pub not_after: SystemTime,
    /// Its SHA-256 hash, as `openssl x509 -fingerprint -sha256` prints it.
    pub fingerprint: String,
    /// Whether it may sign other certificates.
    pub is_ca: bool,
    /// Whether its bundle lists it only to complete a chain for other programs. Quorate does not trust such a CA.
    pub is_chain_only: bool,
    pub(crate) der: CertificateDer<'static>,
}

impl CertificateInfo {
    pub(crate) fn from_der(der: &CertificateDer<'_>) -> Result<Self, String> {
        let (_, x509) = x509_parser::parse_x509_certificate(der).map_err(|error| error.to_string())?;
        let names = x509.subject_alternative_name().map_err(|error| error.to_string())?;
        let (mut hosts, mut uris) = (Vec::new(), Vec::new());
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::DNSName(host) => hosts.push(printable(host)),
                GeneralName::IPAddress(octets) => hosts.extend(ip_address(octets).map(|ip| ip.to_string())),
                GeneralName::URI(uri) => uris.push(printable(uri)),
                _ => {}
            }
        }
        let time = |time: ASN1Time| UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0));
        let hash: Vec<String> = digest(&SHA256, der).as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
        Ok(Self {
            subject: printable(&x509.subject().to_string()),
            issuer: printable(&x509.issuer().to_string()),
            hosts,
            uris,
            not_before: time(x509.validity().not_before),
            not_after: time(x509.validity().not_after),
            fingerprint: hash.join(":"),
            is_ca: x509.is_ca(),
            is_chain_only: false,
            der: der.clone().into_owned(),
        })
    }

    /// Whether it is its own issuer.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.subject == self.issuer
    }

    /// The identity that it claims. URIs with other schemes are ignored.
    ///
    /// # Errors
    /// It has no `quorate://` URI, several, or a malformed one.
    pub fn identity(&self) -> Result<Identity, IdentityError> {
        let uris: Vec<&String> = self.uris.iter().filter(|uri| uri.starts_with(SCHEME)).collect();
        match uris[..] {
            [uri] => uri.parse(),
            _ => Err(IdentityError(format!(
                "the certificate of `{}` needs exactly one {SCHEME} URI among its subject alternative names, and has {}",
                self.subject,
                uris.len()
            ))),
        }
    }

    /// Days from `now` until it expires. Negative once it has expired.
    #[must_use]
    pub fn days_left(&self, now: SystemTime) -> f64 {
        let seconds = match self.not_after.duration_since(now) {
            Ok(left) => left.as_secs_f64(),
            Err(past) => -past.duration().as_secs_f64(),
        };
        seconds / 86_400.0
    }

    /// Whether a client that connects to `address` (`host` or `host:port`) accepts one of its names.
    #[must_use]
    pub fn covers(&self, address: &str) -> bool {
        let (Some(name), Ok(parsed)) = (server_name(address), ParsedCertificate::try_from(&self.der)) else {
            return false;
        };
        rustls::client::verify_server_name(&parsed, &name).is_ok()
    }
}

/// The host in `host`, `host:port` or `[IPv6 address]:port`.
pub(crate) fn server_name(address: &str) -> Option<ServerName<'static>> {
    let parse = |host: &str| ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).ok();
    parse(address).or_else(|| parse(address.rsplit_once(':')?.0))
}

fn ip_address(octets: &[u8]) -> Option<IpAddr> {
    let v6 = || <[u8; 16]>::try_from(octets).map(IpAddr::from);
    <[u8; 4]>::try_from(octets).map(IpAddr::from).or_else(|_| v6()).ok()
}

/// Escapes control characters, so that a certificate cannot forge a log line.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() }).collect()
}

/// Formats a time as RFC 3339 does, in UTC and whole seconds.
#[must_use]
pub fn format_time(time: SystemTime) -> String {
    let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let Ok(time) = ASN1Time::from_timestamp(seconds.try_into().unwrap_or(i64::MAX)) else {
        return format!("{seconds} s after 1970");
    };
    let time = time.to_datetime();
    format!("{}T{:02}:{:02}:{:02}Z", time.date(), time.hour(), time.minute(), time.second())
}

/// The certificate of the other end of a connection. It chains to a trusted CA, and belongs to this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    /// Its identity.
    pub identity: Identity,
    /// The start of its validity.
    pub not_before: SystemTime,
    /// The end of its validity. A connection may last longer.
    pub not_after: SystemTime,
}

/// Why the other end of a connection has no identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoIdentity {
    /// The connection is plaintext, or the client sent no certificate.
    #[error("no client certificate was presented")]
    NoCertificate,
    /// A trusted CA signed the certificate, but it is not valid for this cluster.
    #[error("{0}")]
    Invalid(String),
}

impl PeerCertificate {
    /// Reads the identity from a certificate whose chain the caller has verified.
    pub(crate) fn of_verified(der: Option<&CertificateDer<'_>>, cluster: ClusterId) -> Result<Self, NoIdentity> {
        let info = CertificateInfo::from_der(der.ok_or(NoIdentity::NoCertificate)?)
            .map_err(|error| NoIdentity::Invalid(format!("the certificate is malformed: {error}")))?;
        let identity = info.identity().map_err(|error| NoIdentity::Invalid(error.to_string()))?;
        if identity.cluster != cluster {
            return Err(NoIdentity::Invalid(format!(
                "the certificate of {} belongs to cluster {}, but this is cluster {cluster}",
                identity.subject, identity.cluster
            )));
        }
        let CertificateInfo { not_before, not_after, .. } = info;
        if matches!(identity.subject, Subject::Recovery(_)) && not_after > not_before + MAX_RECOVERY_VALIDITY + BACKDATE
        {
            let subject = identity.subject;
            return Err(NoIdentity::Invalid(format!("the certificate of {subject} is valid for more than 24 h")));
        }
        Ok(Self { identity, not_before, not_after })
    }
}
