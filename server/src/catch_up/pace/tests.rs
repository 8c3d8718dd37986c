//! The pace beside publishing that answers as told.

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
        (0..200).for_each(|n| self.pace.committed(Duration::from_micros(if n % 20 == 0 { slow } else { usual }), 1));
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
