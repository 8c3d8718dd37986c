//! Fault plans. A run's faults are drawn from its seed before it starts. There is one file per mode.
//!
//! Random faults alone rarely exercise some critical rules, so most modes target specific ones. To add a mode, add a
//! file with `draw` and `REQUIRED_COVERAGE`, a variant of [`Mode`], and entries in [`Mode::ALL`] and `Mode::spec`.

mod break_glass;
mod clock_drift;
mod clock_jump;
mod cloned_disk;
mod corruption;
mod disk_full;
mod disk_rollback;
mod failovers;
mod fault;
mod generic;
mod handoff;
mod joint_consensus;
mod late_winner;
mod observer_data_loss;
mod observers;
mod one_way_cut;
mod pause;
mod power_loss;
pub mod quiet;
mod read_index;
mod rebuild;
mod recreate_topic;
mod repair;
mod replica_move;
mod resume;
mod slow_links;
mod sole_survivor;
mod suspend;
mod tail_loss;
mod voter_restart;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub(crate) use failovers::IN_FLIGHT;
pub use fault::{Fault, Hold, Target};
use quorate_consensus::replica::ObserverLoss;

use crate::model::data_node::KEYS_IN_MEMORY;
use crate::model::network::Weather;
use crate::rng::Chance;
use crate::time::Instant;

/// The fault scenario of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Random, overlapping faults.
    Generic,
    /// The leader loses the observers and one follower while the other follower restarts.
    Amnesia,
    /// All data nodes lose power at once, during writes.
    Blackout,
    /// One direction is cut permanently. The other nodes must still serve.
    Deaf,
    /// Processes pause at any point, even between two events of one iteration.
    Pause,
    /// Observers crash, pause, are cut off or lose their quorum, sometimes while a leader fails.
    Observers,
    /// A candidate is paused between its vote requests and its election.
    Winner,
    /// One replica loses the flushed tail of its log while another is down.
    Tail,
    /// A host is rolled back to a disk snapshot while another replica is down.
    PutBack,
    /// A clone of a running node's disk starts on another host.
    Copied,
    /// Planned handoffs during which the target, the leader, links or observers fail.
    Handoff,
    /// Disks are wiped and replicas replaced, along with other faults.
    Repair,
    /// A leader fails before it leaves joint consensus.
    Joint,
    /// An observer loses its disk or the tail of its log.
    Forget,
    /// Disks temporarily fill up.
    Full,
    /// The observers are down for longer than a lease, and leaders continue without them.
    ReadIndex,
    /// Stored data is corrupted.
    Damage,
    /// Replicas move to a fourth node, on request or because their node is lost.
    Move,
    /// All observers lose their disks, and the directory is rebuilt from the data nodes.
    Rebuild,
    /// Too few replicas may vote, and an operator issues a break-glass permit.
    Operator,
    /// Two of three disks are lost, and an operator recovers from the third.
    Survivor,
    /// The application is killed and resumes its named producer.
    Resume,
    /// Leaders fail one after another while one producer has many records in flight.
    Failovers,
    /// The topic is deleted and re-created with the same name.
    Namesake,
    /// Wall clocks jump forward or back by days.
    Leap,
    /// All hosts are suspended for longer than the retention period.
    Sleep,
    /// The links of the leader, of a follower or of all nodes become lossy, slow or bandwidth-limited.
    SlowLinks,
    /// Hours without faults. Not part of the rotation; selected by `--quiet`.
    Quiet,
    /// Clocks drift beyond their bound. Invariants that need no clock must still hold.
    Drift,
}

type Draw = fn(&mut Chance) -> Plan;

impl Mode {
    /// All modes that inject faults. The order determines which mode a seed runs.
    pub const ALL: [Self; 28] = [
        Self::Generic,
        Self::Amnesia,
        Self::Blackout,
        Self::Deaf,
        Self::Pause,
        Self::Observers,
        Self::Winner,
        Self::Tail,
        Self::PutBack,
        Self::Copied,
        Self::Handoff,
        Self::Repair,
        Self::Joint,
        Self::Forget,
        Self::Full,
        Self::ReadIndex,
        Self::Drift,
        Self::Damage,
        Self::Move,
        Self::Rebuild,
        Self::Operator,
        Self::Survivor,
        Self::Resume,
        Self::Failovers,
        Self::Namesake,
        Self::Leap,
        Self::Sleep,
        Self::SlowLinks,
    ];

