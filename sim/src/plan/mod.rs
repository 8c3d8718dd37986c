//! Fault plans. A run's faults are drawn from its seed before it starts. There is one file per mode.
//!
//! Random faults alone rarely exercise some critical rules, so most modes target specific ones. To add a mode, add a
//! file with `draw` and `REQUIRED_COVERAGE`, a variant of [`Mode`], and entries in [`Mode::ALL`] and `Mode::spec`.

mod break_glass;
mod clock_drift;
mod clock_jump;
mod cloned_disk;
mod consumers;
mod corruption;
mod disk_full;
mod disk_rollback;
mod failovers;
mod fault;
mod generic;
mod groups;
mod groups_mixed;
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
mod refusals;
mod repair;
mod replica_move;
mod resume;
mod scaling;
mod slow_links;
mod sole_survivor;
mod suspend;
mod tail_loss;
mod tiering;
mod voter_restart;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub use consumers::{Consumers, Exit, GroupAction, GroupOperation};
pub(crate) use failovers::IN_FLIGHT;
pub use fault::{Fault, JointFailure, ScalingOperation, Target};
use quorate_client::core::OnRefusal;
use quorate_consensus::replica::ObserverLoss;
pub use tiering::Tiering;

use crate::model::data_node::KEYS_IN_MEMORY;
use crate::model::network::LinkConditions;
use crate::rng::SimRng;
use crate::time::Instant;

/// The fault scenario of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Random, overlapping faults.
    Generic,
    /// The leader loses the observers and one follower while the other follower restarts.
    VoterRestart,
    /// All data nodes lose power at once, during writes.
    PowerLoss,
    /// One direction is cut permanently. The other nodes must still serve.
    OneWayCut,
    /// Processes pause at any point, even between two events of one iteration.
    Pause,
    /// Observers crash, pause, are cut off or lose their quorum, sometimes while a leader fails.
    Observers,
    /// A candidate is paused between its vote requests and its election.
    LateWinner,
    /// One replica loses the flushed tail of its log while another is down.
    TailLoss,
    /// A host is rolled back to a disk snapshot while another replica is down.
    DiskRollback,
    /// A clone of a running node's disk starts on another host.
    ClonedDisk,
    /// Planned handoffs during which the target, the leader, links or observers fail.
    Handoff,
    /// Disks are wiped and replicas replaced, along with other faults.
    Repair,
    /// A leader fails before it leaves joint consensus.
    JointConsensus,
    /// An observer loses its disk or the tail of its log.
    ObserverDataLoss,
    /// Disks temporarily fill up.
    DiskFull,
    /// The observers are down for longer than a lease, and leaders continue without them.
    ReadIndex,
    /// Stored data is corrupted.
    Corruption,
    /// Replicas move to a fourth node, on request or because their node is lost.
    Move,
    /// All observers lose their disks, and the directory is rebuilt from the data nodes.
    Rebuild,
    /// Too few replicas may vote, and an operator issues a break-glass permit.
    BreakGlass,
    /// Two of three disks are lost, and an operator recovers from the third.
    SoleSurvivor,
    /// The application is killed and resumes its named producer.
    Resume,
    /// Leaders fail one after another while one producer has many records in flight.
    Failovers,
    /// The topic is deleted and re-created with the same name.
    RecreateTopic,
    /// Wall clocks jump forward or back by days.
    ClockJump,
    /// All hosts are suspended for longer than the retention period.
    Suspend,
    /// The links of the leader, of a follower or of all nodes become lossy, slow or bandwidth-limited.
    SlowLinks,
    /// Members of consumer groups and leaders fail, and an operator resets groups.
    Groups,
    /// Consumer groups run in the scenario of another mode.
    GroupsMixed,
    /// An operator rebalances the cluster and removes a node.
    Scaling,
    /// A tiered topic runs in the scenario of another mode, while the object store fails.
    Tiering,
    /// Single records are refused, and the producer halts their record keys.
    Refusals,
    /// Hours without faults. Not part of the rotation; selected by `--quiet`.
    Quiet,
    /// Clocks drift beyond their bound. Invariants that need no clock must still hold.
    ClockDrift,
}

type Draw = fn(&mut SimRng) -> Plan;

