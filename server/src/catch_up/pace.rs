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
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A node with readers, and with snapshots for others.
    struct Node {
        pace: Pace,
        now: BootTime,
        rate: Beside,
        moved: Beside,
        waits: [Waits; 2],
        pending: bool,
        /// Readers are fed from the disk.
        cold: bool,
    }

    impl Node {
        fn new() -> Self {
            let pace = Pace::new(16 * MIB, Duration::from_millis(500));
            let rate = Beside { readers: UNBOUNDED, copies: UNBOUNDED };
            Self {
                pace,
                now: BootTime(1_000_000_000),
                rate,
                moved: Beside::default(),
                waits: Default::default(),
                pending: false,
                cold: false,
            }
        }

        /// One look while readers and snapshots would take `wanted` bytes a second: what they got.
        fn step(&mut self, publishes: u64, wanted: Beside, flush: impl Fn(u64) -> Duration) -> Beside {
            let got =
                Beside { readers: wanted.readers.min(self.rate.readers), copies: wanted.copies.min(self.rate.copies) };
            self.now += EVERY;
            self.moved.readers += got.readers / 5;
            self.moved.copies += got.copies / 5;
            for _ in 0..publishes {
                self.waits.iter_mut().for_each(|waits| waits.add(flush(got.readers + got.copies)));
            }
            self.pace.fetched(self.moved.readers * u64::from(self.cold));
            self.rate = self.pace.look(self.now, self.waits, self.pending, self.moved).expect("it is time");
            got
        }

        /// So many looks while readers would take `wanted` bytes a second; how long a flush takes goes by what they get.
        fn run(&mut self, looks: u32, publishes: u64, wanted: u64, flush: impl Fn(u64) -> Duration) -> u64 {
            for _ in 0..looks {
                self.step(publishes, Beside { readers: wanted, copies: 0 }, &flush);
            }
            wanted.min(self.rate.readers)
        }
    }

    /// 2 ms, and 1 ms more for every 100 MiB/s.
    fn disk(speed: u64) -> Duration {
        Duration::from_micros(2_000 + speed * 10 / MIB)
    }

    #[test]
    fn readers_get_what_publishing_leaves_and_all_when_it_rests() {
        let mut node = Node::new();
        node.run(20, 50, 0, disk);
        let speeds: Vec<u64> = (0..50).map(|_| node.run(1, 50, 900 * MIB, disk) / MIB).collect();
        // Three quarters more than 2 ms are reached at 150 MiB/s.
        assert!(speeds[20..].iter().all(|speed| (110..=180).contains(speed)), "{speeds:?}");
        assert_eq!(node.run(1, 0, 900 * MIB, disk), 900 * MIB, "nobody publishes");
    }

    #[test]
    fn readers_are_never_starved_and_what_is_slow_without_them_is_not_held_against_them() {
        let mut node = Node::new();
        node.run(20, 50, 0, disk);
        let slow = |_: u64| Duration::from_millis(50);
        let speeds: Vec<u64> = (0..200).map(|_| node.run(1, 50, 900 * MIB, slow) / MIB).collect();
        assert!(
            speeds.iter().min().is_some_and(|least| (16..=20).contains(least)),
            "the floor, or so near it that calm is learned"
        );
        assert_eq!(speeds.last(), Some(&900), "{speeds:?}");
    }

    #[test]
    fn snapshots_for_other_nodes_yield_before_readers_do_and_alone_they_yield_too() {
        let mut node = Node::new();
        node.run(20, 50, 0, disk);
        let mean = |got: &[Beside], of: fn(&Beside) -> u64| got.iter().map(of).sum::<u64>() / got.len() as u64 / MIB;
        let both = Beside { readers: 120 * MIB, copies: 64 * MIB };
        let got: Vec<Beside> = (0..100).map(|_| node.step(50, both, disk)).collect();
        let (readers, copies) = (mean(&got[20..], |got| got.readers), mean(&got[20..], |got| got.copies));
        assert!(readers >= 90 && copies <= 40, "{readers} and {copies} MiB/s");
        let slower = |speed: u64| disk(speed * 4);
        let got: Vec<Beside> = (0..100).map(|_| node.step(50, Beside { readers: 0, ..both }, slower)).collect();
        let copies = mean(&got[20..], |got| got.copies);
        assert!((16..=50).contains(&copies), "{copies} MiB/s; a flush takes three quarters longer at 37");
    }

    #[test]
    fn readers_of_the_tail_yield_before_a_publish_is_refused_and_no_sooner() {
        let mut node = Node::new();
        let yields = [2, 100, 240, 260, 200, 130, 120, 240].map(|ms| {
            node.run(1, 50, 0, |_| Duration::from_millis(ms));
            node.pace.tail_yields()
        });
        assert_eq!(yields, [false, false, false, true, true, true, false, false]);
        // A flush that takes longer than from one look to the next, or hangs.
        node.pending = true;
        let yields = [0, 0, 1, 0, 0].map(|flushed| {
            node.run(1, flushed, 0, |_| Duration::from_millis(400));
            node.pace.tail_yields()
        });
        assert_eq!(yields, [false, true, true, true, true]);
        node.pending = false;
        node.run(1, 0, 0, disk);
        assert!(!node.pace.tail_yields(), "nobody publishes");
    }

    impl Node {
        /// One look with 200 commits, of which one in twenty takes `slow` µs and the others `usual`: the readers' rate after it.
        fn commit(&mut self, wanted: u64, usual: u64, slow: u64) -> u64 {
            (0..200)
                .for_each(|n| self.pace.committed(Duration::from_micros(if n % 20 == 0 { slow } else { usual }), 1));
            let flushed = Waits { count: 200, total: Duration::from_micros(200 * usual / 2) };
            let committed = Waits { count: 200, total: Duration::from_micros(190 * usual + 10 * slow) };
            for (waits, more) in self.waits.iter_mut().zip([flushed, committed]) {
                *waits = Waits { count: waits.count + more.count, total: waits.total + more.total };
            }
            self.run(1, 0, wanted * MIB, disk);
            self.rate.readers
        }

        fn calm(usual: u64, slow: u64) -> Self {
            let mut node = Self::new();
            assert!((0..20).all(|_| node.commit(0, usual, slow) == FIRST));
            node
        }
    }

    #[test]
    fn readers_begin_gently_and_yield_to_the_slowest_commits_but_not_to_one_hiccup() {
        let mut node = Node::calm(1_000, 2_000);
        let mut look = |slow: u64| node.commit(900, 1_000, slow);
        let [calm, hiccup, after] = [2_000, 50_000, 2_000].map(&mut look);
        assert!(FIRST < calm && calm < hiccup && hiccup < after);
        let [_, near, still] = [3_300; 3].map(&mut look);
        assert_eq!(near, still);
        // Not so slow that publishes would linger.
        let [.., strained] = [5_900; 6].map(&mut look);
        assert!(strained < near / 2, "{strained} after {near}");
    }

    #[test]
    fn where_commits_are_few_their_mean_slows_readers_down_at_once() {
        let mut node = Node::new();
        let mut look = |wanted: u64, took: u64| {
            for took in [Duration::from_millis(took); 6] {
                node.pace.committed(took, 1);
                node.waits[1].add(took);
            }
            node.run(1, 0, wanted * MIB, disk)
        };
        (0..100).for_each(|_| _ = look(0, 1));
        let speeds: Vec<u64> = (0..9).map(|_| look(900, 10) / MIB).collect();
        assert!(speeds[0] < 256 && speeds[8] < 40, "{speeds:?}");
    }

    #[test]
    fn what_slowed_readers_down_once_does_not_do_it_again() {
        let mut node = Node::calm(1_000, 2_000);
        let [_, slowed, then, last] = [5_900, 5_900, 2_000, 2_000].map(|slow| node.commit(900, 1_000, slow));
        assert!(slowed < FIRST && slowed == then && then < last, "{slowed} {then} {last}");
    }

    /// Where processors are busy, readers make the usual commit three times as slow before the slowest notice them.
    #[test]
    fn the_mean_holds_nobody_back_while_the_slowest_commits_tell_but_flushes_still_do() {
        let mut node = Node::calm(1_500, 10_000);
        assert_eq!((0..10).map(|_| node.commit(900, 5_000, 14_000)).last(), Some(AMPLE));
        assert!((0..10).map(|_| node.commit(900, 5_000, 12_000)).last() > Some(2 * FIRST));
        assert_eq!(node.pace.burst(), Duration::from_millis(10) / 3);
        assert!((0..10).map(|_| node.commit(900, 12_000, 14_000)).last() < Some(FIRST), "flushes take 5 ms more");
    }

    #[test]
    fn readers_stay_within_twice_the_slowest_commits_however_fast_the_machine_is() {
        for calm in [1_000, 3_000, 10_000] {
            let mut node = Node::calm(calm / 4, calm);
            // Twice as slow at 400 MiB/s.
            let slow = |rate: u64| calm + calm * (rate / MIB) / 400;
            let rates: Vec<u64> = (0..60).map(|_| node.commit(900, calm / 4, slow(node.rate.readers)) / MIB).collect();
            assert!(rates[10..].iter().all(|rate| (160..400).contains(rate)), "{calm} µs: {rates:?}");
        }
    }

    #[test]
    fn readers_that_are_fast_get_more_only_where_publishing_hardly_notices() {
        let after = |slow: u64, cold: bool| {
            let mut node = Node { cold, ..Node::calm(1_000, 2_000) };
            (0..30).map(|_| node.commit(900, 1_000, slow)).last().unwrap()
        };
        assert_eq!([after(3_000, false), after(3_000, true)], [AMPLE, AMPLE_COLD]);
        assert!(after(2_200, false) > 900 * MIB && after(2_200, true) > 900 * MIB);
    }

    #[test]
    fn as_many_records_in_fewer_publishes_go_on_lingering_and_fewer_records_do_not() {
        let after = |records: u32| {
            let mut node = Node::calm(1_000, 4_500);
            (0..12).for_each(|_| _ = node.commit(900, 1_000, 20_000));
            assert_eq!(node.pace.linger(), LINGER);
            for took in [Duration::from_millis(5); 10] {
                for _ in 0..100 {
                    node.pace.committed(took, records);
                    node.waits[1].add(took);
                }
                node.run(1, 0, 900 * MIB, disk);
            }
            node.pace.linger()
        };
        assert_eq!([after(2), after(1)], [LINGER, Duration::ZERO]);
    }

    #[test]
    fn publishes_linger_only_beside_readers_that_have_yielded_and_not_for_ever() {
        let mut node = Node::calm(1_000, 4_500);
        let mut after = |looks: u32, wanted: u64, slow: u64| {
            (0..looks).for_each(|_| _ = node.commit(wanted, 1_000, slow));
            node.pace.linger()
        };
        assert_eq!(after(10, 900, 4_500), Duration::ZERO, "nobody notices them");
        assert_eq!(after(2, 900, 20_000), Duration::ZERO, "they yield first");
        assert_eq!(after(12, 900, 20_000), LINGER);
        assert_eq!(after(1, 0, 4_500), Duration::ZERO, "nobody reads");
        assert_eq!(after(1, 900, 4_500), LINGER, "they are back");
        assert_eq!(after(super::super::crowding::STANDS, 900, 4_500), Duration::ZERO);
        let mut fast = Node::calm(500, 1_500);
        (0..12).for_each(|_| _ = fast.commit(900, 500, 4_000));
        assert_eq!(fast.pace.linger(), Duration::ZERO, "it would cost about as much as readers do");
    }

    #[test]
    fn readers_do_not_yield_to_what_lingering_adds_but_to_more() {
        let mut node = Node::calm(1_000, 2_000);
        let mut after = |slow: u64| (0..6).map(|_| node.commit(900, 1_000, slow)).last().unwrap();
        let [slowed, lingering, strained] = [9_000, 4_200, 6_000].map(&mut after);
        assert!(slowed < lingering && strained < lingering, "{slowed} {lingering} {strained}");
    }

    #[test]
    fn what_readers_were_found_to_cost_is_forgotten_while_nobody_reads() {
        let mut node = Node::calm(1_000, 2_000);
        let slowed = (0..12).map(|_| node.commit(900, 1_000, 9_000)).last().unwrap();
        let later: Vec<u64> = (0..300).map(|_| node.commit(0, 1_000, 2_000)).collect();
        assert!(slowed < FIRST / 4 && later[5] < FIRST / 2 && later[299] > FIRST / 20 * 19, "{slowed} {later:?}");
    }

    #[test]
    fn readers_add_a_few_milliseconds_at_most_where_publishing_is_slow_already() {
        let (mut node, flooded) = (Node::new(), |speed| disk(speed * 4) + Duration::from_millis(30));
        node.run(20, 50, 0, flooded);
        let speed = node.run(50, 50, 900 * MIB, flooded) / MIB;
        assert!((80..=115).contains(&speed), "{speed} MiB/s; 4 ms more at 100");
    }

    #[test]
    fn a_node_that_never_was_calm_learns_it_at_the_floor() {
        let mut node = Node::new();
        let speeds: Vec<u64> = (0..100).map(|_| node.run(1, 50, 900 * MIB, disk) / MIB).collect();
        assert!(speeds[..20].iter().any(|speed| *speed <= 20), "{speeds:?}");
        // Calm is 2.2 ms there; three quarters more are reached at 185 MiB/s.
        assert!(speeds[50..].iter().all(|speed| (150..=210).contains(speed)), "{speeds:?}");
    }
}
