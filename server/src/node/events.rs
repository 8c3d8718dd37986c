//! The events in a shard's mailbox.

use quorate_host::wal::WalNotice;
use quorate_node_core::node::{NodeEffect, NodeEvent};

use crate::broker::CoreRequest;
use crate::session::SessionEvent;
use crate::storage::{KeyNotice, StorageNotice};

/// An input of a shard's event loop.
pub enum ShellEvent {
    /// An event that goes to this shard's core unchanged.
    Core(NodeEvent),
    /// From a client.
    Request(CoreRequest),
    /// From a storage thread.
    Storage(StorageNotice),
    /// From the key index.
    Keys(KeyNotice),
    /// From the write-ahead log.
    Wal(WalNotice),
    /// For the primary shard.
    Process(ProcessEvent),
    /// The primary shard has ended, so this one must end too.
    Stop,
}

/// An event that concerns the whole process.
pub enum ProcessEvent {
    /// From an observer.
    Session(SessionEvent),
    /// From another shard: an effect that only the primary can execute.
    Effect(Box<NodeEffect>),
    /// A refused call or a failed login, for the audit log.
    Denial(Box<quorate_proto::v1::AuditRecord>),
    /// The WAL or the storage failed. The process exits within 200 ms (protocol B3).
    DiskFailed(String),
    /// The WAL was found damaged (protocol B6).
    WalDamaged(String),
    /// A write failed for lack of space, and is being retried (protocol B5).
    DiskFull,
    /// Drain and shut down.
    Terminate,
}

impl From<CoreRequest> for ShellEvent {
    fn from(request: CoreRequest) -> Self {
        Self::Request(request)
    }
}

impl From<ProcessEvent> for ShellEvent {
    fn from(event: ProcessEvent) -> Self {
        Self::Process(event)
    }
}
