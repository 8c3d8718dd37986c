//! The operator's requests to rebalance and to remove nodes, and the check that they end (protocol M6).

use quorate_observer_core::observer::event::AdminRequest;
use quorate_proto::ids::NodeId;
use quorate_proto::settings::LEADER_BALANCE_DELAY_S;

use crate::checker::observers::placement;
use crate::model::network::Host;
use crate::plan::ScalingOperation;
use crate::world::World;

impl World {
    pub(super) fn scale(&mut self, operation: ScalingOperation) {
        let scale = |remove| AdminRequest::Scale { remove, planned_moves: 0 };
        let request = match operation {
            ScalingOperation::BalanceLeadersSoon => {
                AdminRequest::SetConfig { key: LEADER_BALANCE_DELAY_S.to_owned(), value: Some("1".to_owned()) }
            }
            ScalingOperation::Rebalance => scale(Vec::new()),
            ScalingOperation::Remove(target) => {
                let Host::Node(node) = self.resolve_target(target) else { return };
                scale(vec![NodeId(node).get().to_string()])
            }
            ScalingOperation::Cancel => {
                let running = self.newest_directory().and_then(|directory| directory.scaling().running());
                let Some(task) = running else { return };
                AdminRequest::CancelTask(task.id)
            }
        };
        self.coverage.count("effective faults");
        self.send_admin_request(&request);
    }

    pub(crate) fn check_scaling(&mut self) {
        let leader = self.observers.values().find_map(|observer| {
            let core = observer.process.as_ref().map(|process| &process.core).filter(|core| core.is_leading())?;
            Some((core, observer.clock.read(self.now)))
        });
        let Some((core, clock)) = leader.filter(|_| self.healed.is_some()) else { return };
        let (directory, waits_for) = (core.directory(), core.scaling_waits_for().unwrap_or_default());
        // The target of a handoff must be free of faults for longer than a run lasts (H1), and a rebalance waits for a
        // lost host until an operator removes or drains it.
        let hands_off = |group| core.change_waits_for(group, clock) == Some("the leader's handoff");
        let excused = waits_for.starts_with("leaders to be handed off")
            || directory.running_moves().any(|task| hands_off(task.group))
            || self.nodes.values().any(|node| node.lost && waits_for.starts_with(&directory.node_name(node.id)));
        let result = placement::check_ended(self.now, directory, waits_for, excused);
        let ended = || directory.scaling().tasks().filter(|task| task.ended_at.is_some());
        let counts = [
            ("rebalances finished", ended().filter(|task| task.leaving.is_empty() && !task.cancelled).count()),
            ("scaling tasks cancelled", ended().filter(|task| task.cancelled).count()),
            ("nodes removed", directory.scaling().removed().len()),
        ];
        counts.into_iter().for_each(|(what, count)| self.coverage.add(what, count as u64));
        self.check(result);
    }
}
