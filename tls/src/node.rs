//! The TLS of a data node, its supervisor or an observer.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio_rustls::TlsAcceptor;

use crate::connector::{client_config, connect_http2};
use crate::handshake::{certificate_problem, Side};
use crate::peer_verifier::PeerVerifier;
use crate::pem::Pem;
use crate::reload::Reloading;
use crate::{buffered, provider, CertificateInfo, ClientStream, HandshakeError, Identity, NoIdentity};
use crate::{PeerCertificate, TlsError, HTTP1, HTTP2};

/// An established connection from a client. Written data may stay in a buffer until the stream is flushed.
pub type ServerStream<IO> = tokio_rustls::server::TlsStream<BufReader<IO>>;

/// The PEM files of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// Its certificate, followed by any intermediates.
    pub cert_file: PathBuf,
    /// Its private key.
    pub key_file: PathBuf,
    /// The CAs that it trusts.
    pub ca_file: PathBuf,
}

/// The kinds of listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// HTTP/2. A client certificate is optional, but one that no trusted CA has signed fails the handshake.
    Clients,
    /// HTTP/2. It requires a certificate with the cluster and the role of this process.
    Peers,
    /// Like `Clients`, for HTTP/1.1.
    Metrics,
}

/// The certificates in use.
#[derive(Clone, Debug)]
pub struct TlsStatus {
    /// The certificate of this process.
    pub certificate: CertificateInfo,
    /// The CA above it, root or intermediate, that expires first.
    pub authority: CertificateInfo,
    /// Why the files on disk are not in use, if that has lasted for 5 s.
    pub reload_failure: Option<TlsError>,
}

/// The certificate, key and CA bundle of a process. Clones share them.
///
/// Changed files are adopted together, and only if they pass the checks of [`Self::load`].
#[derive(Clone)]
pub struct NodeTls {
    identity: Identity,
    loaded: Reloading<Loaded>,
}

struct Loaded {
    certificate: CertificateInfo,
    authority: CertificateInfo,
    clients: Arc<ServerConfig>,
    peers: Arc<ServerConfig>,
    metrics: Arc<ServerConfig>,
    dialling: Arc<ClientConfig>,
}

impl fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeTls").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl NodeTls {
    /// Loads the files, and reloads them when they change.
    ///
    /// # Errors
    /// A file is unreadable or malformed, or the key does not belong to the certificate. Or the certificate does not
    /// have `identity`, is not valid now, does not chain to the bundle, or lacks server or client usage.
    pub fn load(files: &TlsFiles, identity: Identity) -> Result<Self, TlsError> {
        Self::load_advertised(files, identity, &[])
    }

    /// Like [`Self::load`]. A later certificate must also cover each of `addresses` that the first one covers.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_advertised(files: &TlsFiles, identity: Identity, addresses: &[String]) -> Result<Self, TlsError> {
        let paths = [&files.cert_file, &files.key_file, &files.ca_file].map(PathBuf::clone).to_vec();
        let (expected, addresses, covered) = (identity.clone(), addresses.to_vec(), OnceLock::<Vec<String>>::new());
        let build = move |files: &[Pem]| {
            let loaded = Loaded::new(&files[0], &files[1], &files[2], &expected)?;
            let covers = |address: &&String| loaded.certificate.covers(address);
            let required = covered.get_or_init(|| addresses.iter().filter(covers).cloned().collect());
            match required.iter().find(|address| !covers(address)) {
                Some(lost) => Err(files[0].error(format!("the certificate does not cover the host of {lost}"))),
                None => Ok(loaded),
            }
        };
        Ok(Self { identity, loaded: Reloading::watch(paths, build)? })
    }

    /// The identity of this process. It never changes.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The certificates in use now.
    #[must_use]
    pub fn status(&self) -> TlsStatus {
        let loaded = self.loaded.current();
        let (certificate, authority) = (loaded.certificate.clone(), loaded.authority.clone());
        TlsStatus { certificate, authority, reload_failure: self.loaded.failure() }
    }

    /// Runs the server's side of a handshake, and returns the stream and the client's certificate. The caller sets the
    /// timeout.
    ///
    /// # Errors
    /// Either side refuses the other, or the connection breaks.
    pub async fn accept<IO: AsyncRead + AsyncWrite + Unpin>(
        &self,
        listener: Listener,
        socket: IO,
    ) -> Result<(ServerStream<IO>, Result<PeerCertificate, NoIdentity>), HandshakeError> {
        let loaded = self.loaded.current();
        let config = match listener {
            Listener::Clients => &loaded.clients,
            Listener::Peers => &loaded.peers,
            Listener::Metrics => &loaded.metrics,
        };
        let accepting = TlsAcceptor::from(Arc::clone(config)).accept(buffered(socket));
        let stream = accepting.await.map_err(|error| HandshakeError::new(&error, Side::Server))?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = PeerCertificate::of_verified(presented, self.identity.cluster);
        Ok((stream, certificate))
    }

    /// Like [`crate::Connector::connect`], and the server must have the identity `expected`.
    ///
    /// # Errors
    /// Either side refuses the other, or the connection breaks.
    pub async fn connect<IO: AsyncRead + AsyncWrite + Unpin>(
        &self,
        address: &str,
        expected: &Identity,
        socket: IO,
    ) -> Result<ClientStream<IO>, HandshakeError> {
        let config = Arc::clone(&self.loaded.current().dialling);
        let stream = connect_http2(config, address, socket).await?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let found = match PeerCertificate::of_verified(presented, expected.cluster) {
            Ok(PeerCertificate { identity, .. }) if identity == *expected => return Ok(stream),
            Ok(PeerCertificate { identity, .. }) => format!("the certificate belongs to {}", identity.subject),
            Err(reason) => reason.to_string(),
        };
        Err(HandshakeError::permanent(format!("expected {} at {address}, but {found}", expected.subject)))
    }
}

