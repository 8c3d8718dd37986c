//! Establishes who is calling. This is the only place in the gRPC adapter that does so.

use std::net::SocketAddr;
use std::sync::Arc;

use tonic::codegen::http;
use tonic::Status;

use crate::broker::{Broker, Caller, Principal};
use crate::limits::Connection;

/// Identifies the callers on one connection.
pub(super) struct Authenticator {
    caller: Caller,
}

impl Authenticator {
    /// For a newly accepted connection. There are no credentials yet, so a client is identified by its address.
    pub fn new(broker: &Broker, peer: Option<SocketAddr>) -> Self {
        let principal = Principal::anonymous(peer.map(|address| address.ip()));
        Self { caller: Caller { principal, connection: broker.open_connection() } }
    }

    /// The limits of this connection.
    pub fn connection(&self) -> Arc<Connection> {
        Arc::clone(&self.caller.connection)
    }

    /// Attaches the [`Caller`] to a request. The listener calls this for every request, before routing it.
    pub fn authenticate<B>(&self, request: &mut http::Request<B>) {
        request.extensions_mut().insert(self.caller.clone());
    }
}

/// The caller that [`Authenticator::authenticate`] attached to a request.
pub(super) fn caller(extensions: &http::Extensions) -> Result<Caller, Status> {
    extensions.get().cloned().ok_or_else(|| Status::unauthenticated("the caller was not identified"))
}
