//! Decides how fast catch-up reads may go. Pure: the shell feeds it samples and applies the result.
//!
//! There is one rule. Catch-up reads get the configured rate. While publishing is *behind*, the rate halves every
//! 200 ms, down to 16 MiB/s. Afterwards it doubles every 200 ms, up to the configured rate.
//!
//! Publishing is behind when a WAL flush or a commit takes half of `degraded_after_ms` on average, or when publishes
//! have waited that long without any commit. Reads therefore back off before a leader refuses any publish.

use std::time::Duration;

use quorate_proto::time::BootTime;

/// Time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The back-off stops at this many bytes per second, so that consumers and repairs never starve.
const MIN_RATE: u64 = 16 << 20;

/// Number and total duration of an operation since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LatencySum {
    /// Completed operations.
    pub count: u64,
    /// Their total duration.
    pub total: Duration,
}

impl LatencySum {
    /// Records one operation.
    pub fn add(&mut self, latency: Duration) {
        self.count += 1;
        self.total += latency;
    }

    /// Mean latency of the operations since `earlier`, if there were any.
    fn mean_since(self, earlier: Self) -> Option<Duration> {
        let count = u32::try_from(self.count - earlier.count).unwrap_or(u32::MAX);
        self.total.saturating_sub(earlier.total).checked_div(count)
    }
}

/// The state of the publish path.
#[derive(Clone, Copy, Debug, Default)]
pub struct PublishLoad {
    /// WAL flushes. They also show the load on a node that only follows.
    pub flushes: LatencySum,
    /// Publishes, from arrival to commit.
    pub commits: LatencySum,
    /// Whether any publish is waiting for its outcome.
    pub pending: bool,
}

/// The limits that apply until the next sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// Whether publishing is behind.
    pub publishing_behind: bool,
    /// Bytes per second for all catch-up reads together.
    pub catch_up_rate: u64,
}

impl ReadLimits {
    /// Bytes per second for all outgoing snapshots, and for all uploads. They drop to the minimum before consumers do.
    #[must_use]
    pub fn snapshot_rate(self) -> u64 {
        if self.publishing_behind {
            MIN_RATE
        } else {
            u64::MAX
        }
    }
}

/// Implements the rule in the module documentation.
#[derive(Debug)]
pub struct Throttle {
    max_rate: u64,
    /// Publishing is behind at this latency.
    threshold: Duration,
    limits: ReadLimits,
    sampled_at: BootTime,
    last_load: PublishLoad,
    /// How long publishes have been pending without any commit.
    stalled_for: Duration,
}

impl Throttle {
    /// `max_rate` is in bytes per second. `degraded_after` is the latency at which a leader starts to shed load.
    #[must_use]
    pub fn new(max_rate: u64, degraded_after: Duration, now: BootTime) -> Self {
        Self {
            max_rate,
            threshold: degraded_after / 2,
            limits: ReadLimits { publishing_behind: false, catch_up_rate: max_rate },
            sampled_at: now,
            last_load: PublishLoad::default(),
            stalled_for: Duration::ZERO,
        }
    }

    /// Changes the configured rate, in bytes per second. It applies from the next sample on.
    pub fn set_max_rate(&mut self, max_rate: u64) {
        self.max_rate = max_rate;
    }

    /// Returns new limits if a sample is due.
    pub fn sample(&mut self, now: BootTime, load: PublishLoad) -> Option<ReadLimits> {
        let elapsed = now.since(self.sampled_at);
        if elapsed < SAMPLE_INTERVAL {
            return None;
        }
        self.sampled_at = now;
        let last = std::mem::replace(&mut self.last_load, load);
        let (flush, commit) = (load.flushes.mean_since(last.flushes), load.commits.mean_since(last.commits));
        // A publish that arrived just before this sample has not waited for the whole interval.
        let stalled = last.pending && load.pending && commit.is_none();
        self.stalled_for = if stalled { self.stalled_for + elapsed } else { Duration::ZERO };
        let latency = flush.max(commit).unwrap_or_default().max(self.stalled_for);

        // Hysteresis: the back-off ends only below half of the threshold.
        let ReadLimits { publishing_behind, catch_up_rate } = self.limits;
        let publishing_behind = latency >= if publishing_behind { self.threshold / 2 } else { self.threshold };
        let rate = if publishing_behind { (catch_up_rate / 2).max(MIN_RATE) } else { catch_up_rate.saturating_mul(2) };
        self.limits = ReadLimits { publishing_behind, catch_up_rate: rate.min(self.max_rate) };
        Some(self.limits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A node on which publishing is behind at 250 ms.
    struct Node {
        throttle: Throttle,
        now: BootTime,
        load: PublishLoad,
    }

    impl Node {
        fn new(max_mib: u64) -> Self {
            let now = BootTime(1_000_000_000);
            let throttle = Throttle::new(max_mib * MIB, Duration::from_millis(500), now);
            Self { throttle, now, load: PublishLoad::default() }
        }

        fn sample(&mut self) -> ReadLimits {
            self.now += SAMPLE_INTERVAL;
            self.throttle.sample(self.now, self.load).expect("a sample is due")
        }

        fn commit(&mut self, ms: u64) -> ReadLimits {
            self.load.commits.add(Duration::from_millis(ms));
            self.sample()
        }
    }

    #[test]
    fn the_rate_halves_while_publishing_is_behind_and_then_recovers() {
        let mut node = Node::new(128);
        let rates = [2, 100, 300, 300, 300, 300, 2, 2, 2, 2].map(|ms| node.commit(ms).catch_up_rate / MIB);
        assert_eq!(rates, [128, 128, 64, 32, 16, 16, 32, 64, 128, 128]);
    }

    #[test]
    fn a_configured_rate_below_the_minimum_is_never_exceeded() {
        let mut node = Node::new(4);
        assert_eq!([300, 2].map(|ms| node.commit(ms).catch_up_rate / MIB), [4, 4]);
    }

    #[test]
    fn the_back_off_precedes_load_shedding_and_ends_with_hysteresis() {
        let mut node = Node::new(128);
        let behind = [2, 100, 240, 260, 200, 130, 120, 240].map(|ms| node.commit(ms).publishing_behind);
        assert_eq!(behind, [false, false, false, true, true, true, false, false]);
    }

    #[test]
    fn slow_flushes_throttle_a_follower_and_snapshots_back_off_first() {
        let mut node = Node::new(128);
        assert_eq!(node.sample().snapshot_rate(), u64::MAX);
        node.load.flushes.add(Duration::from_millis(300));
        let limits = node.sample();
        assert_eq!((limits.catch_up_rate, limits.snapshot_rate()), (64 * MIB, MIN_RATE));
    }

    #[test]
    fn publishes_that_wait_without_any_commit_are_behind() {
        let mut node = Node::new(128);
        node.load.pending = true;
        assert_eq!([(); 3].map(|()| node.sample().publishing_behind), [false, false, true]);
        assert!(node.commit(400).publishing_behind);
        assert!(node.sample().publishing_behind, "the next flush hangs too");
        node.load.pending = false;
        assert!(!node.sample().publishing_behind);
    }

    #[test]
    fn the_limits_change_once_per_interval() {
        let mut node = Node::new(128);
        node.commit(300);
        assert_eq!(node.throttle.sample(node.now + SAMPLE_INTERVAL / 2, node.load), None);
    }
}