impl Loaded {
    fn new(cert: &Pem, key: &Pem, ca: &Pem, expected: &Identity) -> Result<Self, TlsError> {
        let (certified, roots) = (cert.with_key(key)?, ca.roots()?);
        let mut intermediates = cert.certificates()?;
        let certificate = intermediates.remove(0);
        let found = certificate.identity().map_err(|error| cert.error(format!("{error}; expected {expected}")))?;
        if found != *expected {
            return Err(cert.error(format!("the certificate is for {found}, but this process is {expected}")));
        }

        // Send no list of CA names: a large bundle would not fit into the handshake.
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let verifier = verifier.clear_root_hint_subjects();
        let optional = verifier.clone().allow_unauthenticated().build().map_err(|error| ca.error(error))?;
        let standard = verifier.build().map_err(|error| ca.error(error))?;
        let as_client = standard.verify_client_cert(&certificate.der, &certified.cert[1..], UnixTime::now());
        as_client.and_then(|_| verify_as_server(&certified, &roots)).map_err(|error| match error {
            rustls::Error::InvalidCertificate(error) => {
                cert.error(format!("the certificate {}", certificate_problem(&error)))
            }
            error => cert.error(error),
        })?;

        let is_root = |root: &CertificateInfo| {
            let mut only = RootCertStore::empty();
            only.add(root.der.clone()).and_then(|()| verify_as_server(&certified, &only)).is_ok()
        };
        let root = ca.certificates()?.into_iter().filter(is_root).max_by_key(|root| root.not_after);
        let authority = intermediates.into_iter().chain(root).min_by_key(|authority| authority.not_after);
        Ok(Self {
            certificate,
            authority: authority.ok_or_else(|| ca.error("no CA has signed the certificate"))?,
            clients: server_config(&certified, Arc::clone(&optional), HTTP2),
            peers: server_config(&certified, Arc::new(PeerVerifier { standard, own: found }), HTTP2),
            metrics: server_config(&certified, optional, HTTP1),
            dialling: Arc::new(client_config(roots, Some(certified))),
        })
    }
}

fn verify_as_server(certified: &CertifiedKey, roots: &RootCertStore) -> Result<(), rustls::Error> {
    let certificate = ParsedCertificate::try_from(certified.end_entity_cert()?)?;
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&certificate, roots, &certified.cert[1..], UnixTime::now(), algorithms)
}

fn server_config(
    certified: &Arc<CertifiedKey>,
    verifier: Arc<dyn ClientCertVerifier>,
    protocol: &[u8],
) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(certified))));
    config.alpn_protocols = vec![protocol.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}
