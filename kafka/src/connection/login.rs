//! Establishes who is at the other end of a connection: by SASL (KIP-43, KIP-152), or else by its certificate.

use bytes::Bytes;
use kafka_protocol::messages::SaslHandshakeResponse;
use kafka_protocol::ResponseError;
use quorate_host::net::accept::ConnectionInfo;
use quorate_host::security::{Access, SaslExchange, SaslMechanism, SaslStep, Security};
use quorate_proto::refusal::{Reason, Refusal};

use super::Close;

enum State {
    New,
    Sasl {
        exchange: Box<SaslExchange>,
        /// After SaslHandshake version 0, the tokens are frames of their own, without Kafka's headers.
        is_raw: bool,
    },
    Authenticated(Access),
    Failed,
}

/// The authentication of one connection. It happens once.
pub(super) struct Login {
    security: Security,
    connection: ConnectionInfo,
    state: State,
}

impl Login {
    pub fn new(security: Security, connection: ConnectionInfo) -> Self {
        Self { security, connection, state: State::New }
    }

    pub fn expects_raw_token(&self) -> bool {
        matches!(self.state, State::Sasl { is_raw: true, .. })
    }

    /// Answers SaslHandshake. A plaintext cluster has no users, and offers no mechanism.
    pub fn handshake(&mut self, name: &str, version: i16) -> SaslHandshakeResponse {
        let offered = SaslMechanism::ALL.into_iter().filter(|_| self.security.is_enabled());
        let chosen = offered.clone().find(|mechanism| mechanism.name() == name);
        let error = match (&self.state, chosen.and_then(|chosen| self.security.begin_sasl(&self.connection, chosen))) {
            (State::New, Some(exchange)) => {
                self.state = State::Sasl { exchange: Box::new(exchange), is_raw: version == 0 };
                0
            }
            (State::New, None) => ResponseError::UnsupportedSaslMechanism.code(),
            _ => ResponseError::IllegalSaslState.code(),
        };
        let names = offered.map(|mechanism| mechanism.name().into()).collect();
        SaslHandshakeResponse::default().with_error_code(error).with_mechanisms(names)
    }

    /// Processes a token from the client, and returns the one to answer with. After an error, the connection is unusable.
    pub async fn step(&mut self, token: &[u8]) -> Result<Bytes, Refusal> {
        let State::Sasl { exchange, is_raw } = std::mem::replace(&mut self.state, State::Failed) else {
            let what = "no SASL exchange is in progress";
            return Err(Refusal::new(Reason::Unauthenticated, what, "SaslAuthenticate", "send SaslHandshake first"));
        };
        let answer;
        (answer, self.state) = match exchange.step(token).await? {
            SaslStep::Challenge(answer, exchange) => (answer, State::Sasl { exchange, is_raw }),
            SaslStep::Done(answer, access) => (answer, State::Authenticated(access)),
        };
        Ok(answer.into())
    }

    /// The caller of `operation`. A client that has not used SASL is identified by its certificate.
    pub async fn access(&mut self, operation: &str) -> Result<Access, Close> {
        if matches!(self.state, State::New) {
            let access = self.security.authenticate(&self.connection, None, operation).await;
            self.state = State::Authenticated(access.map_err(|refusal| Close::Unauthenticated(refusal.message))?);
        }
        match &self.state {
            State::Authenticated(access) => Ok(access.for_call(operation)),
            _ => Err(Close::Unauthenticated("the SASL exchange has not succeeded".to_owned())),
        }
    }

    /// Completes when the credentials have become invalid, for example because the user was deleted.
    pub async fn revoked(&self) -> Close {
        match &self.state {
            State::Authenticated(access) => Close::Unauthenticated(access.revoked().await.message),
            _ => std::future::pending().await,
        }
    }
}
