//! Keys to resolve, between arrival and answer, on the leader (I8).
//!
//! ```text
//!   resolve ─► decided here already? answered at once
//!      └─────► waiting ──(end of turn, none in flight)──► one entry ──(applied)──► answered
//! ```
//! One entry is in flight at a time; what comes meanwhile gathers for the next.

use bytes::Bytes;
use quorate_proto::entry::{EntryBuilder, EntryTime, KeyToResolve};
use quorate_proto::ids::{LogIndex, NodeId, Term, Ticket};
use quorate_proto::limits::TIME_LEAP;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};

use crate::node::core::NodeCore;
use crate::node::effect::{KeyReport, NodeEffect};
use crate::node::event::Resolve;
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::node::refuse;
use crate::partition::{KeyFate, KeysFound};
use crate::policy::Policy;

/// Keys of one entry.
const ENTRY_KEYS: usize = 1_024;
/// Keys that may wait: four entries.
const WAITING_MAX: usize = 4 * ENTRY_KEYS;

/// An entry whose fate is open.
#[derive(Debug)]
struct Proposed {
    term: Term,
    index: LogIndex,
    tickets: Vec<Ticket>,
}

/// What is admitted and undecided.
#[derive(Debug, Default)]
pub(crate) struct Resolves {
    waiting: Vec<Resolve>,
    proposed: Option<Proposed>,
}

impl Resolves {
    /// Nothing is in the log whose fate is open.
    pub(crate) fn nothing_proposed(&self) -> bool {
        self.proposed.is_none()
    }

    /// Nothing is undecided.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.proposed.is_none()
    }

    /// The next entry, if there is something for one and none is in flight.
    fn gather(&self, time: EntryTime) -> Option<Bytes> {
        if self.waiting.is_empty() || self.proposed.is_some() {
            return None;
        }
        let keys: Vec<_> = self.waiting.iter().take(ENTRY_KEYS).map(|one| (one.meta.clone(), one.asked)).collect();
        Some(EntryBuilder::resolve(&keys, time))
    }

    /// What [`Self::gather`] gave stands in the log now.
    fn proposed(&mut self, term: Term, index: LogIndex) {
        let count = self.waiting.len().min(ENTRY_KEYS);
        let tickets = self.waiting.drain(..count).map(|one| one.ticket).collect();
        self.proposed = Some(Proposed { term, index, tickets });
    }

    /// The entry at (`term`, `index`) was applied: whom to answer, in the order of its keys. Empty if it was not
    /// proposed here in this term.
    pub(crate) fn applied(&mut self, term: Term, index: LogIndex) -> Vec<Ticket> {
        let own = |proposed: &mut Proposed| (proposed.term, proposed.index) == (term, index);
        self.proposed.take_if(own).map_or_else(Vec::new, |proposed| proposed.tickets)
    }

    fn take_waiting(&mut self) -> Vec<Ticket> {
        self.waiting.drain(..).map(|one| one.ticket).collect()
    }
}

impl<P: Policy> NodeCore<P> {
    pub(crate) fn resolve(&mut self, request: Resolve, now: BootTime, out: &mut Vec<NodeEffect>) {
        let (group, ticket) = (request.group, request.ticket);
        if !self.visit(group, now, out, |partition, turn| partition.resolve(request, turn)) {
            let result = Err(self.not_here(group, self.config.hello.node));
            out.push(NodeEffect::KeyAnswer { ticket, result });
        }
    }
}

impl<P: Policy> PartitionReplica<P> {
    /// Decide the fate of a key. Answered now, or once its entry is applied: exactly once.
    fn resolve(&mut self, mut request: Resolve, turn: &mut Turn<'_>) {
        request.asked = believed(request.asked, self.stamp(turn).log_time);
        match self.admit_resolve(&request, turn) {
            Ok(KeyFate::Unseen) => {
                request.meta.received = self.stamp(turn).log_time;
                self.resolves.waiting.push(request);
            }
            Ok(known) => self.tell_fate(request.ticket, known, turn),
            Err(refusal) => refuse_all([request.ticket], &refusal, turn),
        }
    }

    /// What the leader has applied and still holds in memory is not decided again: a call that is repeated soon costs no entry.
    fn admit_resolve(&self, request: &Resolve, turn: &Turn<'_>) -> Result<KeyFate, Refusal> {
        self.may_serve(turn)?;
        if request.deadline <= turn.now {
            return Err(refuse::late(&self.assignment));
        }
        // What only the key index can tell is told when the entry is applied.
        let known = self.machine.fate(&request.asked, &KeysFound::new()).unwrap_or(KeyFate::Unseen);
        if known != KeyFate::Unseen {
            return Ok(known);
        }
        self.room_on_disks(turn)?;
        if self.resolves.waiting.len() >= WAITING_MAX {
            return Err(refuse::busy_count(&self.assignment, "keys to resolve", WAITING_MAX, refuse::SOON));
        }
        Ok(known)
    }

    /// Proposes what waits. While fenced or handing over nothing new goes into the log.
    pub(crate) fn propose_resolves(&mut self, turn: &Turn<'_>) {
        if self.handoff.holds() || self.leading.is_none() || !self.replica.serving(turn.now) {
            return;
        }
        let time = self.stamp(turn);
        let Some(data) = self.resolves.gather(time) else { return };
        // Too much is uncommitted, or leadership just ended: the next turn sees.
        if let Ok((term, index)) = self.replica.propose(turn.now, data, &mut self.effects) {
            self.resolves.proposed(term, index);
        }
    }

    /// What is decided may be told by a fenced leader too (F2): it stands in the log.
    pub(crate) fn tell_fate(&self, ticket: Ticket, fate: KeyFate, turn: &mut Turn<'_>) {
        let report = KeyReport {
            fate,
            term: self.replica.term(),
            as_of: self.machine.log_time(),
            remembers_since: self.machine.remembers_since(),
        };
        turn.out.push(NodeEffect::KeyAnswer { ticket, result: Ok(report) });
    }

    /// Leadership ended: whoever waits asks the next leader, whose answer is final whatever became of this call.
    pub(crate) fn end_resolves(&mut self, leader: Option<NodeId>, term: Term, turn: &mut Turn<'_>) {
        if let Some(proposed) = self.resolves.proposed.take() {
            refuse_all(proposed.tickets, &refuse::undecided(&self.assignment, leader, term), turn);
        }
        let waiting = self.resolves.take_waiting();
        refuse_all(waiting, &self.refusal_of_a_former_leader(leader, turn), turn);
    }

    /// The node is closing.
    pub(crate) fn refuse_waiting_resolves(&mut self, turn: &mut Turn<'_>) {
        let waiting = self.resolves.take_waiting();
        refuse_all(waiting, &refuse::closing(&self.assignment, turn.config.hello.node), turn);
    }
}

/// No key was made in the future: who says so has a wrong clock or time zone, and has not said how old it is. Else a key that was committed
/// and forgotten would be declared void.
pub(crate) fn believed(asked: KeyToResolve, now: LogTime) -> KeyToResolve {
    let future = asked.created_at > now.after(TIME_LEAP);
    KeyToResolve { created_at: if future { LogTime::ZERO } else { asked.created_at }, ..asked }
}

fn refuse_all(tickets: impl IntoIterator<Item = Ticket>, refusal: &Refusal, turn: &mut Turn<'_>) {
    let answer = |ticket| NodeEffect::KeyAnswer { ticket, result: Err(refusal.clone()) };
    turn.out.extend(tickets.into_iter().map(answer));
}
