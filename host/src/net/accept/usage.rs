//! Counts the open connections by purpose.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{getrlimit, Resource};

/// The limit counts as reached for this long after a connection was closed because of it.
const LIMIT_REPORTED_FOR: Duration = Duration::from_secs(10);

/// What a listener serves. This decides its share of the file descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// gRPC for applications and tools: half of the descriptors.
    Clients,
    /// The Kafka protocol: a quarter.
    Kafka,
    /// gRPC for other nodes: a sixteenth.
    Peers,
    /// HTTP/1.1 for Prometheus: a sixty-fourth.
    Metrics,
    /// HTTP/1.1 for browsers: a sixteenth.
    Console,
}

impl Purpose {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Clients => "client",
            Self::Kafka => "kafka",
            Self::Peers => "peer",
            Self::Metrics => "metrics",
            Self::Console => "console",
        }
    }

    /// Read for each connection, because the limit of a running process can be changed.
    pub(super) fn limit(self) -> u64 {
        let share = match self {
            Self::Clients => 2,
            Self::Kafka => 4,
            Self::Peers | Self::Console => 16,
            Self::Metrics => 64,
        };
        (getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / share).max(2)
    }
}

/// How many connections a listener has, and whether it has reached its limit.
#[derive(Clone, Debug, Default)]
pub struct ConnectionUsage(Arc<UsageState>);

#[derive(Debug, Default)]
struct UsageState {
    open: AtomicU64,
    /// The limit, and when it last caused a connection to be closed.
    reached: Mutex<Option<(u64, Instant)>>,
}

impl ConnectionUsage {
    /// Whether `limit` connections are open. If so, the limit counts as reached.
    pub(super) fn check_full(&self, limit: u64) -> bool {
        let is_full = self.0.open.load(Relaxed) >= limit;
        if is_full {
            *self.0.reached.lock() = Some((limit, Instant::now()));
        }
        is_full
    }

    /// The limit, if it has caused a connection to be closed within the last 10 s.
    #[must_use]
    pub fn limit_reached(&self) -> Option<u64> {
        let reached = *self.0.reached.lock();
        reached.filter(|(_, at)| at.elapsed() < LIMIT_REPORTED_FOR).map(|(limit, _)| limit)
    }
}

/// Counts one connection against the limit. Keep it for as long as the socket is open.
#[derive(Debug)]
pub(super) struct ConnectionSlot(ConnectionUsage, Purpose);

impl ConnectionSlot {
    pub(super) fn take(usage: &ConnectionUsage, purpose: Purpose) -> Self {
        usage.0.open.fetch_add(1, Relaxed);
        metrics::gauge!("quorate_connections", "listener" => purpose.name()).increment(1);
        Self(usage.clone(), purpose)
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0 .0.open.fetch_sub(1, Relaxed);
        metrics::gauge!("quorate_connections", "listener" => self.1.name()).decrement(1);
    }
}
