//! The reads that wait for the read index, for the state machine or for the key index.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::entry::KeyToResolve;
use quorate_proto::ids::{LogIndex, ProducerId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;

use crate::node::effect::{KeyLookupId, NodeEffect};
use crate::node::offsets::query::OffsetsQuery;
use crate::partition::KeyIndexResults;

/// What a read asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    /// The offset after the last record.
    EndOffset,
    /// The outcome of an idempotency key (I8).
    Key(KeyToResolve),
    /// The state of a producer (I4), for the given principal (A3).
    Producer(ProducerId, Bytes),
    /// The state or the history of consumer groups (G2).
    Offsets(OffsetsQuery),
}

impl Query {
    /// The effect that refuses this kind of read.
    pub(crate) fn refused(&self, ticket: Ticket, refusal: Refusal) -> NodeEffect {
        match self {
            Self::EndOffset => NodeEffect::EndOffsetAnswer { ticket, result: Err(refusal) },
            Self::Key(..) => NodeEffect::KeyAnswer { ticket, result: Err(refusal) },
            Self::Producer(..) => NodeEffect::ProducerAnswer { ticket, result: Err(refusal) },
            Self::Offsets(..) => NodeEffect::OffsetsAnswer { ticket, result: Err(refusal) },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Read {
    pub(super) ticket: Ticket,
    /// The term at arrival. The read must be answered in the same term (F2).
    pub(super) term: Term,
    pub(super) query: Query,
    /// The log time at arrival.
    pub(super) as_of: LogTime,
}

#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// Reads that wait for their confirmation or for the state machine.
    reads: BTreeMap<Ticket, Read>,
    /// Those of `reads` that are confirmed, each with the index that must be applied first.
    confirmed: Vec<(Ticket, LogIndex)>,
    /// Reads that wait for the key index, each with the results of its earlier lookups.
    lookups: BTreeMap<KeyLookupId, (Read, KeyIndexResults)>,
}

impl PendingReads {
    pub(super) fn len(&self) -> usize {
        self.reads.len() + self.lookups.len()
    }

    pub(super) fn insert(&mut self, read: Read) {
        self.reads.insert(read.ticket, read);
    }

    pub(super) fn confirm(&mut self, ticket: Ticket, index: LogIndex) {
        if self.reads.contains_key(&ticket) {
            self.confirmed.push((ticket, index));
        }
    }

    /// Removes the confirmed reads whose index is applied.
    pub(super) fn take_ready(&mut self, applied: LogIndex) -> Vec<Read> {
        let mut ready = Vec::new();
        self.confirmed.retain(|(ticket, index)| {
            if *index <= applied {
                ready.extend(self.reads.remove(ticket));
            }
            *index > applied
        });
        ready
    }

    pub(super) fn await_lookup(&mut self, lookup: KeyLookupId, read: Read, found: KeyIndexResults) {
        self.lookups.insert(lookup, (read, found));
    }

    pub(super) fn take_lookup(&mut self, lookup: KeyLookupId) -> Option<(Read, KeyIndexResults)> {
        self.lookups.remove(&lookup)
    }

    /// `None` if the read was already answered.
    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Read> {
        self.confirmed.retain(|(confirmed, _)| *confirmed != ticket);
        self.reads.remove(&ticket)
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Read> {
        let Self { reads, lookups, .. } = std::mem::take(self);
        reads.into_values().chain(lookups.into_values().map(|(read, _)| read))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Read = Read { ticket: Ticket(1), term: Term(3), query: Query::EndOffset, as_of: LogTime(9) };

    #[test]
    fn a_read_waits_for_its_index() {
        let mut reads = PendingReads::default();
        reads.insert(READ);
        reads.confirm(Ticket(1), LogIndex(9));
        assert!(reads.take_ready(LogIndex(8)).is_empty());
        assert_eq!(reads.take_ready(LogIndex(9)), [READ]);
        assert_eq!(reads.len(), 0);
    }

    #[test]
    fn a_lost_read_is_answered_once() {
        let mut reads = PendingReads::default();
        reads.insert(READ);
        reads.confirm(Ticket(1), LogIndex(9));
        assert_eq!(reads.remove(Ticket(1)), Some(READ));
        assert_eq!(reads.remove(Ticket(1)), None);
        assert!(reads.take_ready(LogIndex(9)).is_empty());
    }
}
