//! Finds a leader whose commits are slow because of its own network links
//! (protocol S4, `docs/operations/slow-links.md`).
//!
//! ```text
//!   leader     an entry waits too long for its commit ─► alert to its followers
//!   follower   pings the leader and the other follower ─► the first link is slow, the second is clean
//!              ─► the second passes a capacity test ─► the node heartbeat reports the leader's node as degraded
//! ```
//! The observers move the leader when all its followers report it. A healthy cluster sends none of these messages.

mod link;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_consensus::envelope::{Probe, ProbeKind, PROBE_PADDING_MAX};
use quorate_proto::ids::{Incarnation, NodeId};
use quorate_proto::time::BootTime;

use link::Link;

/// A commit or a round trip that takes longer than this is slow.
pub(super) const SLOW: Duration = Duration::from_millis(100);
/// Interval between alerts, and between pings on one link.
const INTERVAL: Duration = Duration::from_millis(50);
/// One slow commit causes alerts for this long, and one alert causes pings for this long.
const ALERT_DURATION: Duration = Duration::from_secs(2);
/// A node stays degraded for this long after its link was last slow, unless it passes a capacity test earlier.
const DEGRADED_DURATION: Duration = Duration::from_secs(600);
/// The smallest capacity test, in bytes.
const TEST_BYTES_MIN: u64 = 64 << 10;
/// Delay after a failed capacity test. It doubles up to the second value.
const TEST_BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(8));

/// Probes to send, each with its receiver.
pub(super) type Outgoing = Vec<(NodeId, Probe)>;

/// The link measurements of one data node.
#[derive(Debug)]
pub(super) struct LinkMonitor {
    lag: EventLoopLag,
    next_round: BootTime,
    next_sequence: u64,
    /// Followers of this node's slow partitions, and until when each is alerted.
    alerted: BTreeMap<NodeId, BootTime>,
    suspects: BTreeMap<NodeId, Suspect>,
    links: BTreeMap<NodeId, Link>,
    /// Whether a suspect is compared with the other followers. False only in a mutant.
    needs_witness: bool,
    changed: bool,
}

/// A peer that has reported slow commits.
#[derive(Debug, Default)]
struct Suspect {
    /// Its other followers.
    witnesses: Vec<NodeId>,
    alert_until: BootTime,
    degraded: Option<Degraded>,
    test: Option<CapacityTest>,
    next_test: BootTime,
    backoff: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Degraded {
    /// The size of the test that the witness passed. The suspect must pass the same one.
    test_bytes: u32,
    until: BootTime,
}

/// A padded ping that is in flight.
#[derive(Clone, Copy, Debug)]
struct CapacityTest {
    sequence: u64,
    bytes: u32,
    sent: BootTime,
}

/// How late this node's ticks have been recently. A busy or paused process must not look like a slow link.
#[derive(Debug)]
struct EventLoopLag {
    tick_interval: Duration,
    last_tick: BootTime,
    worst: (Duration, BootTime),
}

impl EventLoopLag {
    fn read(&self, now: BootTime) -> Duration {
        let (worst, at) = self.worst;
        let current = now.since(self.last_tick).saturating_sub(self.tick_interval);
        current.max(if now.since(at) < ALERT_DURATION { worst } else { Duration::ZERO })
    }

    fn on_tick(&mut self, now: BootTime) {
        let current = now.since(self.last_tick).saturating_sub(self.tick_interval);
        if current >= self.read(now) {
            self.worst = (current, now);
        }
        self.last_tick = now;
    }
}

impl LinkMonitor {
    /// `tick_interval`: the longest time between two calls of [`Self::on_tick`] on an idle machine.
    pub(super) fn new(tick_interval: Duration, needs_witness: bool, now: BootTime) -> Self {
        Self {
            lag: EventLoopLag { tick_interval, last_tick: now, worst: (Duration::ZERO, now) },
            next_round: now,
            next_sequence: 0,
            alerted: BTreeMap::new(),
            suspects: BTreeMap::new(),
            links: BTreeMap::new(),
            needs_witness,
            changed: false,
        }
    }

    /// A partition that this node leads commits slowly.
    pub(super) fn on_slow_commit(&mut self, followers: impl IntoIterator<Item = NodeId>, now: BootTime) {
        self.alerted.extend(followers.into_iter().map(|node| (node, now + ALERT_DURATION)));
    }

    /// Log entries arrived from a peer. `bytes` is called only while that link is being measured.
    pub(super) fn on_entries(&mut self, from: NodeId, bytes: impl FnOnce() -> u64) {
        if let Some(link) = self.links.get_mut(&from) {
            link.on_entries(bytes());
        }
    }

    /// A probe arrived. The caller has checked that `from` and the nodes in an alert are other nodes of the cluster.
    pub(super) fn on_probe(
        &mut self,
        (from, incarnation): (NodeId, Incarnation),
        probe: Probe,
        now: BootTime,
        out: &mut Outgoing,
    ) {
        if let Some(link) = self.links.get_mut(&from) {
            link.on_heard(incarnation, probe.lag, now);
        }
        match probe.kind {
            ProbeKind::Alert { followers } => {
                let suspect = self.suspects.entry(from).or_default();
                (suspect.witnesses, suspect.alert_until) = (followers, now + ALERT_DURATION);
            }
            ProbeKind::Ping { sequence, padding } => {
                out.push((from, Probe { kind: ProbeKind::Pong { sequence, padding }, lag: self.lag.read(now) }));
            }
            ProbeKind::Pong { sequence, .. } => {
                if let Some(link) = self.links.get_mut(&from) {
                    link.on_pong(sequence, now);
                }
                self.finish_test(from, sequence, now);
            }
        }
    }

