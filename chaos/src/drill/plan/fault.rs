//! One `[[faults]]` table of a plan.

use std::fmt;
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;
use serde::{Deserialize, Serialize};

use super::{require, ClusterKind, MAX_DURATION};
use crate::Error;

/// With `--short`, a fault without a `short_duration` lasts at most this long.
const SHORT_DURATION: Duration = Duration::from_secs(5);
/// With `--short`, a fault is repeated at most this often.
const SHORT_REPEAT: u32 = 3;

/// A fault and its victims.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// What happens to the victims.
    pub kind: FaultKind,
    /// Selects the victims. Each entry selects nodes that no earlier entry has selected.
    #[serde(default)]
    pub targets: Vec<Target>,
    /// Time until the drill undoes the fault.
    #[serde(default, with = "humantime_serde")]
    pub duration: Duration,
    /// Replaces `duration` with `--short`.
    #[serde(default, with = "humantime_serde")]
    pub short_duration: Option<Duration>,
    /// For `cut`: how many times the link goes down.
    pub repeat: Option<u32>,
    /// For `cut`: the time that the link is up between repeats. For `handoff`: the time between handoffs.
    #[serde(default, with = "humantime_serde")]
    pub interval: Option<Duration>,
    /// For `cut`: which packets are dropped. All of them by default.
    pub direction: Option<Direction>,
    /// For `loss`: the percentage of packets dropped in each direction.
    pub percent: Option<u8>,
    /// For `delay`: the time added in each direction.
    #[serde(default, with = "humantime_serde")]
    pub delay: Option<Duration>,
    /// For `bandwidth`: the link speed in each direction, in kbit/s.
    pub kbit_per_second: Option<u32>,
}

/// The kinds of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// SIGKILL of the process. A data node's supervisor survives, reports the exit and restarts the node.
    Kill,
    /// SIGKILL of the process and its supervisor, so that the cluster must detect the failure by silence.
    KillHost,
    /// SIGSTOP of the process and its supervisor.
    Pause,
    /// SIGTERM and a new start, one victim at a time.
    Restart,
    /// Repeated planned handoffs of all canary partitions.
    Handoff,
    /// All packets of the host are dropped.
    Cut,
    /// Random packets of the host are dropped.
    Loss,
    /// All packets of the host are delayed.
    Delay,
    /// The host's link has limited bandwidth.
    Bandwidth,
    /// The data directory's file system has no free space.
    DiskFull,
    /// Every write to the data directory blocks.
    DiskHang,
    /// The host is killed and returns with an empty data directory.
    DiskWipe,
    /// One bit of a segment file changes.
    FlipBit,
    /// Every process is killed, and every file system loses what was not flushed.
    PowerCut,
    /// Every request to the object store fails.
    ObjectStoreDown,
    /// As `Kill`, while the victim writes a segment to the object store.
    KillDuringUpload,
}

/// What a fault needs from the cluster that it runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Works on an installed cluster too.
    AnyCluster,
    /// A private cluster.
    PrivateCluster,
    /// A private cluster with a network namespace for each data node. Needs root.
    Networks,
    /// A private cluster with a file system for each process. Needs root.
    Volumes,
    /// A private cluster with a tiered canary topic.
    ObjectStore,
}

/// Which packets a `cut` drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Direction {
    /// Packets to and from the host.
    Both,
    /// Packets to the host.
    Incoming,
    /// Packets from the host.
    Outgoing,
    /// Packets between the host and the observers.
    Observers,
}

/// Selects victims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// A random data node that leads a canary partition.
    Leader,
    /// A random data node.
    RandomNode,
    /// Every data node.
    AllNodes,
    /// The observer that leads the observers.
    ObserverLeader,
    /// A random observer.
    RandomObserver,
    /// Every observer.
    AllObservers,
    /// A member of the drill's own group. If the fault also kills a leader, it owns one of that node's partitions.
    Consumer,
    /// The data node that coordinates the drill's Kafka group.
    KafkaCoordinator,
    /// The data node or observer with this name.
    #[serde(untagged)]
    Named(String),
}

impl FaultKind {
    /// What this kind needs.
    #[must_use]
    pub fn requirement(self) -> Requirement {
        match self {
            Self::Kill | Self::Pause | Self::Handoff => Requirement::AnyCluster,
            Self::KillHost | Self::Restart | Self::DiskWipe | Self::FlipBit => Requirement::PrivateCluster,
            Self::Cut | Self::Loss | Self::Delay | Self::Bandwidth => Requirement::Networks,
            Self::DiskFull | Self::DiskHang | Self::PowerCut => Requirement::Volumes,
            Self::ObjectStoreDown | Self::KillDuringUpload => Requirement::ObjectStore,
        }
    }

    /// Whether an observer can be the victim.
    #[must_use]
    pub fn applies_to_observers(self) -> bool {
        matches!(self, Self::Kill | Self::KillHost | Self::Pause | Self::Restart | Self::PowerCut)
    }

    /// Whether the fault has an effect only while it lasts.
    fn needs_duration(self) -> bool {
        self.requirement() == Requirement::Networks
            || matches!(self, Self::Pause | Self::Handoff | Self::DiskFull | Self::DiskHang | Self::ObjectStoreDown)
    }
}

impl Fault {
    /// A fault without the options of particular kinds.
    #[must_use]
    pub fn new(kind: FaultKind, targets: Vec<Target>, duration: Duration) -> Self {
        Self {
            kind,
            targets,
            duration,
            short_duration: None,
            repeat: None,
            interval: None,
            direction: None,
            percent: None,
            delay: None,
            kbit_per_second: None,
        }
    }

