//! Certificates, the identities in them, and TLS configurations that follow their files.
//!
//! - [`Identity`]: the URI that binds a certificate to a cluster and to a node, an observer or a user.
//! - [`CertificateInfo`]: a description of a certificate. [`PeerCertificate`]: one that a handshake has verified.
//! - [`NodeTls`]: the certificate of a data node or an observer, for accepting and for dialling.
//! - [`Connector`]: the client side. [`HandshakeError`] explains why a handshake failed.
//! - `issue` (a feature): creates a CA and issues certificates.
//!
//! A thread compares the files with the loaded ones once a second. A new connection uses the last valid set, and an
//! open connection is not affected. Sessions are never resumed, so each connection is checked against the current CAs.

mod certificate;
mod connector;
mod handshake;
mod identity;
#[cfg(any(test, feature = "issue"))]
pub mod issue;
#[cfg(any(test, feature = "issue"))]
mod issuer_name;
mod node;
mod peer_verifier;
mod pem;
mod reload;
#[cfg(test)]
mod tests;

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use tokio::io::{AsyncRead, BufReader};

pub use certificate::{format_time, CertificateInfo, NoIdentity, PeerCertificate, MAX_RECOVERY_VALIDITY};
pub use connector::{ClientStream, Connector};
pub use handshake::HandshakeError;
pub use identity::{Identity, IdentityError, Subject};
pub use node::{Listener, NodeTls, ServerStream, TlsFiles, TlsStatus};
pub use pem::key_file_warning;

/// A certificate, a key or a CA bundle cannot be used. The message never contains key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{origin}: {problem}")]
pub struct TlsError {
    /// The file's path, or a description of the input.
    origin: String,
    problem: String,
}

impl TlsError {
    fn new(origin: impl ToString, problem: impl ToString) -> Self {
        Self { origin: origin.to_string(), problem: problem.to_string() }
    }
}

/// Bytes that a connection reads from its socket at once. Without a buffer, rustls makes a system call per 4 KiB.
const READ_BUFFER: usize = 32 << 10;

fn buffered<IO: AsyncRead>(socket: IO) -> BufReader<IO> {
    BufReader::with_capacity(READ_BUFFER, socket)
}

/// Passed explicitly, so that an application's choice of a default provider has no effect.
fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    Arc::clone(&PROVIDER)
}

/// The ALPN names of HTTP/2 and HTTP/1.1.
const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";
