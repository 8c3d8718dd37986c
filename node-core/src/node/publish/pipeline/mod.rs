//! The publishes that a leader has admitted and not yet answered.
//!
//! ```text
//!   admitted ─► queued ──(end of the iteration, ≤ 2 entries unflushed)──► proposed ──(applied)──► answered
//!                  │                                                         │
//!                  └── leadership ends: not applied                          └── leadership ends: outcome unknown (W4)
//! ```
//! There is no linger timer. Whatever is queued at the end of an event-loop iteration is proposed as soon as a slot is
//! free, so entries grow while a flush is in progress. All costs are per batch, never per record.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::batch::BatchHeader;
use quorate_proto::entry::{BatchMeta, EntryBuilder, EntryTime};
use quorate_proto::ids::{LogIndex, Term, Ticket};
use quorate_proto::time::BootTime;

use crate::node::config::NodeLimits;
use crate::node::limits::drain_rate::DrainRate;
use crate::node::publish::proposals::Proposals;
use crate::partition::InFlight;

/// Bytes charged per request on top of its batch, for its place in the queues and in the entry's metadata.
const REQUEST_OVERHEAD: u64 = 256;

/// One admitted publish.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) ticket: Ticket,
    pub(super) header: BatchHeader,
    pub(super) meta: BatchMeta,
    pub(super) batch: Bytes,
}

impl Request {
    fn cost(&self) -> u64 {
        self.batch.len() as u64 + REQUEST_OVERHEAD
    }
}

/// A publish that waits for its answer, without its records.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    pub(super) ticket: Ticket,
    header: BatchHeader,
}

impl From<Request> for Pending {
    fn from(request: Request) -> Self {
        Self { ticket: request.ticket, header: request.header }
    }
}

#[derive(Debug)]
struct ProposedEntry {
    batches: Vec<Pending>,
    cost: u64,
    at: BootTime,
}

/// An entry that is ready to be proposed.
#[derive(Debug)]
pub(super) struct NextEntry {
    pub(super) data: Bytes,
    batches: usize,
}

/// The queued and the proposed publishes of one partition.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    queued: VecDeque<Request>,
    proposed: Proposals<ProposedEntry>,
    /// The index and cost of each proposed entry that is not flushed locally.
    unflushed: VecDeque<(LogIndex, u64)>,
    in_flight: InFlight,
    bytes: u64,
    uncommitted_bytes: u64,
    requests: usize,
    completed_bytes: u64,
    drain_rate: DrainRate,
}

impl Pipeline {
    /// Bytes queued or proposed.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Requests queued or proposed.
    pub(super) fn requests(&self) -> usize {
        self.requests
    }

    /// Bytes proposed and not flushed locally.
    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.unflushed.iter().map(|(_, cost)| cost).sum()
    }

    /// Bytes applied since the replica was opened.
    pub(super) fn completed_bytes(&self) -> u64 {
        self.completed_bytes
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests == 0
    }

    /// When the oldest entry that is not applied yet was proposed.
    pub(super) fn oldest_proposed(&self) -> Option<BootTime> {
        self.proposed.oldest().map(|entry| entry.at)
    }

    /// The batches in flight, by producer (I6).
    pub(super) fn in_flight(&self) -> &InFlight {
        &self.in_flight
    }

    pub(super) fn push(&mut self, request: Request) {
        self.in_flight.add(&request.header, &request.meta.principal);
        self.bytes += request.cost();
        self.requests += 1;
        self.queued.push_back(request);
    }

    /// Builds the next entry from the queue, if a slot is free. This is the only place that copies the batches. They
    /// stay queued until [`Self::on_proposed`].
    pub(super) fn next_entry(&self, time: EntryTime, limits: &NodeLimits) -> Option<NextEntry> {
        if self.queued.is_empty()
            || self.unflushed.len() >= limits.unflushed_entries
            || self.uncommitted_bytes >= limits.uncommitted_bytes
        {
            return None;
        }
        let mut builder = EntryBuilder::new();
        for request in &self.queued {
            let fits = builder.size() + request.batch.len() <= limits.entry_bytes
                && builder.has_capacity_for(&request.meta, &request.batch);
            if !builder.is_empty() && !fits {
                break;
            }
            builder.push(request.meta.clone(), request.batch.clone());
        }
        let batches = builder.count();
        Some(NextEntry { data: builder.finish(time), batches })
    }

    /// `entry` was appended to the log.
    pub(super) fn on_proposed(&mut self, entry: &NextEntry, (term, index): (Term, LogIndex), at: BootTime) {
        let cost = self.queued.range(..entry.batches).map(Request::cost).sum();
        let batches = self.queued.drain(..entry.batches).map(Pending::from).collect();
        self.uncommitted_bytes += cost;
        self.unflushed.push_back((index, cost));
        self.proposed.push((term, index), ProposedEntry { batches, cost, at });
    }

    /// The log is flushed locally up to `index`, which frees slots.
    pub(super) fn on_flushed(&mut self, index: LogIndex) {
        while self.unflushed.front().is_some_and(|(first, _)| *first <= index) {
            self.unflushed.pop_front();
        }
    }

    /// An entry was applied. Returns its publishes in order, or none if it was not proposed here in this term.
    pub(super) fn on_applied(&mut self, term: Term, index: LogIndex, now: BootTime) -> Vec<Pending> {
        let Some(entry) = self.proposed.take_applied((term, index)) else {
            return Vec::new();
        };
        for pending in &entry.batches {
            self.in_flight.remove(&pending.header);
        }
        self.bytes -= entry.cost;
        self.uncommitted_bytes -= entry.cost;
        self.requests -= entry.batches.len();
        self.completed_bytes += entry.cost;
        self.drain_rate.record(entry.cost, now);
        entry.batches
    }

    /// Empties the pipeline. Returns the proposed publishes, whose outcome is unknown (W4), and the queued ones.
    pub(super) fn on_step_down(&mut self) -> (Vec<Pending>, Vec<Pending>) {
        let proposed = self.proposed.abandon().flat_map(|entry| entry.batches).collect();
        let queued = self.queued.drain(..).map(Pending::from).collect();
        self.unflushed.clear();
        self.in_flight.clear();
        (self.bytes, self.uncommitted_bytes, self.requests) = (0, 0, 0);
        (proposed, queued)
    }

    /// Removes the publishes that are not proposed yet.
    pub(super) fn take_queued(&mut self) -> Vec<Request> {
        let queued: Vec<Request> = self.queued.drain(..).collect();
        self.requests -= queued.len();
        for request in &queued {
            self.bytes -= request.cost();
            self.in_flight.remove(&request.header);
        }
        queued
    }

    /// The retry delay for a refused publish: the time to drain the pipeline at the measured rate.
    pub(super) fn busy_delay(&self) -> Duration {
        self.time_for(self.bytes)
    }

    /// The time that this partition takes to complete `bytes`.
    pub(super) fn time_for(&self, bytes: u64) -> Duration {
        self.drain_rate.time_for(bytes)
    }
}

#[cfg(test)]
mod tests;
