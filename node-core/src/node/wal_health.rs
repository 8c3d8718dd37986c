//! Tracks the health of the node's WAL: stalls (protocol B4), failure (B3), and proof that it can be written (L4).
//!
//! Each node heartbeat is sent only after a token has passed through the WAL's queue. So a stalled WAL stops the
//! heartbeats.

use std::time::Duration;

use quorate_consensus::timing::Timing;
use quorate_proto::control::Shard;
use quorate_proto::time::BootTime;

/// The state of the WAL, as far as its events show it.
#[derive(Debug, Default)]
pub(crate) struct WalHealth {
    shard: Shard,
    /// The number of tokens and heartbeats so far.
    issued: u64,
    /// The token in the queue, and when it was issued. There is at most one.
    token: Option<(u64, BootTime)>,
    next_token: BootTime,
    /// The age of the oldest flush in flight when the last token passed.
    token_age: Duration,
    /// When the oldest unflushed write was issued, as of the last check.
    oldest_write: Option<BootTime>,
    /// When the newest flush ended.
    last_flush: BootTime,
    /// When the canary write in the queue was issued.
    canary: Option<BootTime>,
    stalled: bool,
    poisoned: bool,
    damaged: bool,
}

/// A change that all replicas of the node must act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WalChange {
    Stalled,
    Recovered,
}

impl WalHealth {
    pub(crate) fn new(shard: Shard) -> Self {
        Self { shard, ..Self::default() }
    }

    /// Issues the token for the next heartbeat, if that is due and the last token has returned.
    pub(crate) fn issue_token(&mut self, now: BootTime, timing: &Timing) -> Option<u64> {
        if now < self.next_token || self.poisoned {
            return None;
        }
        self.next_token = now + timing.node_heartbeat;
        if self.token.is_some() {
            return None;
        }
        let seq = self.next_seq();
        self.token = Some((seq, now));
        Some(seq)
    }

    /// When the next token is due.
    pub(crate) fn deadline(&self) -> BootTime {
        if self.poisoned {
            BootTime::MAX
        } else {
            self.next_token
        }
    }

    /// Makes the next heartbeat due now.
    pub(crate) fn heartbeat_soon(&mut self, now: BootTime) {
        self.next_token = self.next_token.min(now);
    }

    /// The sequence number for the next heartbeat. It identifies the shard ([`Shard::of_sequence`]).
    pub(crate) fn next_seq(&mut self) -> u64 {
        self.issued += 1;
        self.issued * u64::from(self.shard.count()) + self.shard.index() as u64
    }

    /// A token has returned. Returns false if it is not the one in the queue.
    pub(crate) fn on_token(&mut self, seq: u64, age: Duration) -> bool {
        if self.token.take_if(|(issued, _)| *issued == seq).is_none() {
            return false;
        }
        self.token_age = age;
        true
    }

    pub(crate) fn on_flushed(&mut self, at: BootTime) {
        self.last_flush = self.last_flush.max(at);
    }

    pub(crate) fn on_canary_flushed(&mut self, at: BootTime) {
        self.canary = None;
        self.on_flushed(at);
    }

    /// An append or a flush has failed.
    pub(crate) fn on_poisoned(&mut self) {
        self.poisoned = true;
    }

    /// The WAL's files are damaged (B6). This counts as a stall that never ends.
    pub(crate) fn on_damaged(&mut self) {
        self.damaged = true;
    }

    pub(crate) fn is_ok(&self) -> bool {
        !self.poisoned && !self.stalled
    }

    /// Whether a flush succeeded recently enough to request a lease (L4).
    pub(crate) fn has_write_proof(&self, now: BootTime, timing: &Timing) -> bool {
        self.is_ok() && self.last_flush != BootTime::ZERO && now.since(self.last_flush) <= timing.write_proof
    }

    /// Returns true if the caller should write a canary to obtain that proof. At most one is in the queue.
    pub(crate) fn issue_canary(&mut self, now: BootTime) -> bool {
        if self.canary.is_some() || !self.is_ok() {
            return false;
        }
        self.canary = Some(now);
        true
    }

    /// The age of the oldest item in the WAL's queue.
    pub(crate) fn queue_age(&self, now: BootTime) -> Duration {
        let token = self.token.map(|(_, at)| at);
        let oldest = [token, self.oldest_write, self.canary].into_iter().flatten().min();
        oldest.map_or(Duration::ZERO, |at| now.since(at)).max(self.token_age)
    }

    /// Detects a stall or a recovery. `oldest_write`: when the oldest unflushed write of any replica was issued.
    pub(crate) fn check(
        &mut self,
        oldest_write: Option<BootTime>,
        now: BootTime,
        timing: &Timing,
    ) -> Option<WalChange> {
        self.oldest_write = oldest_write;
        let stalled = self.damaged || self.queue_age(now) > timing.wal_stall;
        if stalled == self.stalled || self.poisoned {
            return None;
        }
        self.stalled = stalled;
        Some(if stalled { WalChange::Stalled } else { WalChange::Recovered })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_stuck_token_stops_heartbeats_and_counts_as_a_stall() {
        let (mut wal, timing) = (WalHealth::default(), Timing::default());
        let start = BootTime(1_000_000_000);
        let seq = wal.issue_token(start, &timing).expect("the first heartbeat is due at once");
        assert_eq!(wal.issue_token(start + 500 * MS, &timing), None);
        assert_eq!(wal.check(None, start + 900 * MS, &timing), None);
        let late = start + 1_100 * MS;
        assert_eq!(wal.check(None, late, &timing), Some(WalChange::Stalled));
        assert!(!wal.is_ok());
        assert!(!wal.has_write_proof(late, &timing));
        assert!(wal.on_token(seq, Duration::ZERO));
        assert_eq!(wal.check(None, late, &timing), Some(WalChange::Recovered));
        assert!(wal.issue_token(late, &timing).is_some());
    }

    #[test]
    fn an_old_flush_in_flight_is_a_stall_though_tokens_return() {
        let (mut wal, timing) = (WalHealth::default(), Timing::default());
        let start = BootTime(1_000_000_000);
        let seq = wal.issue_token(start, &timing).expect("due");
        assert!(wal.on_token(seq, 1_200 * MS));
        assert_eq!(wal.check(None, start, &timing), Some(WalChange::Stalled));
    }

    #[test]
    fn write_proof_is_a_flush_within_the_last_second() {
        let (mut wal, timing) = (WalHealth::default(), Timing::default());
        let start = BootTime(5_000_000_000);
        assert!(!wal.has_write_proof(start, &timing));
        assert!(wal.issue_canary(start));
        assert!(!wal.issue_canary(start), "one at a time");
        wal.on_canary_flushed(start + MS);
        assert!(wal.has_write_proof(start + 900 * MS, &timing));
        assert!(!wal.has_write_proof(start + 1_100 * MS, &timing));
        wal.on_poisoned();
        assert!(!wal.has_write_proof(start + 2 * MS, &timing));
    }
}
