//! Detects the state changes that must be announced immediately.
//!
//! The owner is told of every change of role, term or leader. The observers get a report as soon as one of the
//! [`ReportFlags`] changes (protocol P2). Everything else waits for the next node heartbeat.

use quorate_proto::ids::{ReplicaId, Term};
use raft::StateRole;

use super::raft_node::{note, role_of, Effects, RaftNode};
use crate::effect::{Note, ReplicaEffect};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReportFlags {
    pub leader: Option<ReplicaId>,
    pub fenced: bool,
    pub has_lease: bool,
    pub leader_silent: bool,
}

/// raft-rs changed its state, term or leader.
pub struct RoleChange {
    /// The term changed or this replica does not lead, so raft-rs has dropped its pending reads.
    pub loses_reads: bool,
    /// `None` if a pre-candidate became a candidate or the reverse, and nothing else changed.
    pub effect: Option<ReplicaEffect>,
}

pub struct ChangeTracker {
    role: (StateRole, Term, Option<ReplicaId>),
    flags: ReportFlags,
}

impl ChangeTracker {
    pub fn new(raft: &RaftNode) -> Self {
        Self { role: (raft.state(), raft.term(), None), flags: ReportFlags::default() }
    }

    /// What changed in raft-rs since the last call.
    pub fn role_change(&mut self, raft: &RaftNode) -> Option<RoleChange> {
        let current @ (state, term, leader) = (raft.state(), raft.term(), raft.leader());
        if self.role == current {
            return None;
        }
        let (old_state, old_term, old_leader) = std::mem::replace(&mut self.role, current);
        let role = role_of(state);
        let is_visible = (role, term, leader) != (role_of(old_state), old_term, old_leader);
        Some(RoleChange {
            loses_reads: old_term != term || state != StateRole::Leader,
            effect: is_visible.then(|| ReplicaEffect::RoleChanged { role, term, leader }),
        })
    }

    /// Requests a report if the flags changed since the last call.
    pub fn update_flags(&mut self, raft: &RaftNode, flags: ReportFlags, out: &mut Effects) {
        if flags != self.flags && raft.is_governed() {
            if flags.fenced != self.flags.fenced {
                note(out, Note::Fenced(flags.fenced));
            }
            out.push(ReplicaEffect::ReportNow);
        }
        self.flags = flags;
    }

    #[cfg(test)]
    pub fn flags(&self) -> ReportFlags {
        self.flags
    }
}
