//! One simulated run: three data nodes, three observers, a client, a network and a fault plan, in virtual time on one
//! thread. The cores are production code; this module stands in for their shells.
//!
//! - `event`, `payload`, `event_queue`: scheduling and dispatch.
//! - `node`, `observer`, `connections`: the shells of the servers and the streams between them.
//! - `workload`: the applications that publish, consume, read and look up keys.
//! - `faults`: fault injection and the simulated operator.
//! - `final_checks`: the invariants that are checked when the run ends.

mod connections;
mod event;
mod event_queue;
mod faults;
mod final_checks;
mod node;
mod observer;
mod payload;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::core::routes::TopicRoutes;
use quorate_consensus::timing::Timing;
use quorate_proto::ids::{Incarnation, NodeId, RaftGroupId, ReplicaId, Term, Ticket};

pub use crate::hosts::{NODES, OBSERVERS, SPARE};
pub(crate) use event::{publish_event, Event, Message, PendingPublish, PublishMessage};

use event_queue::EventQueue;

use crate::checker::{Checkers, Violation, NEEDS_BOUNDED_CLOCKS};
use crate::coverage::Coverage;
use crate::model::client::Client;
use crate::model::data_node::DataNode;
use crate::model::network::{Host, LinkConditions, Network};
use crate::model::object_store::ObjectStore;
use crate::model::observer_node::ObserverNode;
use crate::model::stream::Stream;
use crate::plan::{JointFailure, Mode, Plan};
use crate::rng::SimRng;
use crate::time::{HostClock, Instant};
use crate::trace::{Trace, TraceMode};

/// The data nodes including the spare, which has its own fault domain and starts after the topic is created.
const WITH_SPARE: [NodeId; 4] = [NODES[0], NODES[1], NODES[2], SPARE];
/// The topic of a run.
pub const TOPIC: &str = "default/orders";
/// Its number of partitions.
pub const PARTITIONS: u32 = 2;
/// The assumed bound on clock drift, in parts per million. Above it, only clock-independent invariants are checked.
const MAX_DRIFT_PPM: i64 = 10_000;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct RunResult {
    /// The seed.
    pub seed: u64,
    /// The mode.
    pub mode: Mode,
    /// The first violation, if any.
    pub violation: Option<Violation>,
    /// What was exercised.
    pub coverage: Coverage,
    /// Hash of the trace.
    pub digest: String,
}

/// The state of one run.
#[derive(Debug)]
pub struct World {
    /// The mode whose settings and checks apply. It differs from `requested` if the plan has another scenario.
    pub(crate) mode: Mode,
    requested: Mode,
    pub(crate) plan: Plan,
    pub(crate) now: Instant,
    pub(crate) rng: SimRng,
    pub(crate) net: Network,
    pub(crate) store: ObjectStore,
    pub(crate) timing: Timing,
    queue: EventQueue,
    pub(crate) nodes: BTreeMap<NodeId, DataNode>,
    pub(crate) observers: BTreeMap<NodeId, ObserverNode>,
    pub(crate) client: Client,
    pub(crate) streams: BTreeMap<u64, Stream<Message>>,
    pub(crate) next_id: u64,
    /// Publishes that await a response from a node.
    pub(crate) tickets: BTreeMap<(NodeId, Ticket), PendingPublish>,
    pub(crate) acked_exits: BTreeMap<NodeId, Incarnation>,
    /// Exit notices in flight.
    pub(crate) notices: BTreeMap<Ticket, (NodeId, Incarnation)>,
    pub(crate) newest_routes: Option<(u64, Arc<TopicRoutes>)>,
    /// Stream and read ID of each read at a node, by ticket.
    pub(crate) read_tickets: BTreeMap<(NodeId, Ticket), (u64, u64)>,
    pub(crate) reads: BTreeMap<u64, (RaftGroupId, NodeId, Instant)>,
    /// Key lookups and resolves in flight.
    pub(crate) key_requests: workload::key_lookups::KeyRequests,
    /// Clock jumps and suspends so far.
    pub(crate) clocks: faults::clocks::Clocks,
    /// Startup state of the application with a named producer.
    pub(crate) application: workload::named_producer::Application,
    /// The members of the consumer groups.
    pub(crate) consumers: workload::groups::GroupWorkload,
    /// Changes of the access policy, in the runs that have them.
    pub(crate) access: Option<workload::access::AccessWorkload>,
    /// Node of each replica.
    pub(crate) members: BTreeMap<ReplicaId, NodeId>,
    /// Replica that each node hosts of each group.
    pub(crate) hosted: BTreeMap<(NodeId, RaftGroupId), ReplicaId>,
    /// Group of each partition, once known.
    pub(crate) groups: Vec<RaftGroupId>,
    /// When each group's leader was last elected or handed off.
    pub(crate) leader_changed_at: BTreeMap<RaftGroupId, Instant>,
    /// ID of the next topic. All topics have the same name.
    pub(crate) next_topic_id: u64,
    /// The leader whose own links were impaired.
    pub(crate) slow_leader: Option<NodeId>,
    /// Pause the next candidate for this long.
    pub(crate) pause_candidate: Option<Duration>,
    /// Fail the next leader that enters joint consensus.
    pub(crate) joint_failure: Option<(Duration, JointFailure)>,
    /// The simulated operator, who follows the runbooks.
    pub(crate) operator: Option<faults::operator::Operator>,
    /// Elections won in the current iteration. They are checked after its writes.
    pub(crate) elected: Vec<(RaftGroupId, NodeId, Term)>,
    pub(crate) checkers: Checkers,
    pub(crate) trace: Trace,
    pub(crate) coverage: Coverage,
    pub(crate) violation: Option<Violation>,
    pub(crate) healed: Option<Instant>,
    pub(crate) fault_began: Option<Instant>,
    pub(crate) client_wake: Instant,
    /// Since when every sent record has had an outcome.
    pub(crate) settled: Option<Instant>,
    seed: u64,
}

