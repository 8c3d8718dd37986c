//! The simulated network: ordered connections with random delay and one-way cuts. Raft messages are treated as
//! datagrams and can also be lost, duplicated or reordered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::rng::SimRng;
use crate::time::Instant;

/// A network endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// A data node (its supervisor shares the host).
    Node(u64),
    /// An observer.
    Observer(u64),
    /// The application that publishes.
    Client,
    /// An application that reads end offsets and looks up keys.
    Reader,
    /// A member of a consumer group.
    Member(u64),
}

impl std::fmt::Display for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node-{id}"),
            Self::Observer(id) => write!(f, "obs-{id}"),
            Self::Client => f.write_str("client"),
            Self::Reader => f.write_str("reader"),
            Self::Member(number) => write!(f, "member-{number}"),
        }
    }
}

/// Delay and error rates of all links.
#[derive(Clone, Copy, Debug)]
pub struct LinkConditions {
    /// Minimum delay.
    pub delay_min: Duration,
    /// Maximum normal delay.
    pub delay_max: Duration,
    /// Share of lost messages, per mille.
    pub loss: u64,
    /// Share of duplicated messages, per mille.
    pub duplicate: u64,
    /// Share of messages with a long delay, per mille.
    pub long_delay: u64,
    /// Maximum long delay.
    pub long_delay_max: Duration,
}

impl LinkConditions {
    /// A healthy local network.
    pub const HEALTHY: Self = Self {
        delay_min: Duration::from_micros(80),
        delay_max: Duration::from_micros(400),
        loss: 0,
        duplicate: 0,
        long_delay: 0,
        long_delay_max: Duration::ZERO,
    };
    /// No loss, but many late or repeated messages. Counting contact from the time of receipt would be wrong here (C1).
    pub const DELAYED: Self = Self { long_delay: 150, long_delay_max: Duration::from_millis(3_000), ..Self::HEALTHY };
    /// Loss, duplicates and long delays.
    pub const LOSSY: Self =
        Self { loss: 20, duplicate: 10, long_delay: 10, long_delay_max: Duration::from_millis(3_000), ..Self::HEALTHY };
}

/// A degradation of a link that still delivers everything in order, as TCP does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// Packet loss, per mille. Lost packets are retransmitted with exponential backoff.
    Loss(u64),
    /// Extra delay for every message.
    Delay(Duration),
    /// The bulk connection carries this many bytes per second.
    Bandwidth(u64),
}

/// Linux's shortest retransmission timeout.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// A packet is lost at most this many times in a row.
const LOSSES_MAX: u32 = 3;

/// All links.
#[derive(Debug)]
pub struct Network {
    /// Current conditions of all links.
    pub conditions: LinkConditions,
    cut: BTreeSet<(Host, Host)>,
    impaired: BTreeMap<(Host, Host), Impairment>,
    /// Time of the last delivery per connection. A message never overtakes an earlier one of its traffic class.
    last: BTreeMap<(Host, Host, u8), Instant>,
    /// Number of messages dropped or delayed by a cut, for the minimum-coverage checker.
    pub dropped_by_cut: u64,
}

impl Network {
    /// Creates a fully connected network.
    #[must_use]
    pub fn new(conditions: LinkConditions) -> Self {
        Self { conditions, cut: BTreeSet::new(), impaired: BTreeMap::new(), last: BTreeMap::new(), dropped_by_cut: 0 }
    }

    /// Drops all messages from `from` to `to` until the cut is healed.
    pub fn cut(&mut self, from: Host, to: Host) {
        self.cut.insert((from, to));
    }

    /// Impairs one direction for the rest of the run.
    pub fn impair(&mut self, from: Host, to: Host, impairment: Impairment) {
        self.impaired.insert((from, to), impairment);
    }

    /// Accounts for the size of the next message. On a bandwidth-limited link, it delays that message and all later
    /// ones.
    pub fn occupy(&mut self, now: Instant, (from, to, traffic_class): (Host, Host, u8), bytes: u64) {
        if let Some(Impairment::Bandwidth(rate)) = self.impaired.get(&(from, to)) {
            let last = self.last.entry((from, to, traffic_class)).or_default();
            *last = now.max(*last) + Duration::from_micros(bytes * 1_000_000 / rate);
        }
    }

    /// Connects `from` to `to` again.
    pub fn heal(&mut self, from: Host, to: Host) {
        self.cut.remove(&(from, to));
    }

    /// Removes all cuts.
    pub fn heal_all(&mut self) {
        self.cut.clear();
    }

    /// Returns true if this direction is cut.
    #[must_use]
    pub fn is_cut(&self, from: Host, to: Host) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Returns the arrival times of a datagram: none if it is lost, several if it is duplicated. Messages of one
    /// traffic class stay in order, except for those with a long delay.
    pub fn datagram(
        &mut self,
        rng: &mut SimRng,
        now: Instant,
        from: Host,
        to: Host,
        traffic_class: u8,
    ) -> Vec<Instant> {
        if self.is_cut(from, to) {
            self.dropped_by_cut += 1;
            return Vec::new();
        }
        if rng.per_mille(self.conditions.loss) {
            return Vec::new();
        }
        let first = self.ordered(rng, now, from, to, traffic_class);
        let mut arrivals = vec![first];
        if rng.per_mille(self.conditions.duplicate) {
            arrivals.push(first + rng.duration(Duration::ZERO, Duration::from_millis(50)));
        }
        if rng.per_mille(self.conditions.long_delay) {
            // A late, out-of-order delivery.
            let late = rng.duration(Duration::from_millis(10), self.conditions.long_delay_max);
            if rng.per_mille(500) {
                arrivals[0] = now + late;
            } else {
                arrivals.push(now + late);
            }
        }
        arrivals
    }

    /// Returns the arrival time of a message on a reliable stream; `None` if the link is cut.
    pub fn stream(
        &mut self,
        rng: &mut SimRng,
        now: Instant,
        from: Host,
        to: Host,
        traffic_class: u8,
    ) -> Option<Instant> {
        if self.is_cut(from, to) {
            self.dropped_by_cut += 1;
            return None;
        }
        Some(self.ordered(rng, now, from, to, traffic_class))
    }

    fn ordered(&mut self, rng: &mut SimRng, now: Instant, from: Host, to: Host, traffic_class: u8) -> Instant {
        let mut delay = rng.duration(self.conditions.delay_min, self.conditions.delay_max);
        match self.impaired.get(&(from, to)) {
            Some(Impairment::Delay(extra)) => delay += *extra,
            Some(Impairment::Loss(per_mille)) => {
                let losses = (0..LOSSES_MAX).take_while(|_| rng.per_mille(*per_mille));
                delay += losses.map(|earlier| RETRANSMISSION * (1 << earlier)).sum::<Duration>();
            }
            Some(Impairment::Bandwidth(_)) | None => {}
        }
        let last = self.last.entry((from, to, traffic_class)).or_default();
        let at = (now + delay).max(Instant(last.0 + 1));
        *last = at;
        at
    }
}
