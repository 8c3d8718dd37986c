//! The events in the mailbox of the observer's event loop.

use quorate_host::wal::WalNotice;
use quorate_observer_core::observer::event::{AdminRequest, Caller};
use quorate_observer_core::observer::{ObserverCore, ObserverEvent};
use quorate_proto::control::ExitNotice;
use quorate_proto::ids::Ticket;
use quorate_proto::internal;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1;
use tokio::sync::{mpsc, oneshot, watch};

use crate::config::ObserverConfig;
use crate::files::SnapshotFile;
use crate::routes::{ClientInfo, RouteFilter, RouteUpdates};

/// An event for the observer's event loop.
pub(crate) enum ShellEvent {
    /// An event that is passed to the core unchanged.
    Core(ObserverEvent),
    /// A request from a gRPC service.
    Request(Request),
    /// A notification from the write-ahead log.
    Wal(WalNotice),
    /// A snapshot file is durable.
    SnapshotSaved(SnapshotFile),
    /// A snapshot file could not be written. Until a retry succeeds, the log is not compacted. If the snapshot came
    /// from the leader, this observer also cannot catch up.
    SnapshotFailed(SnapshotFile, String),
    /// The write-ahead log failed (protocol B3). The process exits within 200 ms.
    WalFailed(String),
    /// A write failed because the disk is full, and is being retried (protocol B5).
    DiskFull,
    /// Shut down gracefully.
    Terminate,
}

/// A session that the event loop has opened.
#[derive(Debug)]
pub struct OpenedSession {
    /// The session's ID within this process.
    pub session: Ticket,
    /// The messages to send to the data node.
    pub outbound: mpsc::Receiver<internal::SessionDown>,
    /// Completes when the event loop closes the session.
    pub closed: oneshot::Receiver<()>,
}

/// The stream of a consumer group's member, which the event loop has opened.
#[derive(Debug)]
pub struct OpenedMemberStream {
    /// The stream's ID within this process.
    pub stream: Ticket,
    /// The latest response, once there is one.
    pub responses: watch::Receiver<Option<v1::JoinResponse>>,
    /// Completes when the event loop ends the stream.
    pub ended: oneshot::Receiver<()>,
}

/// A read-only query that runs inside the event loop.
pub type CoreQuery = Box<dyn FnOnce(&ObserverCore, &ObserverConfig, BootTime) + Send>;

/// A request from a gRPC service to the event loop.
pub enum Request {
    /// A data node opened a session stream.
    OpenSession(oneshot::Sender<OpenedSession>),
    /// A member of a consumer group opened a stream, with this principal.
    OpenMemberStream(String, oneshot::Sender<OpenedMemberStream>),
    /// A session or a member's stream received a message or was closed.
    Session(ObserverEvent),
    /// A session received a message that cannot be decoded.
    MalformedMessage(Ticket, String),
    /// A supervisor reports the exit of its node's process.
    ExitNotice(ExitNotice, oneshot::Sender<Result<(), Refusal>>),
    /// An administrative request. It is answered when its outcome is known.
    Admin(Caller, AdminRequest, oneshot::Sender<Result<(), Refusal>>),
    /// Previews the reset of a consumer group.
    PlanGroupReset(Box<v1::ResetGroupRequest>, oneshot::Sender<Result<v1::ResetGroupResponse, Refusal>>),
    /// A client subscribes to the routes that pass this filter.
    Watch(ClientInfo, RouteFilter, oneshot::Sender<Result<RouteUpdates, Refusal>>),
    /// Lists the clients that watch routes.
    ListClients(oneshot::Sender<Vec<v1::ClientsOfVersion>>),
    /// Runs a read-only query.
    Query(CoreQuery),
}
