//! Replication when a disk is full (protocol B5).
//!
//! A replica with a full disk accepts no entries that carry records. It truncates an append before the first such
//! entry, which leaves a valid append. It still answers its leader, votes, and accepts small control entries (a new
//! leader's no-op, trims, offsets). Every message reports the sender's disk space. A leader does not send what a
//! follower would not accept, and refuses publishes when a majority is full.

use std::collections::BTreeMap;

use quorate_proto::control::DiskSpace;
use quorate_proto::entry::EntryKind;
use quorate_proto::ids::ReplicaId;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::raft_node::RaftNode;

/// The disk space that each peer reported last.
#[derive(Default)]
pub struct PeerDiskSpace {
    /// Holds only the peers that are short of space.
    short: BTreeMap<ReplicaId, DiskSpace>,
}

impl PeerDiskSpace {
    pub fn record(&mut self, peer: ReplicaId, level: DiskSpace) {
        if level == DiskSpace::Sufficient {
            self.short.remove(&peer);
        } else {
            self.short.insert(peer, level);
        }
    }

    pub fn get(&self, peer: ReplicaId) -> DiskSpace {
        self.short.get(&peer).copied().unwrap_or_default()
    }

    pub fn is_any_short(&self) -> bool {
        !self.short.is_empty()
    }

    pub fn majority_accepts_records(&self, raft: &RaftNode) -> bool {
        let level = |id: ReplicaId| if id == raft.me() { raft.disk_space } else { self.get(id) };
        let majority = |voters: &[u64]| {
            let accepting = voters.iter().filter(|id| level(ReplicaId(**id)) != DiskSpace::Full);
            voters.is_empty() || accepting.count() > voters.len() / 2
        };
        let conf = raft.members.conf();
        majority(&conf.voters) && majority(&conf.voters_outgoing)
    }

    /// Removes the records from an append to a full peer. The observers' log carries no records.
    pub fn trim_append(&self, raft: &RaftNode, message: &mut Message) {
        let is_append = raft.is_governed() && message.get_msg_type() == MessageType::MsgAppend;
        if is_append && self.get(ReplicaId(message.to)) == DiskSpace::Full {
            truncate_at_records(message);
        }
    }
}

/// Truncates an append before the first entry that carries records.
pub fn truncate_at_records(message: &mut Message) {
    let has_records =
        |entry: &Entry| entry.get_entry_type() == EntryType::EntryNormal && EntryKind::carries_records(&entry.data);
    if let Some(first) = message.entries.iter().position(has_records) {
        message.entries.truncate(first);
    }
}
