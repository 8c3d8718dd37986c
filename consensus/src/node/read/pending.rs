//! Linearizable reads (R1): read-index, then wait until applied, then the serving test (F2).

use std::collections::BTreeMap;

use quorate_proto::entry::KeyToResolve;
use quorate_proto::ids::{LogIndex, ProducerId, Term, Ticket};
use quorate_proto::time::LogTime;

use crate::node::effect::KeyQuestion;
use crate::partition::KeysFound;

/// What a read wants to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// The offset after the last record.
    End,
    /// What became of a key (I8).
    Key(KeyToResolve),
    /// What is known of a producer (I4).
    Producer(ProducerId),
}

/// A read that waits, with the term at its arrival: the answer must come in the same one (F2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Asked {
    pub(crate) ticket: Ticket,
    pub(crate) term: Term,
    pub(crate) question: Question,
    /// The log's time at its arrival.
    pub(crate) as_of: LogTime,
}

/// Reads of one partition that wait.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Asked of the replica.
    asked: BTreeMap<Ticket, Asked>,
    /// Confirmed by the majority; wait until the machine has applied the index.
    waiting: Vec<(Ticket, LogIndex)>,
    /// Applied as well; wait for the key index, by what it said so far.
    looking: BTreeMap<KeyQuestion, (Asked, KeysFound)>,
}

impl Reads {
    pub(crate) fn len(&self) -> usize {
        self.asked.len() + self.looking.len()
    }

    pub(crate) fn ask(&mut self, read: Asked) {
        self.asked.insert(read.ticket, read);
    }

    /// The majority confirmed leadership; the read may be answered once `index` is applied.
    pub(crate) fn confirmed(&mut self, ticket: Ticket, index: LogIndex) {
        if self.asked.contains_key(&ticket) {
            self.waiting.push((ticket, index));
        }
    }

    /// Reads that may be answered now.
    pub(crate) fn ready(&mut self, applied: LogIndex) -> Vec<Asked> {
        let Self { asked, waiting, .. } = self;
        let mut ready = Vec::new();
        waiting.retain(|(ticket, index)| {
            let wait = *index > applied;
            if !wait {
                ready.extend(asked.remove(ticket));
            }
            wait
        });
        ready
    }

    /// The key index is asked before this read can be answered.
    pub(crate) fn look(&mut self, question: KeyQuestion, read: Asked, found: KeysFound) {
        self.looking.insert(question, (read, found));
    }

    /// The read for which the key index was asked this, with what was known before.
    pub(crate) fn found(&mut self, question: KeyQuestion) -> Option<(Asked, KeysFound)> {
        self.looking.remove(&question)
    }

    /// This read can't be answered. `None`: it was answered already.
    pub(crate) fn lost(&mut self, ticket: Ticket) -> Option<Asked> {
        self.waiting.retain(|(waiting, _)| *waiting != ticket);
        self.asked.remove(&ticket)
    }

    /// None of them can be answered any more.
    pub(crate) fn end(&mut self) -> Vec<Asked> {
        self.waiting.clear();
        let looking = std::mem::take(&mut self.looking).into_values().map(|(read, _)| read);
        std::mem::take(&mut self.asked).into_values().chain(looking).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Asked = Asked { ticket: Ticket(1), term: Term(3), question: Question::End, as_of: LogTime(9) };

    #[test]
    fn a_read_waits_for_its_index() {
        let mut reads = Reads::default();
        reads.ask(READ);
        reads.confirmed(Ticket(1), LogIndex(9));
        assert!(reads.ready(LogIndex(8)).is_empty());
        assert_eq!(reads.ready(LogIndex(9)), [READ]);
        assert_eq!(reads.len(), 0);
    }

    #[test]
    fn a_lost_read_is_answered_once() {
        let mut reads = Reads::default();
        reads.ask(READ);
        reads.confirmed(Ticket(1), LogIndex(9));
        assert_eq!(reads.lost(Ticket(1)), Some(READ));
        assert_eq!(reads.lost(Ticket(1)), None);
        assert!(reads.ready(LogIndex(9)).is_empty());
    }
}
