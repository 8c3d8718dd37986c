//! What each call needs before it reaches the broker, and who its caller is.

use std::sync::Arc;

use quorate_host::security::{Access, Requirement};
use tonic::codegen::http;
use tonic::Status;

use crate::broker::Caller;
use crate::limits::Connection;

/// The requirement of the call with this gRPC path. The broker checks the rights on topics and groups.
pub(super) fn requirement(path: &str) -> Option<Requirement> {
    match path.strip_prefix('/')?.split_once('/')? {
        ("quorate.v1.Log", "Publish" | "Fetch" | "Subscribe") | ("quorate.v1.Replica", _) => {
            Some(Requirement::Revocable)
        }
        ("quorate.v1.Log" | "quorate.v1.Offsets", _) => Some(Requirement::Authenticated),
        _ => Requirement::of_standard_service(path),
    }
}

/// The caller of a request that has passed the listener and its security layer.
pub(super) fn caller(extensions: &http::Extensions) -> Result<Caller, Status> {
    let (access, connection) = (extensions.get::<Access>().cloned(), extensions.get::<Arc<Connection>>().cloned());
    let caller = access.zip(connection).map(|(access, connection)| Caller { access, connection });
    caller.ok_or_else(|| Status::unauthenticated("the caller was not identified"))
}
