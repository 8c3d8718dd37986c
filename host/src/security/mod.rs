//! Authentication and authorization of clients, for data nodes and observers.
//!
//! ```text
//!   request ─► SecurityLayer ─► Security::authenticate ─► Access in the extensions ─► handler: Access::require
//!                   └─ ends a stream once its Access is revoked                denials and failed logins ─► audit log
//! ```
//! | module | concern |
//! |---|---|
//! | `layer` | the tower layer, and what each call requires |
//! | `login` | turns a certificate or an `authorization` header into a principal |
//! | `password`, `jwt` | SCRAM verifiers; tokens and their issuer's keys |
//! | `sasl` | the SASL mechanisms of Kafka clients |
//! | `forwarded` | calls that a data node makes for a Kafka client |
//! | `access` | the rights of one call, and their revocation |
//! | `throttle`, `denials` | limits on failed logins; the rate-limited reports of refusals |
//!
//! Peers and sessions are authenticated by their certificates alone, in [`crate::net`].

mod access;
mod denials;
mod forwarded;
mod jwt;
mod layer;
mod login;
mod password;
mod sasl;
pub mod throttle;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use quorate_proto::access::AccessPolicy;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::AuditRecord;
use tokio::sync::{mpsc, watch};
use tonic::codegen::http::HeaderValue;

pub use access::Access;
pub use denials::Denial;
pub use forwarded::Forwarded;
pub use jwt::JwtSettings;
pub use layer::{Requirement, SecurityLayer, SecurityService};
pub use login::Method;
pub use password::derive_verifiers;
pub use sasl::{SaslExchange, SaslMechanism, SaslStep};

use crate::net::accept::ConnectionInfo;
use denials::Denials;
use login::Logins;

/// The maximum size of a request to the health service, which needs no credentials.
pub const HEALTH_REQUEST_MAX: usize = 1 << 10;

/// The security state of one process. Clones are cheap. The default is that of a plaintext cluster, in which every
/// caller is anonymous and may do anything.
#[derive(Clone, Debug, Default)]
pub struct Security(Option<Arc<Enforcer>>);

#[derive(Debug)]
struct Enforcer {
    /// `None` until the process has received a policy.
    policy: watch::Sender<Option<Arc<AccessPolicy>>>,
    logins: Logins,
    denials: Denials,
}

impl Security {
    /// Creates the state of a process, which `is_secure` if it has TLS.
    ///
    /// # Errors
    /// `jwt` is incomplete, is set without TLS, or names a key file that cannot be used.
    pub fn new(is_secure: bool, jwt: &JwtSettings) -> Result<Self, String> {
        if !is_secure {
            return if jwt.is_enabled() { Err("[jwt] needs [tls]".to_owned()) } else { Ok(Self::default()) };
        }
        let logins = Logins::new(jwt.load()?);
        Ok(Self(Some(Arc::new(Enforcer { policy: watch::Sender::new(None), logins, denials: Denials::new() }))))
    }

    /// Whether callers are authenticated and authorized.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Replaces the policy, which ends the streams that it no longer allows. Until the first call, every caller without
    /// a recovery certificate is refused with `BUSY`.
    pub fn set_policy(&self, policy: Arc<AccessPolicy>) {
        if let Some(enforcer) = &self.0 {
            enforcer.policy.send_replace(Some(policy));
        }
    }

    /// The denials and failed logins, for the audit log. `None` in a plaintext cluster, and after the first call.
    #[must_use]
    pub fn take_denials(&self) -> Option<mpsc::Receiver<Denial>> {
        self.0.as_ref()?.denials.take_receiver()
    }

    /// Starts a task that takes the denials, and passes each to `post` as an audit record.
    pub fn forward_denials(&self, post: impl Fn(AuditRecord) + Send + 'static) {
        let Some(mut denials) = self.take_denials() else { return };
        tokio::spawn(async move {
            while let Some(denial) = denials.recv().await {
                post(denial.into_record());
            }
        });
    }

    /// The layer for a gRPC listener. `requirement` maps the path of a call to what it needs; `None` denies it.
    #[must_use]
    pub fn layer(&self, requirement: fn(&str) -> Option<Requirement>) -> SecurityLayer {
        SecurityLayer::new(self.clone(), requirement)
    }

    /// Establishes who makes the call `operation`, such as `/quorate.v1.Log/Fetch`. The `authorization` header takes
    /// precedence over the connection's certificate.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `FORBIDDEN` for the certificate of a node or an observer; `BUSY` before the first policy.
    pub async fn authenticate(
        &self,
        connection: &ConnectionInfo,
        authorization: Option<&HeaderValue>,
        operation: &str,
    ) -> Result<Access, Refusal> {
        let Some(enforcer) = &self.0 else { return Ok(Access::anonymous(connection.address())) };
        let policy = enforcer.policy.borrow().clone();
        let report =
            |refusal: &Refusal| enforcer.denials.report(&refusal.subject, connection.address(), operation, refusal);
        let login = enforcer.logins.log_in(connection, authorization, policy).await.inspect_err(report)?;
        Ok(Access::new(Arc::clone(enforcer), login, connection.address(), operation))
    }
}
