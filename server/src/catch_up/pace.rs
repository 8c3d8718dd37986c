//! How fast catching up may go: as fast as publishing leaves room for. Pure; the shell looks several times a second.
//!
//! Publishing tells by its slowest commits how it does (`slowest.rs`). Where they are too few, as on a node that only follows, it tells by two
//! means: how long a flush of the write-ahead log takes, and how long a publish takes until it is committed.
//! While hardly anything is read behind the tail, these are *calm*. When one of them grows well beyond that while
//! readers catch up, these slow down, and come back to speed step by step; never below a floor, at which calm is learned anew:
//! what is slow then is not their doing. Snapshots for other nodes yield first: they get what readers leave. Readers of the tail yield
//! last, and before any publish is refused: when a commit takes half as long as makes a leader refuse low priority (mission, Q29).

use std::time::Duration;

use quorate_proto::time::BootTime;

use super::budget::{BURST, UNBOUNDED};
use super::crowding::{Crowding, Seen, LINGER};
use super::slowest::Slowest;

/// From one look to the next.
const EVERY: Duration = Duration::from_millis(200);
/// Mean waits this much longer than calm ones are strained. Below twice, which is what publishing may lose to readers at all.
const STRAINED: f64 = 1.75;
/// So are those that are so many seconds longer: publishing that is slow already has nothing to spare (case 29).
const ADDED: f64 = 0.004;
/// Readers get no faster once the slowest commits take this part of what they may.
const NEAR: f64 = 0.92;
/// Bytes a second at which readers begin beside publishing: nobody knows yet what they will cost.
const FIRST: u64 = 256 << 20;
/// Bytes a second that are ample. Readers get more only while publishing hardly notices them (case 15: where a processor is free), …
const AMPLE: u64 = 352 << 20;
/// … which is while the slowest commits take less than this part of what they may.
const HARDLY: f64 = 0.7;
/// What is ample where most comes from the disk that publishes are flushed to.
const AMPLE_COLD: u64 = 192 << 20;
/// While nobody reads, each look takes the rate this part of the way back to that.
const FORGETS: u64 = 64;
/// What one look leaves of the speed at least: a disk that others keep busy hiccups too, and one look hardly tells who did it.
const LEFT: f64 = 0.75;
/// Bytes a second for copies, however much readers take: a lost replica is made anew.
const COPIES_LEAST: u64 = 16 << 20;
/// Weight of the newest look in what is calm: of the last few seconds.
const NEWEST: f64 = 0.1;

/// How often publishing waited since the start, and how long together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waits {
    /// How often.
    pub count: u64,
    /// How long together.
    pub total: Duration,
}

impl Waits {
    /// One more.
    pub fn add(&mut self, wait: Duration) {
        self.count += 1;
        self.total += wait;
    }
}

#[derive(Debug, Default)]
struct Felt {
    before: Waits,
    calm: Option<f64>,
}

impl Felt {
    /// Mean of the waits since the last look; `None`: there was none.
    fn mean(&mut self, now: Waits) -> Option<f64> {
        let before = std::mem::replace(&mut self.before, now);
        let count = u32::try_from(now.count - before.count).unwrap_or(u32::MAX);
        (count > 0).then(|| (now.total.saturating_sub(before.total) / count).as_secs_f64())
    }

    fn is_calm(&mut self, mean: f64) {
        self.calm = Some(self.calm.map_or(mean, |calm| calm + (mean - calm) * NEWEST));
    }
}

/// What is read and sent beside publishing: bytes since the start, or bytes a second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Beside {
    /// For readers behind the tail.
    pub readers: u64,
    /// Snapshots for other nodes.
    pub copies: u64,
}

/// See the module.
#[derive(Debug)]
pub struct Pace {
    floor: u64,
    rate: u64,
    looked: BootTime,
    moved: Beside,
    felt: [Felt; 2],
    slowest: Slowest,
    /// Hardly anything was moved before the last look.
    quiet: bool,
    /// A commit takes so long when the tail's readers yield.
    patience: Duration,
    behind: bool,
    /// Publishes wait, and for so long none was committed.
    stuck: Duration,
    crowding: Crowding,
    /// Records committed since the last look.
    records: u64,
    /// Bytes from the disk since the start: at the last look, and now.
    fetched: (u64, u64),
}

impl Pace {
    /// Never slower than `floor` bytes a second. A leader refuses low priority once its oldest entry waits for `bound`.
    #[must_use]
    pub fn new(floor: u64, bound: Duration) -> Self {
        Self {
            floor,
            rate: UNBOUNDED,
            looked: BootTime::ZERO,
            moved: Beside::default(),
            felt: Default::default(),
            slowest: Slowest::default(),
            quiet: true,
            patience: bound / 2,
            behind: false,
            stuck: Duration::ZERO,
            crowding: Crowding::default(),
            records: 0,
            fetched: (0, 0),
        }
    }

    /// A publish of so many records was committed after so long.
    pub fn committed(&mut self, took: Duration, records: u32) {
        self.slowest.add(took);
        self.records += u64::from(records);
    }

    /// So many bytes have come from the disk for readers since the start.
    pub fn fetched(&mut self, bytes: u64) {
        self.fetched.1 = bytes;
    }

