//! Faults that need an operator, and a simulated operator who follows the runbooks: gets a plan, reviews it, and
//! applies it if it is as expected (protocol M5, B2).

use std::time::Duration;

use quorate_consensus::directory::Directory;
use quorate_observer_core::observer::event::AdminRequest;
use quorate_observer_core::observer::ObserverCore;
use quorate_proto::ids::{NodeId, PartitionNo, RaftGroupId};
use quorate_proto::time::BootTime;

use crate::checker::observers::directory_rebuild;
use crate::model::network::Host;
use crate::plan::Fault;
use crate::world::observer::host;
use crate::world::{Event, World, OBSERVERS, PARTITIONS, TOPIC};

/// The operator's pending work.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// The request for the plan under review.
    plan: Option<AdminRequest>,
    /// The observers have lost their directory, and it is not rebuilt yet.
    rebuild_pending: bool,
}

impl World {
    /// All observers lose their disks at once (M5).
    pub(crate) fn lose_observers(&mut self, down: Duration) {
        self.coverage.count("directories lost");
        self.coverage.count("effective faults");
        for id in OBSERVERS {
            self.observer_crash(id);
        }
        for id in OBSERVERS {
            self.observer_mut(id).lose_data(None);
            self.observer_mut(id).rejoined = false;
            let down = self.rng.duration(down / 2, down);
            self.after(down, Event::Start(host(id)));
        }
        // The observers start a new log, so reset the checkers that track it.
        self.checkers.directory = Default::default();
        self.checkers.audit = Default::default();
        self.checkers.renewals = Default::default();
        self.checkers.groups.on_directory_lost();
        self.checkers.access.directory_lost();
        self.operator = Some(Operator { plan: None, rebuild_pending: true });
        self.after(down, Event::OperatorStep);
    }

    /// Permanently loses one node and gives the other two a flush error at the same instant. Neither log may vote, and
    /// all-replica recovery waits forever for the third (B2).
    pub(crate) fn lose_majority(&mut self, id: NodeId) {
        if self.has_lost_members() || self.data_nodes().iter().any(|id| self.is_unhealthy(*id)) {
            return;
        }
        self.lose_host(id);
        let members: Vec<NodeId> = self.groups.first().map(|group| self.hosts_of(*group)).unwrap_or_default();
        members.into_iter().filter(|node| *node != id).for_each(|node| self.on_flush_error(node));
        self.operator = Some(Operator::default());
        self.after(Duration::from_secs(1), Event::OperatorStep);
    }

    /// Fails all nodes but one at once. The survivor is chosen to have all acknowledged records, so any loss is a
    /// violation and not a consequence of the operator's decision.
    pub(crate) fn lose_all_but_one(&mut self, down: Duration, empty: bool) {
        let nodes = self.data_nodes();
        let position = |id: NodeId, group: RaftGroupId| {
            let node = &self.nodes[&id];
            let status = node.process.as_ref()?.core.partition(group, node.clock.read(self.now))?;
            Some((status.report.last_index, status.report.committed))
        };
        let has_all = |id: &&NodeId| {
            self.groups.iter().all(|group| {
                let committed = nodes.iter().filter_map(|other| position(*other, *group)).map(|(_, at)| at).max();
                position(**id, *group).is_some_and(|(last, _)| Some(last) >= committed)
            })
        };
        let candidates: Vec<NodeId> = nodes.iter().filter(has_all).copied().collect();
        if candidates.is_empty() || self.groups.is_empty() {
            self.after(Duration::from_millis(1), Event::Fault(Fault::LoseAllButOne { down, empty }));
            return;
        }
        let which = self.rng.between(0, candidates.len() as u64 - 1);
        let survivor = candidates[usize::try_from(which).expect("few nodes")];
        self.coverage.count("two disks lost at once");
        self.coverage.count("effective faults");
        for id in nodes.iter().copied().filter(|id| *id != survivor) {
            // A host that fails silently sends no exit notice.
            self.exit(id, empty, down);
            if empty {
                self.wipe(id);
            }
        }
        self.operator = Some(Operator::default());
        self.after(Duration::from_secs(1), Event::OperatorStep);
    }

