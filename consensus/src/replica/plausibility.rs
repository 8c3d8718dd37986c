//! Protects a replica from messages that no correct peer would send (protocol M3).
//!
//! Raft trusts its peers: one message with a wild term, index or incarnation changes state that only ever grows. Two
//! rules limit that. A message that cannot be true is refused. A claim that can be true, but would set this replica
//! aside or lock a peer out, holds only while it is repeated.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::control::Ended;
use quorate_proto::ids::{LogIndex, PermitEpoch, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;

use crate::envelope::{Envelope, INCARNATION_MAX};

/// No term, epoch, ID or commit index is this far ahead of the receiver's. A rebuild of the directory adds 2^20.
const MAX_JUMP: u64 = 1 << 28;
/// A release is at most this many terms ahead of both the message and its receiver.
const MAX_RELEASE_LEAD: u64 = 16;
/// A claim is believed once it has been repeated for this long: three more Raft heartbeats.
const CONFIRMED_AFTER: Duration = Duration::from_millis(500);
/// A claim is forgotten if it is not repeated within this time.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(1);

/// What the receiver knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) me: ReplicaId,
    pub(super) term: Term,
    pub(super) leads: bool,
    pub(super) last_index: LogIndex,
    /// The newest leader that was heard: its term and the epoch that it won with.
    pub(super) leader_won: (Term, PermitEpoch),
}

/// Checks that a message can be true.
///
/// # Errors
/// Names the field that cannot be.
pub(super) fn check(envelope: &Envelope, known: Known) -> Result<(), &'static str> {
    let message = &envelope.message;
    let require = |holds: bool, field| if holds { Ok(()) } else { Err(field) };
    let near = |value: u64, own: u64| value <= own.saturating_add(MAX_JUMP);
    let (won_term, won_epoch) = known.leader_won;
    require(envelope.from_incarnation <= INCARNATION_MAX, "incarnation")?;
    require(near(envelope.from.get(), known.me.get()), "replica ID")?;
    require(near(message.term, known.term.get()), "term")?;
    require(near(message.request_snapshot, known.last_index.get()), "snapshot request")?;
    let permit = envelope.permit.as_deref();
    let epochs = [envelope.won_epoch, envelope.stood_down].into_iter().chain(permit.map(|permit| permit.epoch));
    require(near(epochs.max().unwrap_or_default().get(), won_epoch.get()), "permit epoch")?;
    for fact in envelope.ended.iter().chain(permit.into_iter().flat_map(|permit| &permit.basis)) {
        match fact {
            Ended::Released { term, .. } => {
                require(term.get() <= message.term.max(known.term.get()) + MAX_RELEASE_LEAD, "released term")?;
            }
            Ended::Dead { incarnation, .. } => require(*incarnation <= INCARNATION_MAX, "dead incarnation")?,
        }
    }
    let same_leader = message.term == won_term.get() && won_epoch != PermitEpoch::ZERO;
    match message.get_msg_type() {
        MessageType::MsgHeartbeat | MessageType::MsgAppend if same_leader && envelope.won_epoch > won_epoch => {
            Err("second epoch of one term")
        }
        MessageType::MsgHeartbeat => require(near(message.commit, known.last_index.get()), "commit index"),
        MessageType::MsgAppend => {
            require(near(message.commit, message.index), "commit index")?;
            let (mut index, mut term) = (message.index, message.log_term);
            for entry in &message.entries {
                require(index.checked_add(1) == Some(entry.index) && entry.term >= term, "order of entries")?;
                (index, term) = (entry.index, entry.term);
            }
            require(term <= message.term, "term of an entry")
        }
        MessageType::MsgAppendResponse if known.leads && message.term == known.term.get() && !message.reject => {
            require(message.index <= known.last_index.get(), "acknowledged index")
        }
        _ => Ok(()),
    }
}

/// Claims that wait for their confirmation.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// A leader's messages imply that this replica's log is wrong, for this reason.
    bad_log: Option<(Claim, String)>,
    /// Peers that keep sending with an incarnation below the newest that was seen of them.
    older_incarnation: BTreeMap<ReplicaId, Claim>,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    first: BootTime,
    last: BootTime,
}

impl Claim {
    fn repeated(earlier: Option<Self>, now: BootTime) -> Self {
        let earlier = earlier.filter(|claim| now.since(claim.last) < FORGOTTEN_AFTER);
        Self { first: earlier.map_or(now, |claim| claim.first), last: now }
    }

    fn is_confirmed(self) -> bool {
        self.last.since(self.first) >= CONFIRMED_AFTER
    }
}

impl Claims {
    /// A leader's message contradicts this replica's log. Returns the reason once that is confirmed.
    pub(super) fn on_contradiction(&mut self, reason: String, now: BootTime) -> Option<String> {
        let claim = Claim::repeated(self.bad_log.as_ref().map(|(claim, _)| *claim), now);
        self.bad_log = Some((claim, reason));
        self.bad_log.take_if(|_| claim.is_confirmed()).map(|(_, reason)| reason)
    }

    /// A leader's message agrees with this replica's log.
    pub(super) fn on_agreement(&mut self, now: BootTime) {
        self.bad_log.take_if(|(claim, _)| now.since(claim.last) >= CONFIRMED_AFTER);
    }

    /// The contradiction that is neither confirmed nor forgotten. The replica must not vote or campaign meanwhile.
    pub(super) fn open_contradiction(&self) -> Option<&str> {
        self.bad_log.as_ref().map(|(_, reason)| reason.as_str())
    }

    /// A message came from `peer`; `is_older` if its incarnation is below the newest seen. Returns true once only the
    /// older one has been sending for a while, which shows that the newer one is not running.
    pub(super) fn on_incarnation(&mut self, peer: ReplicaId, is_older: bool, now: BootTime) -> bool {
        let claim = Claim::repeated(self.older_incarnation.remove(&peer), now);
        if is_older && !claim.is_confirmed() {
            self.older_incarnation.insert(peer, claim);
        }
        is_older && claim.is_confirmed()
    }
}
