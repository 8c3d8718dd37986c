//! The membership that this replica has applied, and its history back to the last checkpoint (protocol M1).
//!
//! A configuration entry takes effect when it is handed to the owner for application. `leadership/reconfigure.rs`
//! proposes these entries.
//!
//! *Sole survivor* (B2): an operator has abandoned all members but one. The survivor immediately treats itself as the
//! whole membership, in memory, and records that with its first entry as leader. It ignores the configuration entries
//! before that one.

use std::collections::BTreeMap;

use quorate_proto::ids::{LogIndex, ReplicaId};
use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType};
use raft::{RawNode, StateRole};
use raft_proto::ConfChangeI;

use super::log::store::LogStore;

/// Context of a change that enters and leaves the joint membership in one entry.
pub const IN_PLACE: &[u8] = b"in place";
/// Context of the entry that makes the replica that it names the whole membership (B2).
pub const SOLE_SURVIVOR: &[u8] = b"alone";

pub fn conf_change(changes: &[(ConfChangeType, ReplicaId)]) -> ConfChangeV2 {
    let single = |&(kind, replica): &(ConfChangeType, ReplicaId)| {
        let mut change = ConfChangeSingle { node_id: replica.get(), ..ConfChangeSingle::default() };
        change.set_change_type(kind);
        change
    };
    ConfChangeV2 { changes: changes.iter().map(single).collect(), ..ConfChangeV2::default() }
}

struct Version {
    conf: ConfState,
    /// The commit index when this version took effect. Earlier versions committed everything up to it.
    commits_after: u64,
}

pub struct Membership {
    conf: ConfState,
    /// Keyed by the index of the entry that introduced the version.
    history: BTreeMap<u64, Version>,
    /// This replica acts as the sole survivor, and its log does not record that yet.
    sole_survivor_pending: bool,
}

impl Membership {
    pub fn new(applied: u64, conf: ConfState) -> Self {
        let history = BTreeMap::from([(applied, Version { conf: conf.clone(), commits_after: applied })]);
        Self { conf, history, sole_survivor_pending: false }
    }

    /// A snapshot at `index` replaces the log.
    pub fn reset(&mut self, index: u64, conf: ConfState) {
        *self = Self { sole_survivor_pending: self.sole_survivor_pending, ..Self::new(index, conf) };
    }

    /// Drops the versions that were replaced at or before the checkpoint at `index`.
    pub fn compact(&mut self, index: u64) {
        let keep = self.history.range(..=index).next_back().map_or(0, |(&index, _)| index);
        self.history = self.history.split_off(&keep);
    }

    pub fn conf(&self) -> &ConfState {
        &self.conf
    }

    pub fn conf_at(&self, index: LogIndex) -> ConfState {
        self.history.range(..=index.0).next_back().map_or(&self.conf, |(_, version)| &version.conf).clone()
    }

    /// Index of the entry that introduced the current membership.
    pub fn changed_at(&self) -> u64 {
        self.history.last_key_value().map_or(0, |(index, _)| *index)
    }

    pub fn is_sole_survivor_pending(&self) -> bool {
        self.sole_survivor_pending
    }

    /// All voters, sorted. Includes both halves of a joint membership.
    pub fn voters(&self) -> Vec<ReplicaId> {
        let mut all: Vec<_> =
            self.conf.voters.iter().chain(&self.conf.voters_outgoing).map(|&v| ReplicaId(v)).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        self.conf.voters.contains(&replica.0) || self.conf.voters_outgoing.contains(&replica.0)
    }

    pub fn voter_sets(&self) -> Vec<Vec<ReplicaId>> {
        voter_sets_of(&self.conf)
    }

    /// The voter sets that committed the entry at `index`.
    pub fn voter_sets_at(&self, index: LogIndex) -> Vec<Vec<ReplicaId>> {
        let mut versions = self.history.range(..=index.0).rev().map(|(_, version)| version);
        versions.find(|version| version.commits_after < index.0).map_or_else(Vec::new, |v| voter_sets_of(&v.conf))
    }

    /// Makes this replica the whole membership, under a sole-survivor permit (B2).
    pub fn become_sole_survivor(&mut self, raw: &mut RawNode<LogStore>) {
        let me = raw.raft.id;
        let is_sole_voter = |conf: &ConfState| conf.voters == [me] && conf.voters_outgoing.is_empty();
        if !self.sole_survivor_pending && !is_sole_voter(&self.conf) {
            self.reduce_to(raw, me);
            self.sole_survivor_pending = is_sole_voter(&self.conf);
        }
    }

    /// Applies a committed entry if it changes the configuration.
    pub fn apply(&mut self, raw: &mut RawNode<LogStore>, entry: &Entry) {
        let change = match entry.get_entry_type() {
            EntryType::EntryNormal => return,
            EntryType::EntryConfChange => {
                protobuf::Message::parse_from_bytes(&entry.data).ok().map(|c: ConfChange| c.into_v2())
            }
            EntryType::EntryConfChangeV2 => protobuf::Message::parse_from_bytes(&entry.data).ok(),
        };
        let change = change.unwrap_or_default();
        if let (SOLE_SURVIVOR, [survivor]) = (change.context.as_ref(), change.get_changes()) {
            self.reduce_to(raw, survivor.node_id);
            self.record(raw, entry.index);
            self.sole_survivor_pending = false;
            return;
        }
        if self.sole_survivor_pending {
            return;
        }
        let Ok(mut conf) = raw.apply_conf_change(&change) else { return };
        if change.context.as_ref() == IN_PLACE {
            conf = raw.apply_conf_change(&ConfChangeV2::default()).unwrap_or(conf);
        }
        self.conf = conf;
        self.record(raw, entry.index);
        // An outgoing replica can be elected for its longer log, and that log can hold the entry that removes it.
        // raft-rs expects the leader to be a member.
        let raft = &mut raw.raft;
        if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    fn record(&mut self, raw: &RawNode<LogStore>, index: u64) {
        self.history.insert(index, Version { conf: self.conf.clone(), commits_after: raw.raft.raft_log.committed });
    }

    /// Replaces any membership by the single voter `survivor`.
    fn reduce_to(&mut self, raw: &mut RawNode<LogStore>, survivor: u64) {
        let before = self.conf.clone();
        let mut apply = |change: &ConfChangeV2| {
            // An error leaves the membership unchanged, and the next attempt continues from there.
            if let Ok(conf) = raw.apply_conf_change(change) {
                self.conf = conf;
            }
        };
        if !before.voters_outgoing.is_empty() {
            apply(&ConfChangeV2::default());
        }
        apply(&conf_change(&[(ConfChangeType::AddNode, ReplicaId(survivor))]));
        let mut others: Vec<u64> =
            [before.voters, before.voters_outgoing, before.learners, before.learners_next].concat();
        others.sort_unstable();
        others.dedup();
        for other in others.into_iter().filter(|id| *id != survivor) {
            apply(&conf_change(&[(ConfChangeType::RemoveNode, ReplicaId(other))]));
        }
    }
}

fn voter_sets_of(conf: &ConfState) -> Vec<Vec<ReplicaId>> {
    let halves = [&conf.voters, &conf.voters_outgoing].into_iter().filter(|half| !half.is_empty());
    halves.map(|half| half.iter().map(|id| ReplicaId(*id)).collect()).collect()
}