impl Mode {
    /// All modes that inject faults. The order determines which mode a seed runs.
    pub const ALL: [Self; 33] = [
        Self::Generic,
        Self::VoterRestart,
        Self::PowerLoss,
        Self::OneWayCut,
        Self::Pause,
        Self::Observers,
        Self::LateWinner,
        Self::TailLoss,
        Self::DiskRollback,
        Self::ClonedDisk,
        Self::Handoff,
        Self::Repair,
        Self::JointConsensus,
        Self::ObserverDataLoss,
        Self::DiskFull,
        Self::ReadIndex,
        Self::ClockDrift,
        Self::Corruption,
        Self::Move,
        Self::Rebuild,
        Self::BreakGlass,
        Self::SoleSurvivor,
        Self::Resume,
        Self::Failovers,
        Self::RecreateTopic,
        Self::ClockJump,
        Self::Suspend,
        Self::SlowLinks,
        Self::Groups,
        Self::GroupsMixed,
        Self::Scaling,
        Self::Tiering,
        Self::Refusals,
    ];

    /// Returns the mode's name, its plan generator and its required coverage.
    fn spec(self) -> (&'static str, Draw, &'static [&'static str]) {
        match self {
            Self::Generic => ("generic", generic::draw, generic::REQUIRED_COVERAGE),
            Self::VoterRestart => ("voter-restart", voter_restart::draw, voter_restart::REQUIRED_COVERAGE),
            Self::PowerLoss => ("power-loss", power_loss::draw, power_loss::REQUIRED_COVERAGE),
            Self::OneWayCut => ("one-way-cut", one_way_cut::draw, one_way_cut::REQUIRED_COVERAGE),
            Self::Pause => ("pause", pause::draw, pause::REQUIRED_COVERAGE),
            Self::Observers => ("observers", observers::draw, observers::REQUIRED_COVERAGE),
            Self::LateWinner => ("late-winner", late_winner::draw, late_winner::REQUIRED_COVERAGE),
            Self::TailLoss => ("tail-loss", tail_loss::draw, tail_loss::REQUIRED_COVERAGE),
            Self::DiskRollback => ("disk-rollback", disk_rollback::draw, disk_rollback::REQUIRED_COVERAGE),
            Self::ClonedDisk => ("cloned-disk", cloned_disk::draw, cloned_disk::REQUIRED_COVERAGE),
            Self::Handoff => ("handoff", handoff::draw, handoff::REQUIRED_COVERAGE),
            Self::Repair => ("repair", repair::draw, repair::REQUIRED_COVERAGE),
            Self::JointConsensus => ("joint-consensus", joint_consensus::draw, joint_consensus::REQUIRED_COVERAGE),
            Self::ObserverDataLoss => {
                ("observer-data-loss", observer_data_loss::draw, observer_data_loss::REQUIRED_COVERAGE)
            }
            Self::DiskFull => ("disk-full", disk_full::draw, disk_full::REQUIRED_COVERAGE),
            Self::ReadIndex => ("read-index", read_index::draw, read_index::REQUIRED_COVERAGE),
            Self::Corruption => ("corruption", corruption::draw, corruption::REQUIRED_COVERAGE),
            Self::Move => ("move", replica_move::draw, replica_move::REQUIRED_COVERAGE),
            Self::Rebuild => ("rebuild", rebuild::draw, rebuild::REQUIRED_COVERAGE),
            Self::BreakGlass => ("break-glass", break_glass::draw, break_glass::REQUIRED_COVERAGE),
            Self::SoleSurvivor => ("sole-survivor", sole_survivor::draw, sole_survivor::REQUIRED_COVERAGE),
            Self::Resume => ("resume", resume::draw, resume::REQUIRED_COVERAGE),
            Self::Failovers => (
                "failovers",
                |rng| failovers::plan(12, failovers::FEW_IN_FLIGHT, false, rng),
                failovers::REQUIRED_COVERAGE,
            ),
            Self::RecreateTopic => ("recreate-topic", recreate_topic::draw, recreate_topic::REQUIRED_COVERAGE),
            Self::ClockJump => ("clock-jump", clock_jump::draw, clock_jump::REQUIRED_COVERAGE),
            Self::Suspend => ("suspend", suspend::draw, suspend::REQUIRED_COVERAGE),
            Self::SlowLinks => ("slow-links", slow_links::draw, slow_links::REQUIRED_COVERAGE),
            Self::Groups => ("groups", groups::draw, groups::REQUIRED_COVERAGE),
            Self::GroupsMixed => ("groups-mixed", groups_mixed::draw, groups_mixed::REQUIRED_COVERAGE),
            Self::Scaling => ("scaling", scaling::draw, scaling::REQUIRED_COVERAGE),
            Self::Tiering => ("tiering", tiering::draw, tiering::REQUIRED_COVERAGE),
            Self::Refusals => ("refusals", refusals::draw, refusals::REQUIRED_COVERAGE),
            Self::Quiet => ("quiet", |_| quiet::plan(Duration::from_secs(60), quiet::BackgroundLoad::None), &[]),
            Self::ClockDrift => ("clock-drift", clock_drift::draw, clock_drift::REQUIRED_COVERAGE),
        }
    }

    /// Returns the coverage counters that a batch of this mode's runs must hit.
    #[must_use]
    pub fn required_coverage(self) -> &'static [&'static str] {
        self.spec().2
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.spec().0)
    }
}

