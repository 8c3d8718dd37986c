//! Invariant (protocol M6): every replica is on a registered node, the members of a partition are in distinct fault
//! domains, and a removed node stays removed. After all faults have healed, a rebalance or a removal ends.

use std::collections::BTreeSet;

use quorate_consensus::directory::Directory;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "replicas are placed safely";

/// Checks one applied state of the directory.
///
/// # Errors
/// The invariant does not hold.
pub fn check(now: Instant, directory: &Directory) -> Result<(), Violation> {
    let violation = |what| Err(Violation::new(NAME, now, what));
    for partition in directory.partitions().values() {
        if let Some((replica, node)) = partition.all_replicas().find(|(_, node)| directory.node(*node).is_none()) {
            return violation(format!("{replica} of {} is on {node}, which is forgotten", partition.group));
        }
        let nodes = partition.replicas.iter().filter_map(|(_, node)| directory.node(*node));
        if nodes.map(|node| &node.registration.fault_domain).collect::<BTreeSet<_>>().len() < partition.replicas.len() {
            return violation(format!("two members of {} share a fault domain", partition.group));
        }
    }
    match directory.nodes().iter().find(|(_, node)| directory.scaling().was_removed(node.registration.disk)) {
        Some((node, _)) => violation(format!("{node} has registered again after its removal")),
        None => Ok(()),
    }
}

/// Checks the observer leader's directory at the end of a run.
///
/// # Errors
/// A task is still running, and is not `excused`.
pub fn check_ended(now: Instant, directory: &Directory, waits_for: &str, excused: bool) -> Result<(), Violation> {
    match directory.scaling().running().filter(|_| !excused) {
        Some(task) => {
            Err(Violation::new(NAME, now, format!("{} is still running, and waits for {waits_for}", task.id)))
        }
        None => Ok(()),
    }
}
