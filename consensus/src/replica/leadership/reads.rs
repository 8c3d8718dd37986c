//! Linearizable reads by read-index (protocol R1, L3), batched without a timer.
//!
//! At most [`MAX_ROUNDS`] rounds are in flight. Reads that arrive meanwhile share the next round, which starts after
//! they arrived. Each round has a unique context (term, incarnation, counter), because raft-rs matches acknowledgements
//! by those bytes alone.
//!
//! raft-rs silently drops its reads when the role or term changes, so all pending reads fail then. It also drops reads
//! until the leader has committed in its own term, so they are queued here until then.

use std::collections::VecDeque;

use quorate_proto::ids::{Incarnation, LogIndex, Term};

use crate::effect::{ReadId, ReplicaEffect};

/// Maximum number of rounds in flight.
const MAX_ROUNDS: usize = 2;
/// Maximum number of queued reads. Further reads fail immediately.
const MAX_WAITING: usize = 16_384;

#[derive(Debug)]
struct Round {
    context: Vec<u8>,
    reads: Vec<ReadId>,
}

/// Queued reads, and the rounds in flight.
#[derive(Debug, Default)]
pub struct Reads {
    waiting: Vec<ReadId>,
    rounds: VecDeque<Round>,
    counter: u64,
}

impl Reads {
    /// Queues a read. Returns false if the queue is full.
    pub fn queue(&mut self, read: ReadId) -> bool {
        if self.waiting.len() >= MAX_WAITING {
            return false;
        }
        self.waiting.push(read);
        true
    }

    /// Starts a round with all queued reads, if one can start, and returns its context.
    pub fn start(&mut self, term: Term, incarnation: Incarnation) -> Option<Vec<u8>> {
        if self.waiting.is_empty() || self.rounds.len() >= MAX_ROUNDS {
            return None;
        }
        self.counter += 1;
        let mut context = Vec::with_capacity(24);
        for word in [term.0, incarnation.0, self.counter] {
            context.extend_from_slice(&word.to_be_bytes());
        }
        self.rounds.push_back(Round { context: context.clone(), reads: std::mem::take(&mut self.waiting) });
        Some(context)
    }

    /// A majority confirmed the round `context`. Answers it and all earlier rounds.
    pub fn confirmed(&mut self, context: &[u8], index: LogIndex, out: &mut Vec<ReplicaEffect>) {
        let Some(position) = self.rounds.iter().position(|r| r.context == context) else { return };
        for round in self.rounds.drain(..=position) {
            out.extend(round.reads.into_iter().map(|read| ReplicaEffect::ReadReady { read, index }));
        }
    }

    /// Fails all queued reads and all rounds in flight.
    pub fn fail_all(&mut self, out: &mut Vec<ReplicaEffect>) {
        let in_flight = self.rounds.drain(..).flat_map(|round| round.reads);
        out.extend(in_flight.chain(self.waiting.drain(..)).map(|read| ReplicaEffect::ReadFailed { read }));
    }
}
