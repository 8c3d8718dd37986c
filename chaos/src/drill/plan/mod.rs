//! A drill's plan: load, faults, objectives and abort conditions. `docs/operations/chaos.md` describes every key.

mod builtin;
mod fault;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use builtin::{builtin, weekly, WEEKLY};
pub use fault::{Direction, Fault, FaultKind, Requirement, Target};

use super::files::parse_toml;
use crate::Error;

/// The ledger keeps every record of a drill in memory, at about 80 bytes each.
const MAX_RECORDS: f64 = 20_000_000.0;
/// A drill with consumers also keeps their events, at about 400 bytes for each record.
const MAX_CONSUMED_RECORDS: f64 = 2_000_000.0;
/// Upper bound of every duration in a plan.
const MAX_DURATION: Duration = Duration::from_secs(6 * 3_600);
/// With `--short`, the warm-up and the cool-down last at most this long.
const SHORT_MARGIN: Duration = Duration::from_secs(2);

/// One drill, as declared before it runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Lower-case letters, digits and hyphens. Becomes part of the report's file name.
    pub name: String,
    /// One sentence for the report.
    #[serde(default)]
    pub description: String,
    /// Seed of every random choice. A fresh one is drawn if it is absent.
    pub seed: Option<u64>,
    /// Which cluster the drill runs against.
    #[serde(default)]
    pub cluster: ClusterKind,
    /// Permits a fault on a majority of replicas or observers. Private clusters only.
    #[serde(default)]
    pub allow_majority: bool,
    /// The canary load.
    #[serde(default)]
    pub load: Load,
    /// Injected one after the other, with full redundancy restored in between.
    pub faults: Vec<Fault>,
    /// Limits that a passing run stays within.
    #[serde(default)]
    pub objectives: Objectives,
    /// Limits at which the drill stops and undoes its faults.
    #[serde(default)]
    pub abort: Abort,
}

/// Where a drill runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClusterKind {
    /// Three data nodes and three observers, started for this drill in a temporary directory.
    #[default]
    Private,
    /// A cluster that is already running and may carry real traffic.
    Installed,
}

/// The audited load that runs throughout a drill.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Load {
    /// Records per second, over all partitions.
    pub rate: u32,
    /// Payload size in bytes.
    pub size: usize,
    /// Partitions of the canary topic, on a private cluster. By default every data node leads one.
    pub partitions: Option<u32>,
    /// Member processes of a consumer group that reads the canary topic; 0 = no group.
    pub consumers: u32,
    /// Whether Kafka clients also produce to the canary topic at `rate`, and consume it in a group. Needs `kcat`.
    pub kafka: bool,
    /// Whether the canary topic is tiered, with 1 MiB of local retention. Private clusters only.
    pub tiered: bool,
    /// Load before the first fault.
    #[serde(with = "humantime_serde")]
    pub warmup: Duration,
    /// Load after the last recovery.
    #[serde(with = "humantime_serde")]
    pub cooldown: Duration,
}

impl Default for Load {
    fn default() -> Self {
        let margin = Duration::from_secs(5);
        Self {
            rate: 200,
            size: 200,
            partitions: None,
            consumers: 0,
            kafka: false,
            tiered: false,
            warmup: margin,
            cooldown: margin,
        }
    }
}

