//! Messages between replicas: a Raft message and the fields that Quorate's protocol adds to it.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::control::{DiskSpace, LeadershipEnd, Permit};
use quorate_proto::ids::{Incarnation, NodeId, OperationId, PermitEpoch, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1::Receipt;
use raft::eraftpb::{Message, MessageType};

/// The traffic class of a message. Each class has its own connection, and order is kept only within a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Votes, heartbeats, responses and read-index. These are small and never queue behind bulk data.
    Control,
    /// Appends.
    Bulk,
    /// Snapshots. The connection is opened on demand.
    Snapshot,
}

/// A publish that the old leader held during a handoff and forwards to the new leader (H1).
#[derive(Clone, Debug, PartialEq)]
pub struct ForwardedPublish {
    /// Identifies the response at the sender.
    pub ticket: Ticket,
    /// The encoded record batch.
    pub batch: Bytes,
    /// The principal that sent it to the old leader.
    pub principal: Bytes,
    /// Application instance.
    pub client_id: Bytes,
    /// Connection that it came on.
    pub connection: u64,
    /// Identifies the request across transport retries.
    pub operation: OperationId,
    /// The remaining time until its deadline, if it has one.
    pub deadline: Option<Duration>,
}

/// The new leader's response to a forwarded publish.
#[derive(Clone, Debug, PartialEq)]
pub struct ForwardedResponse {
    /// The ticket of the forwarded publish.
    pub ticket: Ticket,
    /// Its outcome.
    pub result: Result<Receipt, Refusal>,
}

/// The payload between the two leaders of a planned handoff (H1). The Raft message is then an empty `MsgHup`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Forwarded {
    /// From the old leader to the new one.
    pub publishes: Vec<ForwardedPublish>,
    /// From the new leader to the old one.
    pub responses: Vec<ForwardedResponse>,
}

/// No node starts this often. A greater incarnation comes from a faulty peer.
pub const INCARNATION_MAX: Incarnation = Incarnation(1 << 40);
/// The largest padding of a probe, in bytes.
pub const PROBE_PADDING_MAX: u32 = 4 << 20;

/// A link measurement between two data nodes (protocol S4). It belongs to no partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// What it asks or answers.
    pub kind: ProbeKind,
    /// Recent lag of the sender's event loop.
    pub lag: Duration,
}

/// The kinds of [`Probe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeKind {
    /// From a leader to a follower: commits are slow, so measure the links.
    Alert {
        /// The nodes of the sender's other followers.
        followers: Vec<NodeId>,
    },
    /// Asks for a pong.
    Ping {
        /// Identifies the pong.
        sequence: u64,
        /// Bytes that the transport adds to the message, at most [`PROBE_PADDING_MAX`].
        padding: u32,
    },
    /// Answers a ping.
    Pong {
        /// As in the ping.
        sequence: u64,
        /// As in the ping.
        padding: u32,
    },
}

impl Probe {
    /// Pings and pongs queue behind the appends whose delay they measure. Alerts must get past those.
    #[must_use]
    pub fn traffic_class(&self) -> TrafficClass {
        match self.kind {
            ProbeKind::Alert { .. } => TrafficClass::Control,
            ProbeKind::Ping { .. } | ProbeKind::Pong { .. } => TrafficClass::Bulk,
        }
    }

    /// Bytes that the transport adds to the message.
    #[must_use]
    pub fn padding(&self) -> u32 {
        match self.kind {
            ProbeKind::Alert { .. } => 0,
            ProbeKind::Ping { padding, .. } | ProbeKind::Pong { padding, .. } => padding,
        }
    }
}

/// The `stamp` of a peer's envelope, kept so that responses in the same term can echo it (C1, V2).
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerStamp {
    pub(crate) from: ReplicaId,
    pub(crate) term: Term,
    pub(crate) stamp: BootTime,
}

/// A Raft message between two replicas of one group. `message.from` and `.to` equal `from` and `to`.
#[derive(Clone, Debug, PartialEq)]
pub struct Envelope {
    /// The Raft group. A message for another group is answered with `STALE_INCARNATION` and never stepped (M3).
    pub group: RaftGroupId,
    /// Sending replica.
    pub from: ReplicaId,
    /// Receiving replica.
    pub to: ReplicaId,
    /// Incarnation of the sender's node.
    pub from_incarnation: Incarnation,
    /// On appends, heartbeats and vote requests: the sender's clock, read before sending (C1, V2).
    pub stamp: Option<BootTime>,
    /// On responses: the receiver's newest stamp that the sender has processed in this term (C1).
    pub echo: Option<BootTime>,
    /// On a leader's messages: the permit epoch that elected it (P1).
    pub won_epoch: PermitEpoch,
    /// On vote and pre-vote requests: the permit (V1a).
    pub permit: Option<Box<Permit>>,
    /// The sender's own release (F3), or releases relayed with a vote request or `MsgTimeoutNow` (P1, H1).
    pub ended: Vec<LeadershipEnd>,
    /// On a vetoed pre-vote: the time until the veto ends (P2).
    pub veto_wait: Option<Duration>,
    /// On a pre-vote response: the newest permit epoch that the sender knows, or zero if it is a leader or candidate.
    /// The sender will never win with an older permit (V1c).
    pub stood_down: PermitEpoch,
    /// Publishes and answers of a planned handoff.
    pub forwarded: Option<Box<Forwarded>>,
    /// Marks a `STALE_INCARNATION` response (M3). The other fields are ignored then.
    pub stale: bool,
    /// Free space on the sender's disks (B5).
    pub disk_space: DiskSpace,
    /// To a leader, with an empty `MsgHup`: the sender has capacity for only this many of the partition's keys (I7).
    /// Never zero.
    pub shrink_keys_to: Option<u32>,
    /// A link measurement. The group and replica IDs are zero then, and the Raft message is empty.
    pub probe: Option<Box<Probe>>,
    /// The Raft message.
    pub message: Message,
}

impl Envelope {
    /// Wraps a message, with all protocol fields empty.
    #[must_use]
    pub fn new(group: RaftGroupId, from_incarnation: Incarnation, message: Message) -> Self {
        Self {
            group,
            from: ReplicaId(message.from),
            to: ReplicaId(message.to),
            from_incarnation,
            stamp: None,
            echo: None,
            won_epoch: PermitEpoch::ZERO,
            permit: None,
            ended: Vec::new(),
            veto_wait: None,
            stood_down: PermitEpoch::ZERO,
            forwarded: None,
            stale: false,
            disk_space: DiskSpace::Sufficient,
            shrink_keys_to: None,
            probe: None,
            message,
        }
    }

    /// Wraps a link measurement.
    #[must_use]
    pub fn for_probe(from_incarnation: Incarnation, probe: Probe) -> Self {
        Self { probe: Some(Box::new(probe)), ..Self::new(RaftGroupId::ZERO, from_incarnation, Message::default()) }
    }

    /// The `STALE_INCARNATION` response to this message (M3). It is never answered itself.
    #[must_use]
    pub fn stale_response(&self, incarnation: Incarnation) -> Self {
        let mut message = Message { from: self.to.get(), to: self.from.get(), ..Message::default() };
        message.set_msg_type(MessageType::MsgHup);
        Self { stale: true, ..Self::new(self.group, incarnation, message) }
    }
}
