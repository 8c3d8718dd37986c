//! The conditions under which a drill refuses to inject a fault.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use quorate_client::admin::NodeDescription;
use quorate_client::Client;
use rand::rngs::StdRng;
use rand::SeedableRng;

use super::injector::{actions, check_local_victim};
use super::topology::{is_observer, summarise, Topology};
use crate::cluster::{network, volume};
use crate::drill::config::{Config, Host, Schedule};
use crate::drill::plan::{ClusterKind, Fault, FaultKind, Plan, Requirement, Target};
use crate::drill::report::{Skip, SkipCause};
use crate::Error;

/// A cluster counts as unhealthy if no sample within this time is healthy. One sample may catch a planned handoff.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);
/// Time allowed for setup and recovery when a drill is fitted in before a blackout.
const BLACKOUT_MARGIN: Duration = Duration::from_secs(120);

impl SkipCause {
    pub(super) fn because(self, reason: impl ToString) -> Skip {
        Skip { cause: self, reason: reason.to_string() }
    }
}

/// The time that must be free of blackouts for this plan to start.
#[must_use]
pub fn reserved_time(plan: &Plan) -> Duration {
    plan.nominal_duration() + BLACKOUT_MARGIN
}

pub(super) fn check_blackout(schedule: &Schedule, plan: &Plan) -> Result<(), Skip> {
    let Some(blackout) = schedule.blackout(Timestamp::now(), reserved_time(plan)) else { return Ok(()) };
    let [from, to] = [blackout.start, blackout.end].map(|at| at.to_zoned(schedule.zone()).strftime("%a %H:%M %Z"));
    Err(SkipCause::Blackout.because(format!("the drill would overlap the blackout from {from} to {to}")))
}

/// Checks that this machine can run the plan's load and inject its faults.
pub(super) fn check_machine(plan: &Plan) -> Result<(), Skip> {
    let networks = plan.requires(Requirement::Networks).then(network::unavailable).flatten();
    let volumes = || plan.requires(Requirement::Volumes).then(volume::unavailable).flatten();
    let kafka = || plan.load.kafka.then(crate::kafka::unavailable).flatten();
    networks.or_else(volumes).or_else(kafka).map_or(Ok(()), |reason| Err(SkipCause::Unsupported.because(reason)))
}

/// Returns a snapshot in which the cluster is fully healthy.
pub(super) async fn wait_until_healthy(client: &Client) -> Result<Topology, Error> {
    let started = Instant::now();
    loop {
        let topology = Topology::fetch(client).await?;
        let problems = topology.problems();
        if problems.is_empty() {
            return Ok(topology);
        }
        if started.elapsed() > HEALTH_TIMEOUT {
            return Err(Error::new(format!("the cluster is not fully healthy: {}", summarise(&problems))));
        }
        tokio::time::sleep(HEALTH_TIMEOUT / 20).await;
    }
}

/// Splits a fault's victims into the groups that are down at the same time.
pub(super) fn simultaneous<'a>(fault: &Fault, victims: &'a [NodeDescription]) -> Vec<&'a [NodeDescription]> {
    if fault.kind == FaultKind::Restart {
        victims.chunks(1).collect()
    } else {
        vec![victims]
    }
}

pub(super) fn check_minority(
    plan: &Plan,
    number: usize,
    topology: &Topology,
    victims: &[NodeDescription],
) -> Result<(), Error> {
    let permitted = plan.allow_majority && plan.cluster == ClusterKind::Private;
    let Some(group) = topology.majority_lost(victims).filter(|_| !permitted) else { return Ok(()) };
    let problem = format!("would affect a majority of {group}; that needs `allow_majority` and a private cluster");
    Err(Error::invalid(&format!("faults[{number}].targets"), problem))
}

pub(super) fn describe(fault: &Fault, victims: &[String]) -> String {
    if victims.is_empty() {
        return fault.to_string();
    }
    format!("{fault}: {}", victims.join(", "))
}

/// The steps of a plan, checked against a topology without touching anything.
pub(super) struct Preview {
    /// What the drill would do, line by line.
    pub(super) steps: Vec<String>,
    /// Why this machine cannot act on a possible victim, if it cannot.
    pub(super) unreachable: Option<Error>,
}

/// Selects the victims as the drill will, and checks them. Errors name the key of the plan or of the configuration.
pub(super) fn preview(plan: &Plan, seed: u64, topology: &Topology, config: &Config) -> Result<Preview, Error> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut preview = Preview { steps: Vec::new(), unreachable: None };
    for (number, fault) in plan.faults.iter().enumerate() {
        let victims = topology.select(number, fault, None, &mut random)?;
        for group in simultaneous(fault, &victims) {
            check_minority(plan, number, topology, group)?;
            let consumer = fault.kills_consumer().then(|| "one of the drill's consumers".to_owned());
            let names: Vec<String> = group.iter().map(|node| node.name.clone()).chain(consumer).collect();
            preview.steps.push(describe(fault, &names));
        }
        if plan.cluster == ClusterKind::Private {
            continue;
        }
        for node in &victims {
            let Some(commands) = &config.commands else {
                preview.unreachable = preview.unreachable.or(check_local_victim(node, fault.kind).err());
                continue;
            };
            for action in <[_; 2]>::from(actions(fault.kind)) {
                preview
                    .steps
                    .push(format!("  {action}: {}", commands.render(action, &Host::from(node), &config.variables)?));
            }
        }
    }
    Ok(preview)
}

/// Removes the weekly plan's observer victim if no command is configured and a killed observer would stay down.
pub(super) fn spare_unrestartable_observers(plan: &mut Plan, topology: &Topology, config: &Config) {
    let mut observers = topology.nodes.iter().filter(|node| is_observer(node));
    if config.commands.is_none() && observers.any(|node| check_local_victim(node, FaultKind::Kill).is_err()) {
        plan.faults.iter_mut().for_each(|fault| fault.targets.retain(|target| *target != Target::RandomObserver));
    }
}