/// Shortens the timeouts that would otherwise outlast a run: the repair delay, and a rebuild's 13 s wait for old leases
/// and permits to expire.
fn timing_of(mode: Mode) -> Timing {
    let (ms, usual) = (Duration::from_millis, Timing::default());
    let repairs = Timing { repair_after: ms(1_500), ..usual.clone() };
    match mode {
        Mode::Repair
        | Mode::JointConsensus
        | Mode::Corruption
        | Mode::Move
        | Mode::Scaling
        | Mode::BreakGlass
        | Mode::SoleSurvivor => repairs,
        Mode::Rebuild => Timing { lease: ms(4_000), lease_renew: ms(2_000), permit_valid: ms(2_000), ..repairs },
        _ => usual,
    }
}

impl World {
    /// Creates a run, fully determined by the seed and the mode.
    #[must_use]
    pub fn new(seed: u64, mode: Mode, lines: TraceMode) -> Self {
        let mut rng = SimRng::new(seed);
        let plan = Plan::draw(mode, &mut rng);
        Self::with(seed, mode, plan, rng, lines)
    }

    /// Creates a fault-free run.
    #[must_use]
    pub fn quiet(seed: u64, plan: Plan, lines: TraceMode) -> Self {
        Self::with(seed, Mode::Quiet, plan, SimRng::new(seed), lines)
    }

    /// Creates a run of `count` consecutive failovers with one producer.
    #[must_use]
    pub fn failovers(seed: u64, count: u64, short_timeout: bool, lines: TraceMode) -> Self {
        let mut rng = SimRng::new(seed);
        let plan = Plan::failovers(count, short_timeout, &mut rng);
        Self::with(seed, Mode::Failovers, plan, rng, lines)
    }

    fn with(seed: u64, requested: Mode, plan: Plan, mut rng: SimRng, lines: TraceMode) -> Self {
        let mode = plan.scenario.unwrap_or(requested);
        let drift = plan.drift_ppm;
        let mut clock = || {
            let rate = i64::try_from(rng.between(0, 2 * drift.unsigned_abs())).expect("small") - drift;
            HostClock::new(rng.between(1_000_000_000_000, 9_000_000_000_000), rate)
        };
        let (overloaded, loss, keys_in_memory) = (plan.overloaded, plan.observer_loss, plan.keys_in_memory);
        let nodes = NODES
            .map(|id| (id, DataNode { overloaded, observer_loss: loss, keys_in_memory, ..DataNode::new(id, clock()) }));
        let observers = OBSERVERS.map(|id| (id, ObserverNode::new(id, clock())));
        let mut client = Client::new(clock());
        (client.batch_bytes, client.delivery_timeout) = (plan.batch_bytes, plan.delivery_timeout);
        client.on_refusal = plan.on_refusal;
        let mut nodes = BTreeMap::from(nodes);
        if plan.spare {
            nodes.insert(SPARE, DataNode { observer_loss: plan.observer_loss, ..DataNode::new(SPARE, clock()) });
        }
        let mut world = Self {
            mode,
            requested,
            plan,
            now: Instant::default(),
            rng,
            net: Network::new(LinkConditions::HEALTHY),
            store: ObjectStore::default(),
            timing: timing_of(mode),
            queue: EventQueue::default(),
            nodes,
            observers: observers.into(),
            client,
            streams: BTreeMap::new(),
            next_id: 1,
            tickets: BTreeMap::new(),
            acked_exits: BTreeMap::new(),
            notices: BTreeMap::new(),
            newest_routes: None,
            read_tickets: BTreeMap::new(),
            reads: BTreeMap::new(),
            key_requests: workload::key_lookups::KeyRequests::default(),
            clocks: faults::clocks::Clocks::default(),
            application: workload::named_producer::Application::default(),
            consumers: workload::groups::GroupWorkload::default(),
            access: workload::access::AccessWorkload::for_run(mode, seed),
            members: BTreeMap::new(),
            hosted: BTreeMap::new(),
            groups: Vec::new(),
            leader_changed_at: BTreeMap::new(),
            next_topic_id: 43,
            slow_leader: None,
            pause_candidate: None,
            joint_failure: None,
            operator: None,
            elected: Vec::new(),
            checkers: Checkers::default(),
            trace: Trace::new(lines),
            coverage: Coverage::default(),
            violation: None,
            healed: None,
            fault_began: None,
            client_wake: Instant(u64::MAX),
            settled: None,
            seed,
        };
        world.set_up();
        world
    }

