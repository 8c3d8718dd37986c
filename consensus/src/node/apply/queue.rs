//! Committed entries on their way into the machine.
//!
//! ```text
//!   committed ─► first in the queue ─► old keys to look up? ─ no ─► applied, in the turn of the commit
//!                      ▲                       └ yes ─► FindKeys … KeysFound ─┐
//!                      └──────────────────────────────────────────────────────┘
//! ```
//! The machine may not read a disk, and all it decides depends on the order of the log: so the entries behind one that waits
//! wait too. Other partitions go on. Whatever needs the machine's state goes by its applied index and therefore waits as well:
//! answers, reads, checkpoints, the right to serve (F1: the own no-op), a handoff (H1: nothing in flight).

use std::collections::{BTreeSet, VecDeque};

use quorate_proto::entry::EntryView;
use quorate_proto::ids::{LogIndex, Term, Ticket};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Entry, EntryType};

use crate::node::effect::{AppliedEntry, KeyQuestion, NodeEffect};
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::node::publish::pipeline::Pending;
use crate::partition::{BatchOutcome, KeyFate, KeyPlace, KeysFound, OldKeys};
use crate::policy::{Policy, Rule};

/// Handed out by the log, not yet applied.
#[derive(Debug, Default)]
pub(crate) struct Applying {
    entries: VecDeque<Entry>,
    bytes: u64,
    /// What the first of them waits for.
    asked: Option<KeyQuestion>,
    /// Answers about its keys.
    found: KeysFound,
    /// Where the index was asked for them.
    tried: BTreeSet<KeyPlace>,
}

impl Applying {
    /// Bytes that wait: whoever sends more is held up by them.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn next(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.data.len() as u64;
        Some(entry)
    }

    fn put_back(&mut self, entry: Entry) {
        self.bytes += entry.data.len() as u64;
        self.entries.push_front(entry);
    }
}

/// What one entry did: for storage, and for those who wait.
struct EntryDone {
    index: LogIndex,
    appended: Option<AppliedEntry>,
    answers: Vec<(Pending, BatchOutcome)>,
    resolved: Vec<(Ticket, KeyFate)>,
}

/// Why an entry is not applied now.
enum Halt {
    /// The key index must say what lies there.
    Asks(Vec<KeyPlace>),
    /// It never can be (M3).
    Fails(String),
}

impl<P: Policy> PartitionReplica<P> {
    /// Applies committed entries in order, now or once the key index has answered.
    pub(crate) fn apply(&mut self, entries: Vec<Entry>, turn: &mut Turn<'_>) {
        self.applying.bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.applying.entries.extend(entries);
        self.apply_next(turn);
    }

    /// A snapshot takes the place of the machine: nothing before it is applied any more.
    pub(crate) fn apply_nothing(&mut self) {
        self.applying = Applying::default();
    }

    /// The key index answered. `None`: whoever asked is gone.
    pub(crate) fn keys_found(&mut self, question: KeyQuestion, found: KeysFound, turn: &mut Turn<'_>) {
        if self.applying.asked == Some(question) {
            self.applying.asked = None;
            self.applying.found.extend(found);
            self.apply_next(turn);
        } else {
            self.read_key_found(question, found, turn);
        }
    }

    fn apply_next(&mut self, turn: &mut Turn<'_>) {
        if self.failed.is_some() || self.applying.asked.is_some() {
            return;
        }
        let mut appended = Vec::new();
        let mut answers: Vec<(Ticket, LogIndex, BatchOutcome)> = Vec::new();
        let mut resolved = Vec::new();
        let mut last = None;
        while let Some(entry) = self.applying.next() {
            match self.apply_entry(&entry, turn.now) {
                Ok(done) => {
                    turn.counters.applied += 1;
                    last = Some(done.index);
                    appended.extend(done.appended);
                    answers.extend(done.answers.into_iter().map(|(p, outcome)| (p.ticket, done.index, outcome)));
                    resolved.extend(done.resolved);
                }
                Err(Halt::Asks(places)) if places.iter().any(|place| self.applying.tried.contains(place)) => {
                    self.failed = Some("the key index does not have a block that this replica goes by".to_owned());
                    break;
                }
                Err(Halt::Asks(places)) => {
                    self.applying.put_back(entry);
                    self.applying.tried.extend(places.iter().copied());
                    self.applying.asked = Some(self.ask_index(places, turn));
                    break;
                }
                Err(Halt::Fails(reason)) => {
                    // Skipping the entry would diverge from the other replicas (M3).
                    self.failed = Some(reason);
                    break;
                }
            }
        }
        if !appended.is_empty() {
            turn.out.push(NodeEffect::Append { group: self.group(), entries: appended });
        }
        if self.machine.low_watermark() != self.view.low_watermark {
            self.trimmed();
        }
        self.show(turn);
        self.answer_applied(answers, turn);
        for (ticket, fate) in resolved {
            self.tell_fate(ticket, fate, turn);
        }
        if let Some(last) = last {
            self.replica.applied(turn.now, last, &mut self.effects);
        }
        self.answer_reads(turn);
    }

    fn apply_entry(&mut self, entry: &Entry, now: BootTime) -> Result<EntryDone, Halt> {
        let (index, term) = (LogIndex(entry.index), Term(entry.term));
        if entry.get_entry_type() != EntryType::EntryNormal || entry.data.is_empty() {
            self.machine.apply_empty(index, term).map_err(|error| Halt::Fails(error.to_string()))?;
            self.checkpoints.applied(index, entry.data.len());
            if entry.data.is_empty() {
                self.marks.noop_applied(term, now);
            }
            return Ok(EntryDone { index, appended: None, answers: Vec::new(), resolved: Vec::new() });
        }
        let view = EntryView::parse(entry.data.clone()).map_err(|error| Halt::Fails(format!("{index}: {error}")))?;
        let old = if P::keeps(Rule::OldKeysAsked) {
            self.machine.recall(&view, &self.applying.found).map_err(Halt::Asks)?
        } else {
            OldKeys::default()
        };
        let applied = self.machine.apply_as::<P>(index, term, &view, &old);
        let applied = applied.map_err(|error| Halt::Fails(error.to_string()))?;
        self.applying.found.clear();
        self.applying.tried.clear();
        self.clock.applied(self.machine.log_time(), self.machine.ageing_stopped(), now);
        self.checkpoints.applied(index, entry.data.len());
        let waiting = self.pipeline.applied(term, index, now);
        // Without a leader these are what a start replays.
        if !applied.entry.batches.is_empty() && self.replica.leader().is_some() {
            self.marks.record_applied(index, now);
        }
        let nothing = applied.entry.batches.is_empty() && applied.entry.keys.is_empty();
        Ok(EntryDone {
            index,
            appended: (!nothing).then_some(applied.entry),
            answers: waiting.into_iter().zip(applied.outcomes).collect(),
            resolved: self.resolves.applied(term, index).into_iter().zip(applied.fates).collect(),
        })
    }
}