    /// Returns the mode's name, its plan generator and its required coverage.
    fn parts(self) -> (&'static str, Draw, &'static [&'static str]) {
        match self {
            Self::Generic => ("generic", generic::draw, generic::EXERCISES),
            Self::Amnesia => ("voter-restart", voter_restart::draw, voter_restart::EXERCISES),
            Self::Blackout => ("power-loss", power_loss::draw, power_loss::EXERCISES),
            Self::Deaf => ("one-way-cut", one_way_cut::draw, one_way_cut::EXERCISES),
            Self::Pause => ("pause", pause::draw, pause::EXERCISES),
            Self::Observers => ("observers", observers::draw, observers::EXERCISES),
            Self::Winner => ("late-winner", late_winner::draw, late_winner::EXERCISES),
            Self::Tail => ("tail-loss", tail_loss::draw, tail_loss::EXERCISES),
            Self::PutBack => ("disk-rollback", disk_rollback::draw, disk_rollback::EXERCISES),
            Self::Copied => ("cloned-disk", cloned_disk::draw, cloned_disk::EXERCISES),
            Self::Handoff => ("handoff", handoff::draw, handoff::EXERCISES),
            Self::Repair => ("repair", repair::draw, repair::EXERCISES),
            Self::Joint => ("joint-consensus", joint_consensus::draw, joint_consensus::EXERCISES),
            Self::Forget => ("observer-data-loss", observer_data_loss::draw, observer_data_loss::EXERCISES),
            Self::Full => ("disk-full", disk_full::draw, disk_full::EXERCISES),
            Self::ReadIndex => ("read-index", read_index::draw, read_index::EXERCISES),
            Self::Damage => ("corruption", corruption::draw, corruption::EXERCISES),
            Self::Move => ("move", replica_move::draw, replica_move::EXERCISES),
            Self::Rebuild => ("rebuild", rebuild::draw, rebuild::EXERCISES),
            Self::Operator => ("break-glass", break_glass::draw, break_glass::EXERCISES),
            Self::Survivor => ("sole-survivor", sole_survivor::draw, sole_survivor::EXERCISES),
            Self::Resume => ("resume", resume::draw, resume::EXERCISES),
            Self::Failovers => (
                "failovers",
                |chance| failovers::plan(12, failovers::FEW_IN_FLIGHT, false, chance),
                failovers::EXERCISES,
            ),
            Self::Namesake => ("recreate-topic", recreate_topic::draw, recreate_topic::EXERCISES),
            Self::Leap => ("clock-jump", clock_jump::draw, clock_jump::EXERCISES),
            Self::Sleep => ("suspend", suspend::draw, suspend::EXERCISES),
            Self::SlowLinks => ("slow-links", slow_links::draw, slow_links::EXERCISES),
            Self::Quiet => ("quiet", |_| quiet::plan(Duration::from_secs(60), quiet::Burden::None), &[]),
            Self::Drift => ("clock-drift", clock_drift::draw, clock_drift::EXERCISES),
        }
    }

    /// Returns the coverage counters that a batch of this mode's runs must hit.
    #[must_use]
    pub fn exercises(self) -> &'static [&'static str] {
        self.parts().2
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.parts().0)
    }
}

impl FromStr for Mode {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().chain([Self::Quiet]).find(|mode| mode.parts().0 == text);
        found.ok_or_else(|| {
            let names: Vec<&str> = Self::ALL.iter().map(|mode| mode.parts().0).collect();
            format!("unknown mode `{text}`; the modes are {}", names.join(", "))
        })
    }
}

/// The faults and settings of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The faults, in time order.
    pub faults: Vec<(Instant, Fault)>,
    /// When all faults heal; `None` if they last to the end.
    pub heal_at: Option<Instant>,
    /// When the workload stops sending.
    pub stop: Instant,
    /// When the run ends at the latest.
    pub end: Instant,
    /// Network conditions from the first fault on.
    pub weather: Weather,
    /// Maximum clock drift, in parts per million.
    pub drift_ppm: i64,
    /// Leaders have small queues, and their shells refuse random publishes with `BUSY`, even between accepted ones.
    pub tight: bool,
    /// Intervals in which nothing is sent, so that the logs stay equal.
    pub quiet: Vec<(Instant, Instant)>,
    /// Constant background load on the hosts.
    pub burden: quiet::Burden,
    /// Idempotency keys that each partition keeps in memory.
    pub keys_in_memory: usize,
    /// The application's maximum batch size, in bytes.
    pub batch_bytes: u32,
    /// The leaders' behaviour when the observers are unreachable (L6).
    pub loss: ObserverLoss,
    /// There is a fourth data node, in a fault domain of its own.
    pub spare: bool,
    /// The application uses a named producer. It exits on any error or is killed, and then resumes.
    pub named: bool,
    /// The application's delivery timeout, if not the SDK's default.
    pub deadline: Option<Duration>,
}

/// Clock drift within the assumed bound. Real quartz clocks drift by at most 100 ppm.
const DRIFT_PPM: i64 = 1_000;
/// Time from healing to the last record. Records sent in its last half second must be acknowledged.
const HEALTHY: Duration = Duration::from_secs(9);
/// Time allowed for the last outcomes to arrive.
const REST: Duration = Duration::from_secs(6);

const MS: fn(u64) -> Duration = Duration::from_millis;

fn at(ms: u64) -> Instant {
    Instant::default() + MS(ms)
}

impl Plan {
    /// Draws the plan of a mode.
    #[must_use]
    pub fn draw(mode: Mode, chance: &mut Chance) -> Self {
        let mut plan = (mode.parts().1)(chance);
        plan.faults.sort_by_key(|(when, _)| *when);
        plan
    }

    /// Plans `count` consecutive failovers. With a short timeout, the application abandons records in many of them, and
    /// some leaders fail without an exit notice.
    #[must_use]
    pub fn failovers(count: u64, impatient: bool, chance: &mut Chance) -> Self {
        let deadline = impatient.then_some(failovers::IMPATIENT);
        Self { deadline, ..failovers::plan(count, failovers::IN_FLIGHT, impatient, chance) }
    }

    /// Creates a plan whose faults all heal by `heal` ms.
    fn healing(faults: Vec<(Instant, Fault)>, heal: u64, weather: Weather) -> Self {
        let heal_at = at(heal);
        let stop = heal_at + HEALTHY;
        Self {
            faults,
            heal_at: Some(heal_at),
            stop,
            end: stop + REST,
            weather,
            drift_ppm: DRIFT_PPM,
            tight: false,
            quiet: Vec::new(),
            burden: quiet::Burden::None,
            keys_in_memory: KEYS_IN_MEMORY,
            batch_bytes: 1 << 10,
            loss: ObserverLoss::default(),
            spare: false,
            named: false,
            deadline: None,
        }
    }
}

/// Returns the given conditions in six of ten runs, and a healthy network otherwise.
fn often(chance: &mut Chance, weather: Weather) -> Weather {
    if chance.one_in(600) {
        weather
    } else {
        Weather::CALM
    }
}
