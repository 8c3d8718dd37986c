//! The outputs of an observer's core. The shell executes them in order.

use bytes::Bytes;
use quorate_consensus::effect::{Note, PersistWrite};
use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_consensus::space::BallastAction;
use quorate_proto::control::{DiskSpace, LastHeard, LogIntegrity, SessionDown};
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{DirectoryVersion, Incarnation, LogIndex, NodeId, PartitionNo, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1;

/// A command for the observer's shell.
#[derive(Debug)]
pub enum ObserverEffect {
    /// Write and flush, then report `Persisted`.
    Persist(PersistWrite),
    /// Send a Raft message to another observer.
    Send {
        /// The recipient.
        node: NodeId,
        /// The traffic class.
        class: TrafficClass,
        /// The message.
        envelope: Box<Envelope>,
    },
    /// Send this gossip to all other observers.
    Gossip(LastHeard),
    /// Send a message to a data node.
    Session {
        /// The session.
        session: Ticket,
        /// The message.
        message: Box<SessionDown>,
    },
    /// Close the session.
    CloseSession {
        /// The session.
        session: Ticket,
    },
    /// Send a response to a member of a consumer group. An error ends the stream. An assignment may replace an earlier
    /// one that is still queued.
    Member {
        /// The member's stream.
        stream: Ticket,
        /// The response.
        response: Box<v1::JoinResponse>,
    },
    /// Log and count a change of a consumer group's members.
    GroupEvent(GroupEvent),
    /// The directory changed: push route deltas. Read it with `ObserverCore::directory`.
    DirectoryChanged {
        /// New version.
        version: DirectoryVersion,
    },
    /// Answer an exit notice.
    ExitAnswer {
        /// The request.
        ticket: Ticket,
        /// `Ok` if the death is logged.
        result: Result<(), Refusal>,
    },
    /// Answer an administrative request.
    AdminAnswer {
        /// The request.
        ticket: Ticket,
        /// The directory version that contains the change.
        result: Result<DirectoryVersion, Refusal>,
    },
    /// Write a snapshot file atomically, then report `SnapshotSaved`. The log is compacted only after that.
    SaveSnapshot {
        /// Index of the snapshot's last entry.
        index: LogIndex,
        /// Term of the snapshot's last entry.
        term: Term,
        /// `DirectoryState`, encoded.
        data: Bytes,
    },
    /// A snapshot from the leader replaced the directory. Rebuild everything derived from it.
    Restored {
        /// Index of the snapshot's last entry.
        index: LogIndex,
    },
    /// Stop the process, because the log contains something that this version cannot apply.
    Fatal(String),
    /// Log the state of the rejoin barrier (protocol B2). Once the log is trusted again, remove the marker file.
    RejoinStatus {
        /// Whether the log can be trusted.
        integrity: LogIntegrity,
        /// A description for the operator.
        text: String,
    },
    /// Restart the process with a higher incarnation.
    Restart {
        /// The incarnation to exceed.
        above_incarnation: Incarnation,
        /// Why the log cannot be trusted, if that is so. It must be stored for the next start.
        suspect_reason: Option<String>,
    },
    /// Save steady time, and the moment at which it was read, for the next start on this boot of the host (protocol
    /// W5). No flush is needed.
    SaveSteadyTime((LogTime, BootTime)),
    /// The observer leader changed.
    LeaderChanged {
        /// The new leader, if it is known.
        leader: Option<NodeId>,
    },
    /// The level of free disk space changed (protocol B5).
    DiskSpaceChanged(DiskSpace),
    /// Remove or recreate the ballast file (protocol B5).
    Ballast(BallastAction),
    /// An event for logs, metrics and the simulator's coverage.
    Note(Note),
}

/// A change of a group's members, for logs and metrics. Only the observer leader reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupEvent {
    /// The group.
    pub group: GroupName,
    /// The member's name.
    pub member: String,
    /// What happened.
    pub kind: GroupEventKind,
}

/// What happened to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupEventKind {
    /// It joined.
    Joined,
    /// It was removed.
    Removed(RemovalCause),
    /// It did not release this partition within its revoke timeout, so the partition moves without a release.
    RevokeTimedOut(PartitionNo),
}

/// Why a member was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalCause {
    /// It closed its stream, or its process exited.
    StreamClosed,
    /// It sent no heartbeat for the session timeout.
    SessionTimeout,
    /// Its topic was deleted.
    TopicDeleted,
}

impl RemovalCause {
    /// The cause as a metric label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::StreamClosed => "stream_closed",
            Self::SessionTimeout => "session_timeout",
            Self::TopicDeleted => "topic_deleted",
        }
    }
}
