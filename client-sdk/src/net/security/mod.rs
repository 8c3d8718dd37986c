//! TLS and credentials. `credentials` and `tokens` produce the `authorization` header, `lockout` holds back refused
//! ones, `channel` sends them, and `profile` reads all settings from a file.

mod channel;
mod credentials;
mod lockout;
#[cfg(feature = "profile")]
mod profile;
#[cfg(test)]
mod tests;
mod tokens;

use std::sync::Arc;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use quorate_proto::access::Right;
use quorate_proto::refusal::{Reason, Refusal};
pub use quorate_tls::{Connector as TlsConnector, TlsError};
use tonic::codegen::http::{HeaderValue, Uri};
use tonic::codegen::StdError;
use tonic::transport::Endpoint;
use tower::ServiceExt;

pub use channel::Channel;
use channel::Login;
pub use credentials::Credentials;
#[cfg(feature = "profile")]
pub use profile::{Profile, ProfileError};

/// Timeout for establishing a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the TLS handshake that follows.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// How a client protects its connections and authenticates. The default is plaintext without credentials. A password
/// or a token cannot be configured without TLS. Clones share the files and the current token.
///
/// ```no_run
/// # use quorate_client::{Client, Credentials, SecurityConfig, TlsConnector};
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let tls = TlsConnector::from_files("ca.pem".as_ref(), None)?;
/// let security = SecurityConfig::new(tls, Credentials::token_file("/run/secrets/quorate-token"));
/// let client = Client::builder().observers(["observer-1.example.com:7301"]).security(security).build().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct SecurityConfig {
    tls: Option<TlsConnector>,
    login: Option<Arc<Login>>,
}

impl SecurityConfig {
    /// Uses TLS for every connection. A password or a token takes precedence over the connector's client certificate.
    #[must_use]
    pub fn new(tls: TlsConnector, credentials: Credentials) -> Self {
        Self { tls: Some(tls), login: Login::new(credentials) }
    }

    /// Whether connections use TLS.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The TLS settings, for protocols other than gRPC.
    #[must_use]
    pub fn connector(&self) -> Option<&TlsConnector> {
        self.tls.as_ref()
    }

    /// The current value of the `authorization` header, if there is one. Send it only over [`Self::connector`].
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if no token can be obtained.
    #[doc(hidden)]
    pub async fn authorization(&self) -> Result<Option<HeaderValue>, Refusal> {
        match &self.login {
            Some(login) => login.header().await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns a channel to `address` (`host:port`) for a generated gRPC client. It connects on first use, and again
    /// after a failure. Must be called inside a Tokio runtime.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the address is malformed.
    #[doc(hidden)]
    pub fn channel(&self, address: &str) -> Result<Channel, Refusal> {
        self.channel_with(address, |endpoint| endpoint)
    }

    /// Like [`Self::channel`], with further settings such as keep-alives.
    ///
    /// # Errors
    /// As [`Self::channel`].
    #[doc(hidden)]
    pub fn channel_with(&self, address: &str, adjust: impl FnOnce(Endpoint) -> Endpoint) -> Result<Channel, Refusal> {
        let name = address.to_owned();
        self.dial(address, move || name.clone(), adjust)
    }

    /// `server_name` returns the `host:port` that the server's certificate must cover.
    pub(crate) fn dial(
        &self,
        address: &str,
        server_name: impl Fn() -> String + Send + 'static,
        adjust: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Result<Channel, Refusal> {
        let uri = |scheme: &str| {
            format!("{scheme}://{address}").parse::<Uri>().map_err(|error| {
                let what = format!("`{address}` is not an address of the form host:port: {error}");
                Refusal::new(Reason::InvalidArgument, what, address, "correct the address")
            })
        };
        let endpoint = Endpoint::from(uri("http")?).tcp_nodelay(true);
        let Some(tls) = self.tls.clone() else {
            return Ok(Channel::new(adjust(endpoint.connect_timeout(CONNECT_TIMEOUT)).connect_lazy(), address, None));
        };
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let connect = tower::service_fn(move |uri: Uri| {
            let (tcp, tls, name) = (tcp.clone(), tls.clone(), server_name());
            async move {
                let socket = tcp.oneshot(uri).await?.into_inner();
                match tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.connect(&name, socket)).await {
                    Ok(stream) => Ok::<_, StdError>(TokioIo::new(stream?)),
                    Err(_) => Err(format!("no TLS handshake within {HANDSHAKE_TIMEOUT:?}").into()),
                }
            }
        });
        // Only the origin says `https`. Otherwise tonic adds its own TLS if the application has enabled that feature.
        let channel = adjust(endpoint.origin(uri("https")?)).connect_with_connector_lazy(connect);
        Ok(Channel::new(channel, address, self.login.clone()))
    }
}

/// A topic is hidden from a caller without any right on it, so the observers refuse `describe`. This names the right
/// that the operation needs instead, which implies `describe`. Other refusals are returned unchanged.
pub(crate) fn needing(right: Right, mut refusal: Refusal) -> Refusal {
    if refusal.reason == Reason::Forbidden {
        refusal.message = refusal.message.replace("`describe` on topic", &format!("`{right}` on topic"));
        refusal.action = refusal.action.replace(" describe --topic ", &format!(" {right} --topic "));
    }
    refusal
}
