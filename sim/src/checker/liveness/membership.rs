//! Invariant: after all faults have healed, no member is lost, corrupt or on a lost host, and no membership change is
//! stuck (protocol M1, M2, S3).

use quorate_consensus::directory::Partition;
use quorate_proto::ids::NodeId;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "membership is restored";

/// Checks a partition as the observers know it at the end of a run. The arguments are what its membership change waits
/// for, whether that is a handoff, and a function that returns the problem of the replica on a node. Waiting for a
/// handoff is allowed, because its target must be healthy for longer than a run lasts (H1).
///
/// # Errors
/// A member is lost or unhealthy, or a change is unfinished.
pub fn check(
    now: Instant,
    partition: &Partition,
    waits: Option<&str>,
    awaits_handoff: bool,
    problem_on: impl Fn(NodeId) -> Option<&'static str>,
) -> Result<(), Violation> {
    if let Some(lost) = partition.lost.iter().next() {
        let what = format!("{lost} of {} is still lost, its change waits for {waits:?}", partition.group);
        return Err(Violation::new(NAME, now, what));
    }
    if let Some(change) = partition.change.filter(|_| !awaits_handoff) {
        let (task, group, phase) = (change.task, partition.group, change.phase);
        let what = format!("{task} of {group} is still at {phase:?} and waits for {waits:?}");
        return Err(Violation::new(NAME, now, what));
    }
    for (replica, node) in &partition.replicas {
        if let Some(what) = problem_on(*node) {
            return Err(Violation::new(NAME, now, format!("{replica} of {} on {node}: {what}", partition.group)));
        }
    }
    Ok(())
}
