//! The most recent pings on the link to one peer.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::ids::Incarnation;
use quorate_proto::time::BootTime;

use super::SLOW;

/// A link is judged by this many pings (0.8 s).
const WINDOW: usize = 16;
/// A link is slow if this many of them are late.
const LATE_PINGS: usize = WINDOW / 4;
/// On a clean link no round trip exceeds the fastest one by more than this. A retransmission takes longer.
const JITTER: Duration = Duration::from_millis(25);
/// A round trip passes through each end's event loop more than once, so this multiple of their lag is excused.
const LAG_FACTOR: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Link {
    incarnation: Option<Incarnation>,
    /// When the peer's last probe arrived.
    heard: BootTime,
    /// The event-loop lag that it reported.
    peer_lag: Duration,
    pings: VecDeque<Ping>,
}

#[derive(Debug)]
struct Ping {
    sequence: u64,
    sent: BootTime,
    round_trip: Option<Duration>,
    /// Bytes of log entries that arrived between this ping and the next.
    entry_bytes: u64,
}

impl Link {
    pub(super) fn on_ping(&mut self, sequence: u64, now: BootTime) {
        if self.pings.len() == WINDOW {
            self.pings.pop_front();
        }
        self.pings.push_back(Ping { sequence, sent: now, round_trip: None, entry_bytes: 0 });
    }

    pub(super) fn on_pong(&mut self, sequence: u64, now: BootTime) {
        if let Some(ping) = self.pings.iter_mut().find(|ping| ping.sequence == sequence) {
            ping.round_trip.get_or_insert(now.since(ping.sent));
        }
    }

    pub(super) fn on_heard(&mut self, incarnation: Incarnation, lag: Duration, now: BootTime) {
        if self.incarnation.replace(incarnation).is_some_and(|known| known != incarnation) {
            // These pings waited for a restart, not for the network.
            self.pings.clear();
        }
        (self.heard, self.peer_lag) = (now, lag);
    }

    pub(super) fn on_entries(&mut self, bytes: u64) {
        if let Some(ping) = self.pings.back_mut() {
            ping.entry_bytes += bytes;
        }
    }

    /// Whether many pings were late. An unanswered ping counts only up to the time at which the peer was last heard:
    /// a peer that has stopped is not slow.
    pub(super) fn is_slow(&self, own_lag: Duration) -> bool {
        let limit = SLOW.saturating_add(self.allowance(own_lag));
        let late = |ping: &&Ping| ping.round_trip.unwrap_or(self.heard.since(ping.sent)) > limit;
        self.pings.iter().filter(late).count() >= LATE_PINGS
    }

    /// Whether a full window of pings was answered quickly and evenly.
    pub(super) fn is_clean(&self, own_lag: Duration, now: BootTime) -> bool {
        let Some(fastest) = self.pings.iter().filter_map(|ping| ping.round_trip).min() else { return false };
        let limit = (fastest + JITTER).min(SLOW / 2).saturating_add(self.allowance(own_lag));
        let in_time = |ping: &Ping| ping.round_trip.unwrap_or(now.since(ping.sent)) <= limit;
        self.pings.len() == WINDOW && self.pings.iter().all(in_time)
    }

    /// Bytes of log entries that the peer delivers in `period`, at its average rate over the window.
    pub(super) fn bytes_delivered_in(&self, period: Duration, now: BootTime) -> u64 {
        let bytes: u128 = self.pings.iter().map(|ping| u128::from(ping.entry_bytes)).sum();
        let window = self.pings.front().map_or(period, |first| now.since(first.sent).max(period));
        u64::try_from(bytes * period.as_micros() / window.as_micros()).unwrap_or(u64::MAX)
    }

    fn allowance(&self, own_lag: Duration) -> Duration {
        own_lag.saturating_add(self.peer_lag).saturating_mul(LAG_FACTOR)
    }
}