    /// Whether a consumer is among the victims.
    #[must_use]
    pub fn kills_consumer(&self) -> bool {
        self.targets.contains(&Target::Consumer)
    }

    pub(super) fn shorten(&mut self) {
        self.duration = self.short_duration.take().unwrap_or(self.duration.min(SHORT_DURATION));
        self.repeat = self.repeat.map(|repeat| repeat.min(SHORT_REPEAT));
    }

    pub(super) fn total_duration(&self) -> Duration {
        let repeat = self.repeat.unwrap_or(1);
        self.duration * repeat + self.interval.unwrap_or_default() * (repeat - 1)
    }

    /// `table` is this fault's place in the plan, for error messages.
    pub(super) fn validate(&self, table: &str, cluster: ClusterKind) -> Result<(), Error> {
        use FaultKind::{Bandwidth, Cut, Delay, Handoff, KillDuringUpload, Loss, ObjectStoreDown, PowerCut};
        let check = |condition, key: &str, problem: &str| require(condition, &format!("{table}.{key}"), problem);
        let kind = self.kind;
        let supported = cluster == ClusterKind::Private || kind.requirement() == Requirement::AnyCluster;
        check(supported, "kind", "an installed cluster supports only kill, pause and handoff")?;
        if matches!(kind, Handoff | PowerCut | ObjectStoreDown) {
            check(self.targets.is_empty(), "targets", "this kind of fault affects the whole cluster")?;
        } else {
            check(!self.targets.is_empty(), "targets", "name at least one, for example [\"leader\"]")?;
        }
        check(kind != KillDuringUpload || self.targets == [Target::Leader], "targets", "must be [\"leader\"]")?;
        let consumers = self.targets.iter().filter(|target| **target == Target::Consumer).count();
        let allowed = usize::from(kind == FaultKind::Kill);
        check(consumers <= allowed, "targets", "only a `kill` can have the target `consumer`, and only once")?;
        for (key, duration) in [
            ("duration", Some(self.duration)),
            ("short_duration", self.short_duration),
            ("interval", self.interval),
            ("delay", self.delay),
        ] {
            let Some(duration) = duration else { continue };
            check(duration <= MAX_DURATION, key, "must be at most 6h")?;
            check(!(duration.is_zero() && kind.needs_duration()), key, "must be above 0, for example \"10s\"")?;
        }
        for (key, given, allowed, required) in [
            ("repeat", self.repeat.is_some(), kind == Cut, false),
            (
                "interval",
                self.interval.is_some(),
                matches!(kind, Cut | Handoff),
                kind == Handoff || self.repeat.is_some(),
            ),
            ("direction", self.direction.is_some(), kind == Cut, false),
            ("percent", self.percent.is_some(), kind == Loss, kind == Loss),
            ("delay", self.delay.is_some(), kind == Delay, kind == Delay),
            ("kbit_per_second", self.kbit_per_second.is_some(), kind == Bandwidth, kind == Bandwidth),
        ] {
            check(allowed || !given, key, "does not apply to this kind of fault")?;
            check(given || !required, key, "is required for this fault")?;
        }
        check(self.repeat.is_none_or(|repeat| (1..=1_000).contains(&repeat)), "repeat", "must be 1 to 1000")?;
        check(self.percent.is_none_or(|percent| (1..=100).contains(&percent)), "percent", "must be 1 to 100")?;
        check(self.kbit_per_second != Some(0), "kbit_per_second", "must be above 0")
    }
}

/// The fault without its victims, for example `30 % packet loss for 40s`.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            FaultKind::Kill => f.write_str("SIGKILL"),
            FaultKind::KillHost => f.write_str("host killed"),
            FaultKind::Pause => f.write_str("SIGSTOP"),
            FaultKind::Restart => f.write_str("orderly restart"),
            FaultKind::Handoff => f.write_str("leader handoffs"),
            FaultKind::Cut => f.write_str(match self.direction.unwrap_or(Direction::Both) {
                Direction::Both => "network cut",
                Direction::Incoming => "incoming packets dropped",
                Direction::Outgoing => "outgoing packets dropped",
                Direction::Observers => "cut from the observers",
            }),
            FaultKind::Loss => write!(f, "{} % packet loss", self.percent.unwrap_or_default()),
            FaultKind::Delay => write!(f, "{} of delay each way", format_duration(self.delay.unwrap_or_default())),
            FaultKind::Bandwidth => write!(f, "link limited to {} kbit/s", self.kbit_per_second.unwrap_or_default()),
            FaultKind::DiskFull => f.write_str("disk full"),
            FaultKind::DiskHang => f.write_str("disk hang"),
            FaultKind::DiskWipe => f.write_str("disk wiped"),
            FaultKind::FlipBit => f.write_str("one bit flipped"),
            FaultKind::PowerCut => f.write_str("power cut"),
            FaultKind::ObjectStoreDown => f.write_str("object store down"),
            FaultKind::KillDuringUpload => f.write_str("SIGKILL during an upload"),
        }?;
        if !self.duration.is_zero() {
            let word = if self.kind.needs_duration() { " for" } else { ", down for" };
            write!(f, "{word} {}", format_duration(self.duration))?;
        }
        self.repeat.map_or(Ok(()), |repeat| write!(f, ", {repeat} times"))
    }
}
