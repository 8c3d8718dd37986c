//! Protects a replica from messages that no correct peer would send (protocol M3).
//!
//! Raft trusts its peers: one message with a wild term, index or incarnation changes state that only ever grows. Two
//! rules limit that. A message that cannot be true is refused. A claim that can be true, but would quarantine this
//! replica or lock a peer out, is believed only if it is repeated.

use std::time::Duration;

use quorate_proto::control::LeadershipEnd;
use quorate_proto::ids::{PermitEpoch, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;

use super::raft_node::RaftNode;
use crate::envelope::{Envelope, INCARNATION_MAX};

/// No term, epoch, ID or commit index is this far ahead of the receiver's. A rebuild of the directory adds 2^20.
const MAX_JUMP: u64 = 1 << 28;
/// A release is at most this many terms ahead of both the message and its receiver.
const MAX_RELEASE_LEAD: u64 = 16;
/// A claim is believed once it has been repeated for this long: three more Raft heartbeats.
const CONFIRMED_AFTER: Duration = Duration::from_millis(500);
/// A claim is forgotten if it is not repeated within this time.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(1);

/// Checks that a message can be true. `won_term` and `won_epoch` are those of the newest known leader.
///
/// # Errors
/// The name of the implausible field.
pub fn check(
    raft: &RaftNode,
    is_leader: bool,
    (won_term, won_epoch): (Term, PermitEpoch),
    envelope: &Envelope,
) -> Result<(), &'static str> {
    let message = &envelope.message;
    let require = |holds: bool, field| if holds { Ok(()) } else { Err(field) };
    let near = |value: u64, own: u64| value <= own.saturating_add(MAX_JUMP);
    let (own_term, last_index) = (raft.term().get(), raft.log().last_index());
    require(envelope.from_incarnation <= INCARNATION_MAX, "incarnation")?;
    require(near(envelope.from.get(), raft.me().get()), "replica ID")?;
    require(near(message.term, own_term), "term")?;
    require(near(message.request_snapshot, last_index), "snapshot request")?;
    let permit = envelope.permit.as_deref();
    let epochs = [envelope.won_epoch, envelope.stood_down].into_iter().chain(permit.map(|permit| permit.epoch));
    require(near(epochs.max().unwrap_or_default().get(), won_epoch.get()), "permit epoch")?;
    for ended in envelope.ended.iter().chain(permit.into_iter().flat_map(|permit| &permit.evidence)) {
        match ended {
            LeadershipEnd::Released { term, .. } => {
                require(term.get() <= message.term.max(own_term) + MAX_RELEASE_LEAD, "released term")?;
            }
            LeadershipEnd::Dead { incarnation, .. } => require(*incarnation <= INCARNATION_MAX, "dead incarnation")?,
        }
    }
    let same_leader = message.term == won_term.get() && won_epoch != PermitEpoch::ZERO;
    match message.get_msg_type() {
        MessageType::MsgHeartbeat | MessageType::MsgAppend if same_leader && envelope.won_epoch > won_epoch => {
            Err("second epoch of one term")
        }
        MessageType::MsgHeartbeat => require(near(message.commit, last_index), "commit index"),
        MessageType::MsgAppend => {
            require(near(message.commit, message.index), "commit index")?;
            let (mut index, mut term) = (message.index, message.log_term);
            for entry in &message.entries {
                require(index.checked_add(1) == Some(entry.index) && entry.term >= term, "order of entries")?;
                (index, term) = (entry.index, entry.term);
            }
            require(term <= message.term, "term of an entry")
        }
        MessageType::MsgAppendResponse if is_leader && message.term == own_term && !message.reject => {
            require(message.index <= last_index, "acknowledged index")
        }
        _ => Ok(()),
    }
}

/// A peer's claim that is believed only if it is repeated.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    first: BootTime,
    last: BootTime,
}

impl Claim {
    pub fn repeated(earlier: Option<Self>, now: BootTime) -> Self {
        let earlier = earlier.filter(|claim| now.since(claim.last) < FORGOTTEN_AFTER);
        Self { first: earlier.map_or(now, |claim| claim.first), last: now }
    }

    pub fn is_confirmed(self) -> bool {
        self.last.since(self.first) >= CONFIRMED_AFTER
    }

    /// True if the claim is old enough that an opposing message at `now` cancels it.
    pub fn is_refuted_at(self, now: BootTime) -> bool {
        now.since(self.last) >= CONFIRMED_AFTER
    }
}