    /// An answer may have the bytes of so long. Long ones cost less for each byte; a publish that meets one waits for it, which it notices
    /// the less, the slower the slowest are anyway.
    #[must_use]
    pub fn burst(&self) -> Duration {
        self.slowest.calm().map_or(BURST, |calm| (calm / 3).clamp(BURST, BURST * 4))
    }

    /// For so long publishes may wait for each other (`node/linger.rs`); zero: not at all.
    #[must_use]
    pub fn linger(&self) -> Duration {
        self.crowding.linger()
    }

    /// Readers of the tail are to wait: they get the same with fewer calls.
    #[must_use]
    pub fn tail_yields(&self) -> bool {
        self.behind
    }

    /// Looks at the waits of publishing and the bytes moved beside it since the start; `pending`: some publishes wait now. New rates,
    /// bytes a second, when it is time for them.
    pub fn look(&mut self, now: BootTime, waits: [Waits; 2], pending: bool, moved: Beside) -> Option<Beside> {
        let span = now.since(self.looked);
        if span < EVERY {
            return None;
        }
        self.looked = now;
        let before = std::mem::replace(&mut self.moved, moved);
        let speed =
            |bytes: u64| u64::try_from(u128::from(bytes) * 1_000_000_000 / span.as_nanos()).unwrap_or(UNBOUNDED);
        let (readers, copies) = (speed(moved.readers - before.readers), speed(moved.copies - before.copies));
        let slow = |speed: u64, least: u64| speed <= least.saturating_add(least / 4);
        let quiet = slow(readers, self.floor) && slow(copies, COPIES_LEAST);
        let speed = readers.saturating_add(copies);
        let committed = waits[1].count > self.felt[1].before.count;
        // Readers could not slow down enough to take away what lingering adds.
        let slowest = self.slowest.strain(quiet, self.linger() * 7 / 5);
        let (mut publishing, mut strain, mut longest) = (false, slowest.unwrap_or(0.0), 0.0_f64);
        let told = slowest.is_some() && self.slowest.is_fresh();
        // The slowest commits tell of all commits. Of flushes they do not: a majority commits without this node's.
        let allowed = |calm: f64| if told { calm + ADDED } else { (calm * STRAINED).min(calm + ADDED) };
        for ((felt, waits), counts) in self.felt.iter_mut().zip(waits).zip([true, !told]) {
            let Some(mean) = felt.mean(waits) else { continue };
            publishing = true;
            longest = longest.max(mean);
            if quiet {
                felt.is_calm(mean);
            }
            if counts {
                strain = strain.max(felt.calm.map_or(f64::INFINITY, |calm| mean / allowed(calm)));
            }
        }
        self.stuck = if pending && !committed { self.stuck + span } else { Duration::ZERO };
        // Back only when it is twice as good.
        let longest = longest.max(self.stuck.as_secs_f64()) * if self.behind { 2.0 } else { 1.0 };
        self.behind = longest >= self.patience.as_secs_f64();
        // Readers that began during this look were faster than it says; all lose some of their budget while the machine stalls.
        let began = std::mem::replace(&mut self.quiet, quiet) && self.rate != UNBOUNDED;
        let had = if began { self.rate } else { self.rate.min(speed.saturating_add(speed / 4)) };
        let fetched = self.fetched.1 - std::mem::replace(&mut self.fetched.0, self.fetched.1);
        let cold = fetched > (moved.readers - before.readers) / 2;
        let (first, ample) = (FIRST.max(self.floor), if cold { AMPLE_COLD } else { AMPLE }.max(self.floor));
        self.rate = match (publishing, strain > 1.0) {
            (false, _) if pending => self.rate,
            (false, _) => UNBOUNDED,
            (true, _) if quiet && committed && self.rate == UNBOUNDED => first,
            // What the last readers were found to cost is forgotten slowly.
            (true, _) if speed == 0 && committed => {
                self.rate.min(2 * first) / FORGETS * (FORGETS - 1) + first / FORGETS
            }
            (true, true) if quiet => self.rate,
            // By as much as publishing is slower than it may be.
            (true, true) => ((had as f64 / strain.min(1.0 / LEFT)) as u64).max(self.floor),
            // Up there the next hiccup would take publishing beyond its bound, for the sake of readers that are fast anyway.
            (true, false) if self.rate >= ample && slowest >= Some(HARDLY) => (had - had / 10).max(ample),
            // Only who came near the bound gets a higher one.
            (true, false) if speed >= self.rate / 2 && slowest < Some(NEAR) => self.rate.saturating_add(self.rate / 10),
            (true, false) => self.rate,
        };
        self.crowding.look(Seen {
            records: std::mem::take(&mut self.records) as f64 / span.as_secs_f64(),
            beside: !slow(readers, self.floor) && self.slowest.is_fresh(),
            strained: slowest > Some(1.0),
            costly: self.rate < first && self.slowest.added() >= LINGER * 2,
        });
        let copies = match self.rate {
            UNBOUNDED => UNBOUNDED,
            rate => rate.saturating_sub(readers).max(COPIES_LEAST),
        };
        Some(Beside { readers: self.rate, copies })
    }
}

#[cfg(test)]
mod tests;
