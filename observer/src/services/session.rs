//! Sessions with data nodes, the calls that they report for the audit log, and their supervisors' exit notices
//! (protocol S2).
//!
//! With TLS, the caller needs a data node's certificate, and may speak only for that node.

use std::pin::Pin;

use quorate_host::net::accept::ConnectionInfo;
use quorate_host::tls::{Identity, Subject};
use quorate_observer_core::observer::event::{self, AdminRequest};
use quorate_observer_core::observer::ObserverEvent;
use quorate_proto::control::SessionUp;
use quorate_proto::convert::exit_notice_from_wire;
use quorate_proto::ids::{ClusterId, NodeId, OperationId, Ticket};
use quorate_proto::internal::session_server::{Session, SessionServer};
use quorate_proto::internal::{self, ExitNoticeRequest, ExitNoticeResponse, RecordCallRequest, RecordCallResponse};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::status::status;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request as Call, Response, Status, Streaming};

use super::{CoreHandle, OpenedSession, Request};

/// Large enough for a heartbeat with thousands of reports, and for the directory copy that every node caches.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// The maximum number of queued replies per supervisor.
const REPLY_QUEUE_CAPACITY: usize = 16;

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The `Session` service.
pub struct SessionService {
    core: CoreHandle,
}

impl SessionService {
    /// Creates the server, for a tonic router.
    #[must_use]
    pub fn server(core: CoreHandle) -> SessionServer<Self> {
        SessionServer::new(Self { core })
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }
}

/// The caller of a `Session` method.
#[derive(Clone)]
enum Caller {
    /// Without TLS, a caller may speak for any node.
    Unchecked,
    /// A data node or its supervisor, with a certificate of this cluster.
    Node(ClusterId, ConnectionInfo),
}

impl Caller {
    /// Only the certificate counts. Credentials in headers are ignored.
    fn of<T>(call: &Call<T>, core: &CoreHandle) -> Result<Self, Status> {
        if !core.config.tls.is_enabled() {
            return Ok(Self::Unchecked);
        }
        let connection = call.extensions().get::<ConnectionInfo>();
        match connection.and_then(|connection| Some((connection, &connection.certificate().ok()?.identity.subject))) {
            Some((connection, Subject::Node(_))) => Ok(Self::Node(core.config.cluster(), connection.clone())),
            Some((_, other)) => Err(refused(Reason::Forbidden, format!("{other} is not a data node"))),
            None => Err(refused(Reason::Unauthenticated, "the caller has no certificate of this cluster".to_owned())),
        }
    }

    fn check_claim(&self, node: NodeId) -> Result<(), Status> {
        let Self::Node(cluster, connection) = self else { return Ok(()) };
        connection.check_claim(&Identity::node(*cluster, node)).map_err(|reason| refused(Reason::Forbidden, reason))
    }
}

fn refused(reason: Reason, message: String) -> Status {
    status(Refusal::new(reason, message, "session", "use the certificate of the data node itself"))
}

/// Forwards a node's messages to the event loop until either side closes the session.
async fn forward_inbound(
    core: CoreHandle,
    session: Ticket,
    caller: Caller,
    mut inbound: Streaming<internal::SessionUp>,
    mut ended: oneshot::Receiver<()>,
    refuse: oneshot::Sender<Status>,
) {
    loop {
        let message = tokio::select! {
            _ = &mut ended => break,
            message = inbound.message() => message,
        };
        let Ok(Some(message)) = message else { break };
        match SessionUp::try_from(message) {
            Ok(message) => {
                // The core attributes all other messages to the node of the hello.
                if let SessionUp::Hello(hello) = &message {
                    if let Err(status) = caller.check_claim(hello.node) {
                        let _ = refuse.send(status);
                        break;
                    }
                }
                core.wait_for_capacity().await;
                core.send(Request::Session(ObserverEvent::Session { session, message: Box::new(message) }));
            }
            Err(error) => {
                core.send(Request::MalformedMessage(session, error.to_string()));
                break;
            }
        }
    }
    core.send(Request::Session(ObserverEvent::SessionClosed { session }));
}

