//! Explains a failed handshake in terms that an operator can act on.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

use crate::certificate::printable;
use crate::format_time;

/// A TLS handshake failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("TLS handshake failed: {reason}")]
pub struct HandshakeError {
    reason: String,
    is_permanent: bool,
}

/// The end of the connection at which the error is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Client,
    Server,
}

impl HandshakeError {
    /// Whether a certificate or a setting has to change before a retry can succeed. Otherwise the connection broke.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        self.is_permanent
    }

    pub(crate) fn permanent(reason: String) -> Self {
        Self { reason, is_permanent: true }
    }

    pub(crate) fn new(error: &io::Error, side: Side) -> Self {
        if let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            return Self::permanent(explain(error, side));
        }
        let reason = match (error.kind(), side) {
            (io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset, Side::Client) => {
                "the server closed the connection; it may be stopping, overloaded, or not using TLS".to_owned()
            }
            (io::ErrorKind::UnexpectedEof, Side::Server) => "the client closed the connection".to_owned(),
            _ => error.to_string(),
        };
        Self { reason, is_permanent: false }
    }
}

fn explain(error: &Error, side: Side) -> String {
    let (other, own) = if side == Side::Client { ("server", "client") } else { ("client", "server") };
    match error {
        Error::InvalidCertificate(error) => format!("the {other}'s certificate {}", certificate_problem(error)),
        Error::NoCertificatesPresented => format!("the {other} presented no certificate"),
        Error::InvalidMessage(InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion) => {
            format!("the {other} is not speaking TLS")
        }
        Error::NoApplicationProtocol | Error::AlertReceived(AlertDescription::NoApplicationProtocol) => {
            "no common application protocol; the gRPC ports need h2, and the metrics port needs http/1.1".to_owned()
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate; this may be a peer port".to_owned()
        }
        Error::AlertReceived(alert) => {
            let why = match alert {
                AlertDescription::UnknownCA | AlertDescription::DecryptError => "it does not trust the CA",
                AlertDescription::CertificateExpired => "it is expired or not valid yet",
                AlertDescription::BadCertificate => "it is malformed, or does not cover the host name",
                AlertDescription::UnsupportedCertificate => "its extended key usage does not allow this use",
                AlertDescription::CertificateUnknown => "it is not accepted on this port; see the other side's log",
                _ => return format!("the {other} sent the alert {alert:?}"),
            };
            format!("the {other} refused the {own}'s certificate: {why}")
        }
        error => error.to_string(),
    }
}

/// Completes the sentence "the certificate …".
pub(crate) fn certificate_problem(error: &CertificateError) -> String {
    let time = |time: &UnixTime| format_time(UNIX_EPOCH + Duration::from_secs(time.as_secs()));
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA; check the CA file, and that any intermediates follow the certificate".into()
        }
        CertificateError::ExpiredContext { not_after, .. } => format!("expired at {}", time(not_after)),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}; check the clocks", time(not_before))
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<&str> = presented.iter().filter_map(|name| host_in(name)).collect();
            let names = if names.is_empty() { "none".to_owned() } else { printable(&names.join(", ")) };
            format!("does not cover the host {} (its hosts: {names})", expected.to_str())
        }
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("lacks the extended key usage for {required}")
        }
        CertificateError::Other(reason) => format!("is refused: {reason}"),
        error => format!("is invalid: {error}"),
    }
}

/// The host in a name as webpki prints it: `DnsName("a")` or `IpAddress(::1)`.
fn host_in(name: &str) -> Option<&str> {
    let host = name.strip_prefix("DnsName(").or_else(|| name.strip_prefix("IpAddress("))?;
    Some(host.trim_matches(['"', ')']))
}
