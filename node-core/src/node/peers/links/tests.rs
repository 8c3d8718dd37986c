//! Three monitors on a model network. Node 1 leads, and its commits are slow.

use super::*;

const MS: fn(u64) -> Duration = Duration::from_millis;
const LEADER: NodeId = NodeId(1);
const FOLLOWERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

struct Network {
    now: BootTime,
    monitors: BTreeMap<NodeId, LinkMonitor>,
    in_flight: Vec<(BootTime, NodeId, NodeId, Probe)>,
    commits_are_slow: bool,
    /// Bytes of entries that each follower receives per millisecond.
    entry_rate: u64,
    /// The interval, in milliseconds, at which the leader handles events.
    leader_period: u64,
    sent: usize,
}

impl Network {
    fn new() -> Self {
        let now = BootTime(1_000_000_000);
        let monitors = (1..=3).map(|id| (NodeId(id), LinkMonitor::new(MS(50), true, now))).collect();
        Self { now, monitors, in_flight: Vec::new(), commits_are_slow: true, entry_rate: 0, leader_period: 1, sent: 0 }
    }

    /// `delay`: milliseconds for a probe, from the two node numbers and the probe's padding.
    fn run(&mut self, ms: u64, delay: impl Fn([u64; 2], u64) -> u64) {
        for step in 0..ms {
            self.now += MS(1);
            for (id, monitor) in
                self.monitors.iter_mut().filter(|(id, _)| **id != LEADER || step % self.leader_period == 0)
            {
                let mut out = Vec::new();
                for (_, from, _, probe) in self.in_flight.extract_if(.., |(at, _, to, _)| to == id && *at <= self.now) {
                    monitor.on_probe((from, Incarnation(1)), probe, self.now, &mut out);
                }
                if *id == LEADER && self.commits_are_slow {
                    monitor.on_slow_commit(FOLLOWERS, self.now);
                }
                monitor.on_entries(LEADER, || self.entry_rate);
                monitor.on_tick(self.now, &mut out);
                self.sent += out.len();
                for (to, probe) in out {
                    let delay = delay([id.get(), to.get()], probe.padding().into());
                    self.in_flight.push((self.now + MS(delay), *id, to, probe));
                }
            }
        }
    }

    /// How many followers report the leader.
    fn reports(&self) -> usize {
        FOLLOWERS.iter().filter(|node| self.monitors[node].degraded() == [LEADER]).count()
    }
}

fn slow_on(node: u64) -> impl Fn([u64; 2], u64) -> u64 {
    move |ends, _| if ends.contains(&node) { 200 } else { 1 }
}

#[test]
fn a_healthy_cluster_sends_no_probes() {
    let mut network = Network { commits_are_slow: false, ..Network::new() };
    network.run(3_000, |_, _| 1);
    assert_eq!(network.sent, 0);
}

#[test]
fn a_slow_leader_is_reported_for_as_long_as_its_links_are_slow() {
    let mut network = Network::new();
    network.run(1_200, slow_on(1));
    assert_eq!(network.reports(), 2);
    network.commits_are_slow = false;
    network.run(20_000, slow_on(1));
    assert_eq!(network.reports(), 2);
    network.run(2_000, |_, _| 1);
    assert_eq!(network.reports(), 0);
}

#[test]
fn slow_disks_a_slow_follower_or_shared_faults_blame_no_leader() {
    let reports = |delay: &dyn Fn([u64; 2], u64) -> u64| {
        let mut network = Network::new();
        network.run(5_000, delay);
        network.reports()
    };
    assert_eq!([reports(&|_, _| 1), reports(&slow_on(2)), reports(&|_, _| 200)], [0, 0, 0]);
}

#[test]
fn a_busy_leader_process_is_not_a_slow_link() {
    let mut network = Network { leader_period: 400, ..Network::new() };
    network.run(5_000, |_, _| 1);
    assert_eq!(network.reports(), 0);
}

#[test]
fn saturated_links_are_reported_only_if_the_others_have_more_capacity() {
    // The leader's interface carries 2 MB/s, half to each follower, and has a long queue.
    let saturated = |others: u64| move |ends: [u64; 2], bytes| if ends.contains(&1) { 300 } else { 1 + bytes / others };
    let mut network = Network { entry_rate: 1_000, ..Network::new() };
    network.run(5_000, saturated(2_000));
    assert_eq!(network.reports(), 0);
    network.run(10_000, saturated(100_000));
    assert_eq!(network.reports(), 2);
    // Without the leader's load the queue is empty, but the capacity is as low as before.
    network.commits_are_slow = false;
    network.run(20_000, |ends, bytes| 1 + bytes / if ends.contains(&1) { 2_000 } else { 100_000 });
    assert_eq!(network.reports(), 2);
}
