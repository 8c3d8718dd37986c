//! The client side of a TLS connection.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader};
use tokio_rustls::TlsConnector;

use crate::certificate::server_name;
use crate::handshake::Side;
use crate::pem::Pem;
use crate::reload::Reloading;
use crate::{buffered, key_file_warning, provider, HandshakeError, TlsError, HTTP1, HTTP2};

/// An established connection to a server. Written data may stay in a buffer until the stream is flushed.
pub type ClientStream<IO> = tokio_rustls::client::TlsStream<BufReader<IO>>;

/// Opens TLS connections that trust a CA bundle and may present a client certificate. Clones share the files.
#[derive(Clone)]
pub struct Connector(Reloading<ClientConfig>);

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connector {
    /// Uses the CA bundle `ca` and optionally the files `(certificate, key)`, and reloads them when they change.
    ///
    /// # Errors
    /// A file is unreadable or malformed, or the key does not belong to the certificate.
    pub fn from_files(ca: &Path, certificate: Option<(&Path, &Path)>) -> Result<Self, TlsError> {
        let mut paths = vec![ca.to_owned()];
        if let Some((certificate, key)) = certificate {
            paths.extend([certificate.to_owned(), key.to_owned()]);
            key_file_warning(key).inspect(|warning| tracing::warn!("{warning}"));
        }
        Reloading::watch(paths, build).map(Self)
    }

    /// Like [`Self::from_files`], for PEM in memory.
    ///
    /// # Errors
    /// An input is malformed, or the key does not belong to the certificate.
    pub fn from_pem(ca: &[u8], certificate: Option<(&[u8], &[u8])>) -> Result<Self, TlsError> {
        let mut inputs = vec![Pem::new("the CA bundle", ca)];
        if let Some((certificate, key)) = certificate {
            inputs.extend([Pem::new("the client certificate", certificate), Pem::new("the client key", key)]);
        }
        Ok(Self(Reloading::fixed(build(&inputs)?)))
    }

    /// Runs the handshake for HTTP/2 on `socket`, which is connected to `address` (`host:port`). The caller sets the
    /// timeout.
    ///
    /// # Errors
    /// The server's certificate is not trusted or does not cover the host, the server refuses the client's
    /// certificate, or the connection breaks.
    #[doc(hidden)]
    pub async fn connect<IO>(&self, address: &str, socket: IO) -> Result<ClientStream<IO>, HandshakeError>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        connect_http2(self.0.current(), address, socket).await
    }

    /// Like [`Self::connect`], for the metrics listener. A refusal of the client's certificate fails the first read.
    ///
    /// # Errors
    /// The server's certificate is not trusted or does not cover the host, or the connection breaks.
    #[doc(hidden)]
    pub async fn connect_http1<IO>(&self, address: &str, socket: IO) -> Result<ClientStream<IO>, HandshakeError>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let mut config = ClientConfig::clone(&self.0.current());
        config.alpn_protocols = vec![HTTP1.to_vec()];
        handshake(Arc::new(config), address, socket).await
    }
}

fn build(inputs: &[Pem]) -> Result<ClientConfig, TlsError> {
    let certificate = match inputs {
        [_, certificate, key] => Some(certificate.with_key(key)?),
        _ => None,
    };
    Ok(client_config(inputs[0].roots()?, certificate))
}

pub(crate) fn client_config(roots: Arc<RootCertStore>, certificate: Option<Arc<CertifiedKey>>) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_root_certificates(roots);
    let mut config = match certificate {
        Some(certificate) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certificate))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![HTTP2.to_vec()];
    config.resumption = Resumption::disabled();
    config
}

pub(crate) async fn connect_http2<IO: AsyncRead + AsyncWrite + Unpin>(
    config: Arc<ClientConfig>,
    address: &str,
    socket: IO,
) -> Result<ClientStream<IO>, HandshakeError> {
    let has_certificate = config.client_auth_cert_resolver.has_certs();
    let mut stream = handshake(config, address, socket).await?;
    if has_certificate {
        // In TLS 1.3 the client finishes before the server has checked its certificate. Wait for the server's HTTP/2
        // settings or its alert, which the HTTP/2 library would report only as a broken connection.
        stream.fill_buf().await.map_err(|error| HandshakeError::new(&error, Side::Client))?;
    }
    Ok(stream)
}

async fn handshake<IO: AsyncRead + AsyncWrite + Unpin>(
    config: Arc<ClientConfig>,
    address: &str,
    socket: IO,
) -> Result<ClientStream<IO>, HandshakeError> {
    let invalid = || HandshakeError::permanent(format!("{address} has no valid host name"));
    let connecting = TlsConnector::from(config).connect(server_name(address).ok_or_else(invalid)?, buffered(socket));
    connecting.await.map_err(|error| HandshakeError::new(&error, Side::Client))
}