    fn set_up(&mut self) {
        for id in OBSERVERS {
            self.after(Duration::ZERO, Event::Start(Host::Observer(id.0)));
        }
        for id in NODES {
            self.after(Duration::from_millis(100), Event::Start(Host::Node(id.0)));
        }
        if self.plan.spare {
            self.after(Duration::from_millis(2_000), Event::Start(Host::Node(SPARE.0)));
        }
        self.after(Duration::from_millis(150), Event::PollConnections);
        self.after(Duration::from_millis(1_500), Event::Produce);
        self.after(Duration::from_millis(1_500), Event::Read);
        if matches!(self.mode, Mode::ClockJump | Mode::Suspend) {
            // Also replay and look up old records.
            self.client.recent = usize::MAX;
        }
        if self.plan.named {
            // No other workload replays or voids its records, so all of them must reach the log.
            self.application.named = true;
            self.client.named = true;
            self.after(Duration::from_millis(1_400), Event::Launch(0));
        } else if self.plan.delivery_timeout.is_some() {
            // Include the abandoned records in the lookups.
            self.client.recent = 2 * crate::plan::IN_FLIGHT as usize;
            self.after(Duration::from_millis(1_800), Event::ResolveAbandoned);
            self.after(Duration::from_millis(1_800), Event::LookUpKey);
        } else if !matches!(self.mode, Mode::Failovers | Mode::RecreateTopic) {
            self.after(Duration::from_millis(2_500), Event::Replay);
            self.after(Duration::from_millis(1_800), Event::LookUpKey);
        }
        if let Some(scenario) = self.plan.scenario {
            self.log(format_args!("the scenario is {scenario}"));
        }
        self.set_up_consumers();
        self.set_up_tiering();
        if self.access.is_some() {
            self.after(Duration::from_millis(1_500), Event::ChangeAccess);
        }
        for (at, fault) in self.plan.faults.clone() {
            self.at(at, Event::Fault(fault));
        }
        if let Some(at) = self.plan.heal_at {
            self.at(at, Event::Heal);
        }
    }

    /// Runs to the end or to the first violation.
    #[must_use]
    pub fn run(mut self) -> RunResult {
        while let Some((at, what)) = self.queue.pop() {
            if at > self.plan.end || self.violation.is_some() || self.is_over() {
                break;
            }
            self.now = at;
            self.dispatch(what);
        }
        self.finish();
        RunResult {
            seed: self.seed,
            mode: self.requested,
            violation: self.violation,
            coverage: self.coverage,
            digest: self.trace.digest(),
        }
    }

    pub(crate) fn at(&mut self, at: Instant, what: Event) {
        self.queue.push(at.max(self.now), what);
    }

    pub(crate) fn after(&mut self, duration: Duration, what: Event) {
        self.at(self.now + duration, what);
    }

    pub(crate) fn fresh_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Returns all data nodes of the run.
    pub(crate) fn data_nodes(&self) -> &'static [NodeId] {
        &WITH_SPARE[..self.nodes.len()]
    }

    pub(crate) fn node_mut(&mut self, id: NodeId) -> &mut DataNode {
        self.nodes.get_mut(&id).expect("data nodes are fixed")
    }

    pub(crate) fn observer_mut(&mut self, id: NodeId) -> &mut ObserverNode {
        self.observers.get_mut(&id).expect("observers are fixed")
    }

    /// Records the first violation.
    pub(crate) fn check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            if self.plan.drift_ppm > MAX_DRIFT_PPM && NEEDS_BOUNDED_CLOCKS.contains(&violation.checker) {
                self.coverage.count(format!("expected with excess drift: {}", violation.checker));
                return;
            }
            self.trace.line(self.now, format_args!("VIOLATION {violation}"));
            self.violation.get_or_insert(violation);
        }
    }

    pub(crate) fn log(&mut self, text: std::fmt::Arguments<'_>) {
        self.trace.line(self.now, text);
    }
}