    /// Applies the reviewed plan, or requests a new one.
    pub(crate) fn operator_step(&mut self) {
        let Some(operator) = &mut self.operator else { return };
        let (plan, rebuilds) = (operator.plan.take(), operator.rebuild_pending);
        let pause = self.rng.duration(Duration::from_millis(150), Duration::from_millis(700));
        self.after(pause, Event::OperatorStep);
        if let Some(request) = plan {
            self.coverage.count("plans executed");
            self.send_admin_request(&request);
            return;
        }
        let leading = self.observers.values().find_map(|observer| {
            let core = observer.process.as_ref().map(|process| &process.core).filter(|core| core.is_leading())?;
            Some((core, observer.clock.read(self.now)))
        });
        let Some((core, clock)) = leading else { return };
        let plan = if rebuilds { plan_rebuild(core, clock) } else { self.plan_break_glass(core, clock) };
        match plan {
            Ok(request) => {
                if let Some(operator) = &mut self.operator {
                    operator.plan = Some(request);
                }
            }
            Err(why) => self.coverage.count(why),
        }
    }

    /// Plans a break-glass permit for the longest surviving log of the first partition that needs one.
    fn plan_break_glass(&self, core: &ObserverCore, clock: BootTime) -> Result<AdminRequest, &'static str> {
        for partition in (0..PARTITIONS).map(PartitionNo) {
            let Some(group) = self.group_of(partition) else { continue };
            let length = |id: &&NodeId| {
                let node = &self.nodes[*id];
                let status = node.process.as_ref()?.core.partition(group, node.clock.read(self.now))?;
                Some((status.report.last_term, status.report.last_index))
            };
            let Some(node) = self.data_nodes().iter().max_by_key(length).map(|id| id.0.to_string()) else { continue };
            if let Ok(preview) = core.break_glass_plan(clock, (TOPIC, partition), &node) {
                let (topic, plan) = (TOPIC.to_owned(), preview.token);
                return Ok(AdminRequest::BreakGlass { topic, partition, node, plan });
            }
        }
        Err("break-glass plans refused")
    }

    /// Checks the first directory that is non-empty again. It reflects the rebuild and nothing later.
    pub(crate) fn check_rebuilt_directory(&mut self, id: NodeId) {
        if !self.operator.as_ref().is_some_and(|operator| operator.rebuild_pending) {
            return;
        }
        let Some(process) = &self.observers[&id].process else { return };
        let directory = process.core.directory();
        if directory.is_empty() {
            return;
        }
        for partition in directory.partitions().values() {
            self.checkers.permits.rebuilt(partition.group, partition.permit_epoch);
        }
        let kept = self.nodes.values().filter(|node| !node.directory.is_empty());
        let kept = kept.filter_map(|node| Some((node.id, Directory::decode(&node.directory).ok()?)));
        let result = directory_rebuild::check(self.now, directory, kept);
        self.operator = None;
        self.coverage.count("directories rebuilt");
        self.log(format_args!("the directory is rebuilt"));
        self.check(result);
    }

    /// Returns the nodes that host a replica of the group.
    fn hosts_of(&self, group: RaftGroupId) -> Vec<NodeId> {
        let hosts = |id: &NodeId| self.hosted.contains_key(&(*id, group));
        self.data_nodes().iter().copied().filter(hosts).collect()
    }

    /// Temporarily cuts the observers off from all nodes but one, whose cached directory may be stale.
    pub(crate) fn limit_observers_to(&mut self, id: NodeId, duration: Duration) {
        for other in self.data_nodes().iter().filter(|other| **other != id) {
            for observer in OBSERVERS.map(host) {
                self.cut(Host::Node(other.0), observer, Some(duration));
                self.cut(observer, Host::Node(other.0), Some(duration));
            }
        }
    }
}

/// Plans a rebuild. As the runbook says, waits for any unreachable node, which may have a newer directory.
fn plan_rebuild(core: &ObserverCore, clock: BootTime) -> Result<AdminRequest, &'static str> {
    let preview = core.rebuild_plan(clock).map_err(|_| "rebuilds refused")?;
    if preview.effect.iter().any(|line| line.starts_with("not connected")) {
        return Err("rebuilds that wait for a node");
    }
    Ok(AdminRequest::Rebuild { plan: preview.token })
}
