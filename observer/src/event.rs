//! The events in the mailbox of the observer's event loop.

use quorate_consensus::observer::event::AdminRequest;
use quorate_consensus::observer::{ObserverCore, ObserverEvent};
use quorate_host::wal::WalNotice;
use quorate_proto::control::ExitNotice;
use quorate_proto::ids::Ticket;
use quorate_proto::internal;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1;
use tokio::sync::{mpsc, oneshot};

use crate::config::ObserverConfig;
use crate::files::SnapshotFile;
use crate::routes::ClientInfo;

/// One thing that happened.
pub(crate) enum ShellEvent {
    /// As the core takes it.
    Core(ObserverEvent),
    /// From a service.
    Request(Request),
    /// From the write-ahead log.
    Wal(WalNotice),
    /// A snapshot file is durable.
    SnapshotSaved(SnapshotFile),
    /// A snapshot file could not be written. Without it this observer takes no part (if it came from the leader), or its log grows.
    SnapshotFailed(SnapshotFile, String),
    /// The write-ahead log failed (B3). The process ends within 200 ms.
    WalFailed(String),
    /// A write found no room; it is tried again (B5).
    DiskFull,
    /// Stop in order.
    Terminate,
}

/// A session that the loop opened.
#[derive(Debug)]
pub struct OpenedSession {
    /// Its name within this process.
    pub session: Ticket,
    /// What goes to the node.
    pub outbound: mpsc::Receiver<internal::SessionDown>,
    /// Fires when the loop closes the session.
    pub closed: oneshot::Receiver<()>,
}

/// Looks at the core from within the loop.
pub type CoreQuery = Box<dyn FnOnce(&ObserverCore, &ObserverConfig, BootTime) + Send>;

/// What the services ask of the loop.
pub enum Request {
    /// A node opened a stream.
    OpenSession(oneshot::Sender<OpenedSession>),
    /// Something happened on it.
    Session(ObserverEvent),
    /// It sent what means nothing.
    MalformedMessage(Ticket, String),
    /// A supervisor's word.
    ExitNotice(ExitNotice, oneshot::Sender<Result<(), Refusal>>),
    /// An administrator's change; answered once its outcome is known.
    Admin(AdminRequest, oneshot::Sender<Result<(), Refusal>>),
    /// A client wants routes of these topics (none = all).
    Watch(ClientInfo, Vec<String>, oneshot::Sender<Result<mpsc::Receiver<v1::Routes>, Refusal>>),
    /// Who watches.
    ListClients(oneshot::Sender<Vec<v1::ClientsOfVersion>>),
    /// Reads.
    Query(CoreQuery),
}