/// Handles one exit notice. Returns `None` if the message is only a keepalive.
async fn handle_exit_notice(core: &CoreHandle, request: ExitNoticeRequest) -> Option<ExitNoticeResponse> {
    let incarnation = request.incarnation;
    let answer = |error: Option<String>| ExitNoticeResponse {
        accepted: error.is_none(),
        logged: error.is_none(),
        error: error.unwrap_or_default(),
        incarnation,
    };
    let (cluster, notice) = match exit_notice_from_wire(request) {
        Ok(notice) => notice,
        Err(error) => return Some(answer(Some(error.to_string()))),
    };
    if cluster != core.config.cluster() {
        let text = format!("{}: this is cluster {}", Reason::ClusterMismatch.as_str(), core.config.cluster());
        return Some(answer(Some(text)));
    }
    let notice = notice?;
    let (reply, answered) = oneshot::channel();
    core.send(Request::ExitNotice(notice, reply));
    let result = core.await_reply(answered).await.and_then(|result| result);
    Some(answer(result.err().map(|refusal| refusal.to_string())))
}

#[tonic::async_trait]
impl Session for SessionService {
    type OpenStream = ResponseStream<internal::SessionDown>;
    type SuperviseStream = ResponseStream<ExitNoticeResponse>;

    async fn open(&self, call: Call<Streaming<internal::SessionUp>>) -> Result<Response<Self::OpenStream>, Status> {
        let caller = Caller::of(&call, &self.core)?;
        let (reply, opened) = oneshot::channel();
        self.core.try_send(Request::OpenSession(reply)).map_err(status)?;
        let OpenedSession { session, outbound, closed: ended } = self.core.await_reply(opened).await.map_err(status)?;
        let (refuse, mut refusal) = oneshot::channel();
        tokio::spawn(forward_inbound(self.core.clone(), session, caller, call.into_inner(), ended, refuse));
        // A refusal is sent before the session is closed, which ends `outbound`.
        let refusal = tokio_stream::once(()).filter_map(move |()| refusal.try_recv().ok().map(Err));
        Ok(Response::new(Box::pin(ReceiverStream::new(outbound).map(Ok).chain(refusal))))
    }

    async fn exit_notice(&self, call: Call<ExitNoticeRequest>) -> Result<Response<ExitNoticeResponse>, Status> {
        Caller::of(&call, &self.core)?.check_claim(NodeId(call.get_ref().node))?;
        let keepalive = ExitNoticeResponse { accepted: true, ..ExitNoticeResponse::default() };
        Ok(Response::new(handle_exit_notice(&self.core, call.into_inner()).await.unwrap_or(keepalive)))
    }

    async fn record_call(&self, call: Call<RecordCallRequest>) -> Result<Response<RecordCallResponse>, Status> {
        Caller::of(&call, &self.core)?.check_claim(NodeId(call.get_ref().node))?;
        let RecordCallRequest { cluster_id, node, operation_id, record, moved } = call.into_inner();
        if ClusterId::from_hex(&cluster_id) != Some(self.core.config.cluster()) {
            return Err(refused(Reason::ClusterMismatch, format!("this is cluster {}", self.core.config.cluster())));
        }
        let mut record = Box::new(record.unwrap_or_default());
        record.node = format!("node {node}");
        let caller = event::Caller { principal: record.principal.clone(), address: record.address.clone() };
        let operation = OperationId::from_slice(&operation_id).unwrap_or(OperationId::NONE);
        let request = Box::new(AdminRequest::Record { record, moved });
        self.core.admin_as(caller, AdminRequest::Idempotent { operation, request }).await.map_err(status)?;
        Ok(Response::new(RecordCallResponse {}))
    }

    async fn supervise(
        &self,
        call: Call<Streaming<ExitNoticeRequest>>,
    ) -> Result<Response<Self::SuperviseStream>, Status> {
        let caller = Caller::of(&call, &self.core)?;
        let (answers, out) = mpsc::channel(REPLY_QUEUE_CAPACITY);
        let core = self.core.clone();
        let mut requests = call.into_inner();
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                if let Err(status) = caller.check_claim(NodeId(request.node)) {
                    let _ = answers.send(Err(status)).await;
                    break;
                }
                // Handle each notice in its own task, so that one that waits for a majority does not block its retry.
                let (core, answers) = (core.clone(), answers.clone());
                tokio::spawn(async move {
                    if let Some(answer) = handle_exit_notice(&core, request).await {
                        let _ = answers.send(Ok(answer)).await;
                    }
                });
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(out))))
    }
}