impl FromStr for Mode {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().chain([Self::Quiet]).find(|mode| mode.spec().0 == text);
        found.ok_or_else(|| {
            let names: Vec<&str> = Self::ALL.iter().map(|mode| mode.spec().0).collect();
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
    pub conditions: LinkConditions,
    /// Maximum clock drift, in parts per million.
    pub drift_ppm: i64,
    /// Leaders have small queues, and their shells refuse random publishes with `BUSY`, even between accepted ones.
    pub overloaded: bool,
    /// Intervals in which nothing is sent, so that the logs stay equal.
    pub idle_intervals: Vec<(Instant, Instant)>,
    /// Constant background load on the hosts.
    pub background_load: quiet::BackgroundLoad,
    /// Idempotency keys that each partition keeps in memory.
    pub keys_in_memory: usize,
    /// The application's maximum batch size, in bytes.
    pub batch_bytes: u32,
    /// The leaders' behaviour when the observers are unreachable (L6).
    pub observer_loss: ObserverLoss,
    /// There is a fourth data node, in a fault domain of its own.
    pub spare: bool,
    /// The application uses a named producer. It exits on any error or is killed, and then resumes.
    pub named: bool,
    /// The application's delivery timeout, if not the SDK's default.
    pub delivery_timeout: Option<Duration>,
    /// The producer's policy for refused records. If it halts, the application also sends records that have expired.
    pub on_refusal: OnRefusal,
    /// The consumer groups, if the run has any.
    pub consumers: Option<Consumers>,
    /// The settings of tiered storage, if the topic uses it.
    pub tiering: Option<Tiering>,
    /// The mode from which the faults are taken, if it is not the run's own. Its settings and checks apply too.
    pub scenario: Option<Mode>,
}

/// Clock drift within the assumed bound. Real quartz clocks drift by at most 100 ppm.
const DRIFT_PPM: i64 = 1_000;
/// Time from healing to the last record. Records sent in its last half second must be acknowledged.
const HEALTHY_PERIOD: Duration = Duration::from_secs(9);
/// Time allowed for the last outcomes to arrive.
const DRAIN_TIME: Duration = Duration::from_secs(6);

const MS: fn(u64) -> Duration = Duration::from_millis;

fn at(ms: u64) -> Instant {
    Instant::default() + MS(ms)
}

impl Plan {
    /// Draws the plan of a mode.
    #[must_use]
    pub fn draw(mode: Mode, rng: &mut SimRng) -> Self {
        let mut plan = (mode.spec().1)(rng);
        plan.faults.sort_by_key(|(when, _)| *when);
        plan
    }

    /// Plans `count` consecutive failovers. With a short timeout, the application abandons records in many of them, and
    /// some leaders fail without an exit notice.
    #[must_use]
    pub fn failovers(count: u64, short_timeout: bool, rng: &mut SimRng) -> Self {
        let deadline = short_timeout.then_some(failovers::SHORT_TIMEOUT);
        Self { delivery_timeout: deadline, ..failovers::plan(count, failovers::IN_FLIGHT, short_timeout, rng) }
    }

    /// Creates a plan whose faults all heal by `heal` ms.
    fn healing(faults: Vec<(Instant, Fault)>, heal: u64, conditions: LinkConditions) -> Self {
        let heal_at = at(heal);
        let stop = heal_at + HEALTHY_PERIOD;
        Self {
            faults,
            heal_at: Some(heal_at),
            stop,
            end: stop + DRAIN_TIME,
            conditions,
            drift_ppm: DRIFT_PPM,
            overloaded: false,
            idle_intervals: Vec::new(),
            background_load: quiet::BackgroundLoad::None,
            keys_in_memory: KEYS_IN_MEMORY,
            batch_bytes: 1 << 10,
            observer_loss: ObserverLoss::default(),
            spare: false,
            named: false,
            delivery_timeout: None,
            on_refusal: OnRefusal::Continue,
            consumers: None,
            tiering: None,
            scenario: None,
        }
    }
}

/// Returns the given conditions in six of ten runs, and a healthy network otherwise.
fn usually(rng: &mut SimRng, conditions: LinkConditions) -> LinkConditions {
    if rng.per_mille(600) {
        conditions
    } else {
        LinkConditions::HEALTHY
    }
}