/// Upper limits for the fields of [`super::report::Measurements`]. An absent limit is not checked.
///
/// A lost, duplicate, reordered or phantom record always fails a drill; that needs no objective.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Objectives {
    /// Longest time between two acknowledgements of one partition.
    #[serde(with = "humantime_serde")]
    pub max_gap: Option<Duration>,
    /// Seconds in which no partition acknowledged a record.
    pub max_zero_ack_seconds: Option<u64>,
    /// Records that the SDK refused or abandoned.
    pub max_failed_records: Option<u64>,
    /// Time from the end of a fault until every partition acknowledges again.
    #[serde(with = "humantime_serde")]
    pub max_resume: Option<Duration>,
    /// Time from the end of a fault until full redundancy.
    #[serde(with = "humantime_serde")]
    pub max_redundancy: Option<Duration>,
    /// Time from the start of a fault until the victim's partitions acknowledge under another leader.
    #[serde(with = "humantime_serde")]
    pub max_leader_move: Option<Duration>,
    /// Leader changes of one partition.
    pub max_leader_changes: Option<u64>,
    /// p99 acknowledgement latency in the last third of a fault.
    #[serde(with = "humantime_serde")]
    pub max_settled_p99: Option<Duration>,
    /// Time from a consumer's SIGKILL until other members receive records of all its partitions.
    #[serde(with = "humantime_serde")]
    pub max_takeover: Option<Duration>,
    /// Longest time between two deliveries of a partition that kept its consumer and its leader.
    #[serde(with = "humantime_serde")]
    pub max_unmoved_pause: Option<Duration>,
    /// Longest time from the commit of a record until a consumer's ack of it is durable.
    #[serde(with = "humantime_serde")]
    pub max_effect_gap: Option<Duration>,
    /// Longest time between two acknowledgements of one partition that a Kafka producer received.
    #[serde(with = "humantime_serde")]
    pub max_kafka_gap: Option<Duration>,
}

/// Conditions that end a drill early.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Abort {
    /// A canary partition has acknowledged nothing for this long.
    #[serde(with = "humantime_serde")]
    pub gap: Duration,
    /// A node that is not a victim has been down for this long. Ignored with `allow_majority`.
    #[serde(with = "humantime_serde")]
    pub other_node_down: Duration,
    /// Full redundancy has not returned this long after a fault ended.
    #[serde(with = "humantime_serde")]
    pub recovery: Duration,
}

impl Default for Abort {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self { gap: seconds(30), other_node_down: seconds(5), recovery: seconds(300) }
    }
}

