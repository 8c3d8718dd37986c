//! Faults that need an operator, and a simulated operator who follows the runbooks: gets a plan, reviews it, and
//! applies it if it is as expected (protocol M5, B2).

use std::time::Duration;

use quorate_consensus::directory::Directory;
use quorate_consensus::observer::event::AdminRequest;
use quorate_consensus::observer::ObserverCore;
use quorate_consensus::policy::Policy;
use quorate_proto::ids::{GroupId, NodeId, PartitionNo};
use quorate_proto::time::BootTime;

use crate::checker::observers::directory_rebuild;
use crate::model::network::Host;
use crate::plan::Fault;
use crate::world::observer::host;
use crate::world::{What, World, OBSERVERS, PARTITIONS, TOPIC};

/// The operator's principal in the audit log.
const NAME: &str = "operator@sim";

/// The operator's pending work.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// The request for the plan under review.
    plan: Option<AdminRequest>,
    /// The observers have lost their directory, and it is not rebuilt yet.
    rebuilds: bool,
}

impl<P: Policy> World<P> {
    /// All observers lose their disks at once (M5).
    pub(crate) fn lose_observers(&mut self, down: Duration) {
        self.coverage.count("directories lost");
        self.coverage.count("effective faults");
        for id in OBSERVERS {
            self.observer_crash(id);
        }
        for id in OBSERVERS {
            self.observer_mut(id).forget(None);
            self.observer_mut(id).rejoined = false;
            let down = self.chance.span(down / 2, down);
            self.after(down, What::Start(host(id)));
        }
        // The observers start a new log, so reset the checkers that track it.
        self.checkers.directory = Default::default();
        self.checkers.renewals = Default::default();
        self.operator = Some(Operator { plan: None, rebuilds: true });
        self.after(down, What::Operate);
    }

    /// Permanently loses one node and gives the other two a flush error at the same instant. Neither log may vote, and
    /// all-replica recovery waits forever for the third (B2).
    pub(crate) fn lose_majority(&mut self, id: NodeId) {
        if self.lost_members() || self.data_nodes().iter().any(|id| self.is_spoilt(*id)) {
            return;
        }
        self.lose_for_good(id);
        let members: Vec<NodeId> = self.groups.first().map(|group| self.hosts_of(*group)).unwrap_or_default();
        members.into_iter().filter(|node| *node != id).for_each(|node| self.poisoned(node));
        self.operator = Some(Operator::default());
        self.after(Duration::from_secs(1), What::Operate);
    }

    /// Fails all nodes but one at once. The survivor is chosen to have all acknowledged records, so any loss is a
    /// violation and not a consequence of the operator's decision.
    pub(crate) fn lose_others(&mut self, down: Duration, empty: bool) {
        let nodes = self.data_nodes();
        let position = |id: NodeId, group: GroupId| {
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
        let able: Vec<NodeId> = nodes.iter().filter(has_all).copied().collect();
        if able.is_empty() || self.groups.is_empty() {
            self.after(Duration::from_millis(1), What::Fault(Fault::LoseOthers { down, empty }));
            return;
        }
        let which = self.chance.between(0, able.len() as u64 - 1);
        let left = able[usize::try_from(which).expect("few nodes")];
        self.coverage.count("two disks lost at once");
        self.coverage.count("effective faults");
        for id in nodes.iter().copied().filter(|id| *id != left) {
            // A host that fails silently sends no exit notice.
            self.exit(id, empty, down);
            if empty {
                self.wipe(id);
            }
        }
        self.operator = Some(Operator::default());
        self.after(Duration::from_secs(1), What::Operate);
    }

    /// Applies the reviewed plan, or requests a new one.
    pub(crate) fn operate(&mut self) {
        let Some(operator) = &mut self.operator else { return };
        let (plan, rebuilds) = (operator.plan.take(), operator.rebuilds);
        let pause = self.chance.span(Duration::from_millis(150), Duration::from_millis(700));
        self.after(pause, What::Operate);
        if let Some(request) = plan {
            self.coverage.count("plans executed");
            self.ask_observers(&request);
            return;
        }
        let leading = self.observers.values().find_map(|observer| {
            let core = observer.process.as_ref().map(|process| &process.core).filter(|core| core.is_leading())?;
            Some((core, observer.clock.read(self.now)))
        });
        let Some((core, clock)) = leading else { return };
        let plan = if rebuilds { plan_of_rebuild(core, clock) } else { self.plan_of_permit(core, clock) };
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
    fn plan_of_permit(&self, core: &ObserverCore<P>, clock: BootTime) -> Result<AdminRequest, &'static str> {
        for partition in (0..PARTITIONS).map(PartitionNo) {
            let Some(group) = self.group_of(partition) else { continue };
            let length = |id: &&NodeId| {
                let node = &self.nodes[*id];
                let status = node.process.as_ref()?.core.partition(group, node.clock.read(self.now))?;
                Some((status.report.last_term, status.report.last_index))
            };
            let Some(node) = self.data_nodes().iter().max_by_key(length).map(|id| id.0.to_string()) else { continue };
            if let Ok(shown) = core.break_glass_plan(clock, (TOPIC, partition), &node) {
                let (topic, plan, principal) = (TOPIC.to_owned(), shown.token, NAME.to_owned());
                return Ok(AdminRequest::BreakGlass { topic, partition, node, plan, principal });
            }
        }
        Err("break-glass plans refused")
    }

    /// Checks the first directory that is non-empty again. It reflects the rebuild and nothing later.
    pub(crate) fn look_for_rebuilt(&mut self, id: NodeId) {
        if !self.operator.as_ref().is_some_and(|operator| operator.rebuilds) {
            return;
        }
        let Some(process) = &self.observers[&id].process else { return };
        let directory = process.core.directory();
        if directory.is_blank() {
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
        self.say(format_args!("the directory is rebuilt"));
        self.check(result);
    }

    /// Returns the nodes that host a replica of the group.
    fn hosts_of(&self, group: GroupId) -> Vec<NodeId> {
        let hosts = |id: &NodeId| self.hosted.contains_key(&(*id, group));
        self.data_nodes().iter().copied().filter(hosts).collect()
    }

    /// Temporarily cuts the observers off from all nodes but one, whose cached directory may be stale.
    pub(crate) fn hear_only(&mut self, id: NodeId, span: Duration) {
        for other in self.data_nodes().iter().filter(|other| **other != id) {
            for observer in OBSERVERS.map(host) {
                self.cut(Host::Node(other.0), observer, Some(span));
                self.cut(observer, Host::Node(other.0), Some(span));
            }
        }
    }
}

/// Plans a rebuild. As the runbook says, waits for any unreachable node, which may have a newer directory.
fn plan_of_rebuild<P: Policy>(core: &ObserverCore<P>, clock: BootTime) -> Result<AdminRequest, &'static str> {
    let shown = core.rebuild_plan(clock).map_err(|_| "rebuilds refused")?;
    if shown.effect.iter().any(|line| line.starts_with("not heard")) {
        return Err("rebuilds that wait for a node");
    }
    Ok(AdminRequest::Rebuild { plan: shown.token, principal: NAME.to_owned() })
}
