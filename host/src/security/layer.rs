//! The tower layer in front of every gRPC service that clients can reach.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::Frame;
use quorate_proto::access::{Resource, Right};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::status::status;
use quorate_tls::Subject;
use tonic::body::Body;
use tonic::codegen::http::{header, HeaderMap, Request, Response};
use tonic::Status;
use tower::{Layer, Service};

use super::login::certificate_holder;
use super::{forwarded, Access, Security};
use crate::net::accept::ConnectionInfo;

/// What a call needs before it reaches its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Nothing. Only for health checks. The request gets no [`Access`].
    Public,
    /// The certificate of a data node. The request gets no [`Access`], and the handler checks the node's ID.
    Node,
    /// A right on the cluster.
    Cluster(Right),
    /// Valid credentials. The handler checks the rights with [`Access::require`].
    Authenticated,
    /// As `Authenticated`, for a stream or a long poll: the call ends as soon as its [`Access`] is revoked. A unary write
    /// must not use this, because its outcome would be lost.
    Revocable,
}

impl Requirement {
    /// The requirements of the services that every listener has: health checks and reflection.
    #[must_use]
    pub fn of_standard_service(path: &str) -> Option<Self> {
        match path.strip_prefix('/')?.split_once('/')?.0 {
            "grpc.health.v1.Health" => Some(Self::Public),
            "grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection" => Some(Self::Revocable),
            _ => None,
        }
    }
}

/// Creates [`SecurityService`]s. Requests must have a [`ConnectionInfo`] in their extensions.
#[derive(Clone, Debug)]
pub struct SecurityLayer {
    security: Security,
    requirement: fn(&str) -> Option<Requirement>,
}

impl SecurityLayer {
    pub(super) fn new(security: Security, requirement: fn(&str) -> Option<Requirement>) -> Self {
        Self { security, requirement }
    }

    /// Returns the caller's access, if the call has a caller, and whether the call is revocable.
    async fn admit(&self, path: &str, headers: &HeaderMap, connection: &ConnectionInfo) -> Result<Admitted, Status> {
        let requirement = (self.requirement)(path);
        match requirement {
            Some(Requirement::Public) if connection.admit_public_call() => return Ok(Admitted::WithoutCaller),
            Some(Requirement::Public) => return Err(Status::resource_exhausted("too many calls without credentials")),
            Some(Requirement::Node) => return self.check_node(path, connection).map(|()| Admitted::WithoutCaller),
            _ => {}
        }
        let access = if let Some(forwarded) = headers.get(forwarded::HEADER) {
            self.check_node(path, connection)?;
            let access = forwarded::access(&self.security, forwarded, connection, path);
            access.inspect_err(|refusal| self.report(connection, path, refusal)).map_err(status)?
        } else {
            self.security.authenticate(connection, headers.get(header::AUTHORIZATION), path).await.map_err(status)?
        };
        match requirement {
            None => return Err(Status::unimplemented("this listener has no such method")),
            Some(Requirement::Cluster(right)) => access.require(right, Resource::Cluster).map_err(status)?,
            Some(Requirement::Revocable) if self.security.is_enabled() => return Ok(Admitted::Revocable(access)),
            Some(_) => {}
        }
        Ok(Admitted::Once(access))
    }

    fn check_node(&self, path: &str, connection: &ConnectionInfo) -> Result<(), Status> {
        let reason = match connection.certificate().map(|certificate| &certificate.identity.subject) {
            _ if !self.security.is_enabled() => return Ok(()),
            Ok(Subject::Node(_)) => return Ok(()),
            Ok(_) => Reason::Forbidden,
            Err(_) => Reason::Unauthenticated,
        };
        let what = "only a data node may make this call";
        let refusal = Refusal::new(reason, what, certificate_holder(connection), "use the node's certificate");
        self.report(connection, path, &refusal);
        Err(status(refusal))
    }

    /// Reports a denial under the name in the connection's certificate.
    fn report(&self, connection: &ConnectionInfo, path: &str, refusal: &Refusal) {
        if let Some(enforcer) = self.security.0.as_ref().filter(|_| refusal.reason != Reason::Busy) {
            enforcer.denials.report(&certificate_holder(connection), connection.address(), path, refusal);
        }
    }
}

enum Admitted {
    WithoutCaller,
    Once(Access),
    Revocable(Access),
}

impl<S> Layer<S> for SecurityLayer {
    type Service = SecurityService<S>;

    fn layer(&self, inner: S) -> Self::Service {
        SecurityService { layer: self.clone(), inner }
    }
}

/// Passes a call to the inner service only if it meets its [`Requirement`]. No part of a refused call's body is read.
#[derive(Clone, Debug)]
pub struct SecurityService<S> {
    layer: SecurityLayer,
    inner: S,
}

impl<S> Service<Request<Body>> for SecurityService<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // Take the instance that is ready, and leave its clone.
        let clone = self.clone();
        let Self { layer, mut inner } = std::mem::replace(self, clone);
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let Some(connection) = head.extensions.get::<ConnectionInfo>() else {
                return Ok(Status::internal("the listener did not describe the connection").into_http());
            };
            let access = match layer.admit(head.uri.path(), &head.headers, connection).await {
                Err(refused) => return Ok(refused.into_http()),
                Ok(admitted) => {
                    // No handler needs the secret, so none can log it.
                    head.headers.remove(header::AUTHORIZATION);
                    admitted
                }
            };
            match access {
                Admitted::WithoutCaller => inner.call(Request::from_parts(head, body)).await,
                Admitted::Once(access) => {
                    head.extensions.insert(access);
                    inner.call(Request::from_parts(head, body)).await
                }
                Admitted::Revocable(access) => {
                    head.extensions.insert(access.clone());
                    // The request ends too, because a client can keep the response from being polled.
                    let body = RevocableBody::wrap(body, &access, Err);
                    tokio::select! {
                        biased;
                        refusal = access.revoked() => {
                            access.report(&refusal);
                            Ok(status(refusal).into_http())
                        }
                        response = inner.call(Request::from_parts(head, body)) => {
                            Ok(response?.map(|body| RevocableBody::wrap(body, &access, trailers)))
                        }
                    }
                }
            }
        })
    }
}

type BodyFrame = Result<Frame<Bytes>, Status>;

fn trailers(status: Status) -> BodyFrame {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

/// A body that ends with a refusal once its call's access is revoked.
struct RevocableBody {
    /// The body and the wait for the revocation. `None` afterwards.
    open: Option<(Body, BoxFuture<'static, Refusal>)>,
    last_frame: fn(Status) -> BodyFrame,
}

impl RevocableBody {
    fn wrap(body: Body, access: &Access, last_frame: fn(Status) -> BodyFrame) -> Body {
        let access = access.clone();
        let revoked = Box::pin(async move {
            let refusal = access.revoked().await;
            access.report(&refusal);
            refusal
        });
        Body::new(Self { open: Some((body, revoked)), last_frame })
    }
}

impl http_body::Body for RevocableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<BodyFrame>> {
        let Some((body, revoked)) = &mut self.open else { return Poll::Ready(None) };
        let Poll::Ready(refusal) = Pin::new(revoked).poll(context) else { return Pin::new(body).poll_frame(context) };
        self.open = None;
        Poll::Ready(Some((self.last_frame)(status(refusal))))
    }

    fn is_end_stream(&self) -> bool {
        self.open.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }
}