impl Plan {
    /// Reads and validates a plan file.
    ///
    /// # Errors
    /// The file cannot be read, or it is invalid. The message names the file and the key.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = std::fs::read_to_string(path).map_err(|error| Error::file("read", path, &error))?;
        Self::parse(&text).map_err(|error| Error::new(format!("{}: {error}", path.display())))
    }

    /// Parses and validates a plan.
    ///
    /// # Errors
    /// The message names the invalid key.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let plan: Self = parse_toml(text)?;
        if plan.name == WEEKLY {
            return Err(Error::invalid("name", "`weekly` is reserved for `quorate chaos weekly`"));
        }
        plan.validate()?;
        Ok(plan)
    }

    /// The same plan with every fault reduced to its short duration.
    #[must_use]
    pub fn shortened(mut self) -> Self {
        self.load.warmup = self.load.warmup.min(SHORT_MARGIN);
        self.load.cooldown = self.load.cooldown.min(SHORT_MARGIN);
        self.faults.iter_mut().for_each(Fault::shorten);
        self
    }

    /// The same plan for an installed cluster.
    ///
    /// # Errors
    /// The plan needs a private cluster. The message names the plan and the key.
    pub fn installed(self) -> Result<Self, Error> {
        let plan = Self { cluster: ClusterKind::Installed, ..self };
        plan.validate().map_err(|error| Error::new(format!("{}: {error}", plan.name)))?;
        Ok(plan)
    }

    /// The time that the plan spends on load and faults. Recovery and checks come on top.
    #[must_use]
    pub fn nominal_duration(&self) -> Duration {
        self.load.warmup + self.load.cooldown + self.faults.iter().map(Fault::total_duration).sum::<Duration>()
    }

    /// Whether any fault has this requirement.
    #[must_use]
    pub fn requires(&self, requirement: Requirement) -> bool {
        self.faults.iter().any(|fault| fault.kind.requirement() == requirement)
    }

    fn validate(&self) -> Result<(), Error> {
        let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let name_fits = (1..=48).contains(&self.name.len()) && self.name.chars().all(allowed);
        require(name_fits, "name", "use 1 to 48 lower-case letters, digits and hyphens")?;
        let installed = self.cluster == ClusterKind::Installed;
        require(!(installed && self.allow_majority), "allow_majority", "only allowed on a private cluster")?;
        let load = &self.load;
        require((10..=50_000).contains(&load.rate), "load.rate", "must be 10 to 50000 records per second")?;
        require(
            (crate::audit::payload::MIN_SIZE..=65_536).contains(&load.size),
            "load.size",
            "must be 48 to 65536 bytes",
        )?;
        require(!(installed && load.partitions.is_some()), "load.partitions", "only allowed on a private cluster")?;
        require(load.partitions.is_none_or(|count| (1..=32).contains(&count)), "load.partitions", "must be 1 to 32")?;
        require(load.warmup >= Duration::from_secs(1), "load.warmup", "must be at least 1s")?;
        for (key, duration) in [
            ("load.warmup", load.warmup),
            ("load.cooldown", load.cooldown),
            ("abort.gap", self.abort.gap),
            ("abort.other_node_down", self.abort.other_node_down),
            ("abort.recovery", self.abort.recovery),
        ] {
            require(!duration.is_zero() && duration <= MAX_DURATION, key, "must be above 0 and at most 6h")?;
        }
        require((1..=100).contains(&self.faults.len()), "faults", "a plan needs 1 to 100 faults")?;
        for (number, fault) in self.faults.iter().enumerate() {
            fault.validate(&format!("faults[{number}]"), self.cluster)?;
        }
        require(!(installed && load.tiered), "load.tiered", "only allowed on a private cluster")?;
        require(load.tiered || !self.requires(Requirement::ObjectStore), "load.tiered", "must be true for this fault")?;
        let records = (self.nominal_duration() + self.abort.recovery).as_secs_f64() * f64::from(load.rate);
        require(records <= MAX_RECORDS, "load.rate", "the drill could exceed 20 million records; lower the rate")?;
        self.validate_consumers(records)?;
        self.validate_kafka(records)
    }

    fn validate_kafka(&self, records: f64) -> Result<(), Error> {
        if self.load.kafka {
            // The audit of the SDK's group expects the records of one load only.
            require(self.load.consumers == 0, "load.consumers", "cannot be combined with `load.kafka`")?;
            let problem = "a drill with Kafka clients could exceed 2 million records; lower the rate";
            return require(records <= MAX_CONSUMED_RECORDS, "load.rate", problem);
        }
        let targets_coordinator = self.faults.iter().any(|fault| fault.targets.contains(&Target::KafkaCoordinator));
        let needs_kafka = targets_coordinator || self.objectives.max_kafka_gap.is_some();
        require(!needs_kafka, "load.kafka", "must be true for `kafka-coordinator` and `max_kafka_gap`")
    }

    fn validate_consumers(&self, records: f64) -> Result<(), Error> {
        let (consumers, objectives) = (self.load.consumers, &self.objectives);
        let kills = self.faults.iter().any(Fault::kills_consumer);
        require(consumers <= 32, "load.consumers", "must be at most 32")?;
        require(consumers >= 2 || !kills, "load.consumers", "must be at least 2 if a fault kills a consumer")?;
        require(kills || objectives.max_takeover.is_none(), "objectives.max_takeover", "no fault kills a consumer")?;
        let limits_deliveries = objectives.max_effect_gap.or(objectives.max_unmoved_pause).is_some();
        require(consumers > 0 || !limits_deliveries, "load.consumers", "an objective needs consumers")?;
        let fits = consumers == 0 || records <= MAX_CONSUMED_RECORDS;
        require(fits, "load.rate", "a drill with consumers could exceed 2 million records; lower the rate")
    }
}

fn require(condition: bool, key: &str, problem: &str) -> Result<(), Error> {
    condition.then_some(()).ok_or_else(|| Error::invalid(key, problem))
}