    /// Time passes: sends the alerts, pings and capacity tests that are due.
    pub(super) fn on_tick(&mut self, now: BootTime, out: &mut Outgoing) {
        self.lag.on_tick(now);
        if now < self.deadline() {
            return;
        }
        self.next_round = now + INTERVAL;
        self.expire(now);
        let lag = self.lag.read(now);
        for follower in self.alerted.keys() {
            let followers = self.alerted.keys().copied().filter(|other| other != follower).collect();
            out.push((*follower, Probe { kind: ProbeKind::Alert { followers }, lag }));
        }
        let mut measured = BTreeSet::new();
        for (node, suspect) in &self.suspects {
            measured.insert(*node);
            measured.extend(suspect.witnesses.iter().filter(|_| suspect.degraded.is_none()));
        }
        self.links.retain(|node, _| measured.contains(node));
        for node in measured {
            self.next_sequence += 1;
            self.links.entry(node).or_default().on_ping(self.next_sequence, now);
            out.push((node, Probe { kind: ProbeKind::Ping { sequence: self.next_sequence, padding: 0 }, lag }));
        }
        for node in self.suspects.keys().copied().collect::<Vec<_>>() {
            self.examine(node, now, out);
        }
    }

    /// When [`Self::on_tick`] has work to do next.
    pub(super) fn deadline(&self) -> BootTime {
        if self.alerted.is_empty() && self.suspects.is_empty() {
            BootTime::MAX
        } else {
            self.next_round
        }
    }

    /// The peers that this node reports as degraded.
    pub(super) fn degraded(&self) -> Vec<NodeId> {
        self.suspects.iter().filter(|(_, suspect)| suspect.degraded.is_some()).map(|(node, _)| *node).collect()
    }

    /// Whether [`Self::degraded`] has changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    fn expire(&mut self, now: BootTime) {
        self.alerted.retain(|_, until| now < *until);
        for suspect in self.suspects.values_mut() {
            self.changed |= suspect.degraded.take_if(|degraded| degraded.until <= now).is_some();
        }
        self.suspects.retain(|_, suspect| now < suspect.alert_until || suspect.degraded.is_some());
    }

    /// Starts a capacity test if passing it would change the verdict on `node`.
    fn examine(&mut self, node: NodeId, now: BootTime, out: &mut Outgoing) {
        let lag = self.lag.read(now);
        let (Some(suspect), Some(link)) = (self.suspects.get_mut(&node), self.links.get(&node)) else { return };
        let is_clean = |peer: &NodeId| self.links.get(peer).is_some_and(|link| link.is_clean(lag, now));
        let wanted = match (&mut suspect.degraded, link.is_slow(lag)) {
            (Some(degraded), true) => {
                degraded.until = now + DEGRADED_DURATION;
                None
            }
            (Some(degraded), false) => is_clean(&node).then_some((node, degraded.test_bytes)),
            (None, true) if !self.needs_witness => {
                suspect.degraded = Some(Degraded { test_bytes: 0, until: now + DEGRADED_DURATION });
                self.changed = true;
                None
            }
            (None, true) => {
                // The ping and the pong each carry what the suspect delivers in twice the time that both may take. So
                // a witness passes only with four times the capacity, and equally saturated links fail.
                let bytes = u32::try_from(link.bytes_delivered_in(2 * SLOW, now).max(TEST_BYTES_MIN)).ok();
                let bytes = bytes.filter(|bytes| *bytes <= PROBE_PADDING_MAX);
                suspect.witnesses.iter().copied().find(is_clean).zip(bytes)
            }
            (None, false) => None,
        };
        if let Some((peer, bytes)) = wanted.filter(|_| now >= suspect.next_test) {
            self.next_sequence += 1;
            suspect.test = Some(CapacityTest { sequence: self.next_sequence, bytes, sent: now });
            suspect.backoff = (suspect.backoff * 2).clamp(TEST_BACKOFF.0, TEST_BACKOFF.1);
            suspect.next_test = now + suspect.backoff;
            out.push((peer, Probe { kind: ProbeKind::Ping { sequence: self.next_sequence, padding: bytes }, lag }));
        }
    }

    fn finish_test(&mut self, from: NodeId, sequence: u64, now: BootTime) {
        for (node, suspect) in &mut self.suspects {
            let Some(test) = suspect.test.take_if(|test| test.sequence == sequence) else { continue };
            if now.since(test.sent) > SLOW {
                continue;
            }
            if from == *node {
                suspect.degraded = None;
            } else if self.links.get(node).is_some_and(|link| link.is_slow(self.lag.read(now))) {
                suspect.degraded = Some(Degraded { test_bytes: test.bytes, until: now + DEGRADED_DURATION });
            } else {
                continue;
            }
            suspect.backoff = Duration::ZERO;
            self.changed = true;
        }
    }
}
