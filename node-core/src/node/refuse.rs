//! The refusals of the node's core. Each has a reason, what happened, its subject, and what to do. The texts are only
//! formatted when a request is refused.

use std::time::Duration;

use quorate_proto::control::{Assignment, DiskSpace, OverloadLevel};
use quorate_proto::ids::{NodeId, RaftGroupId, Term};
use quorate_proto::refusal::{Reason, Refusal};

/// The retry delay when the end of the condition is unknown. New routes usually reach the client sooner.
pub(crate) const DEFAULT_RETRY: Duration = Duration::from_millis(100);
/// The retry delay of a fenced leader, which recovers or resigns within 300 ms (F3).
const FENCE_RETRY: Duration = Duration::from_millis(50);
/// The shortest retry delay of a newly elected leader.
const FENCE_RETRY_MIN: Duration = Duration::from_millis(2);

/// The retry delay while a disk is full. A leader that can move has moved by then.
const DISK_FULL_RETRY: Duration = Duration::from_millis(250);

/// The partition's name in messages: `topic/partition`.
pub(crate) fn subject(assignment: &Assignment) -> String {
    format!("{}/{}", assignment.topic, assignment.partition.get())
}

/// The partition is not hosted here.
pub(crate) fn not_hosted(group: RaftGroupId, node: NodeId) -> Refusal {
    Refusal::new(
        Reason::StaleIncarnation,
        "this node hosts no replica of the partition",
        format!("{group}, {node}"),
        "refresh the routes and retry at the partition's leader",
    )
    .retry_after(DEFAULT_RETRY)
}

/// The keys that were looked up in the key index have left the key window.
pub(crate) fn key_window_moved(assignment: &Assignment) -> Refusal {
    let what = "old keys left the key window during the lookup";
    Refusal::new(Reason::Busy, what, subject(assignment), "retry the request").retry_after(DEFAULT_RETRY)
}

/// The topic is deleted, and not restored yet.
pub(crate) fn deleted(assignment: &Assignment) -> Refusal {
    Refusal::new(
        Reason::UnknownTopic,
        "the topic was deleted",
        subject(assignment),
        "use another topic, or restore it (`quorate topic list --deleted`)",
    )
    .retry_after(DEFAULT_RETRY)
}

/// The replica does not lead; the leader, if known, is named.
pub(crate) fn not_leader(assignment: &Assignment, leader: Option<NodeId>) -> Refusal {
    match leader {
        Some(leader) => Refusal::new(
            Reason::NotLeader,
            format!("this replica is not the leader; the leader is {leader}"),
            subject(assignment),
            "retry at the leader",
        )
        .with_leader(Some(leader)),
        None => Refusal::new(
            Reason::NoLeader,
            "no leader is known",
            subject(assignment),
            "retry when the routes name a leader",
        )
        .retry_after(DEFAULT_RETRY),
    }
}

/// Leadership ended after the request was proposed and before it was applied (W4).
pub(crate) fn outcome_unknown(assignment: &Assignment, leader: Option<NodeId>, term: Term) -> Refusal {
    let mut refusal = not_leader(assignment, leader).with_unknown_outcome();
    refusal.message = format!("leadership of {term} ended before the outcome of the request was known");
    refusal.action = "retry with the same producer ID and sequence; duplicates are detected".into();
    refusal
}

/// Clients can learn of a new leader a few milliseconds before it serves. They retry after as long as it has led.
fn fence_retry(elected: Option<Duration>) -> Duration {
    elected.map_or(FENCE_RETRY, |elected| elected.clamp(FENCE_RETRY_MIN, FENCE_RETRY))
}

/// The leader is fenced (F1). `elected`: the time since its election, if it has acknowledged nothing since.
pub(crate) fn fenced(assignment: &Assignment, node: NodeId, elected: Option<Duration>) -> Refusal {
    Refusal::new(
        Reason::Fenced,
        "leader is fenced: no quorum contact or no valid lease",
        format!("{}, {node}", subject(assignment)),
        "retry; a new leader is elected if this one does not recover",
    )
    .retry_after(fence_retry(elected))
}

/// A planned handoff failed (H2).
pub(crate) fn handoff_failed(assignment: &Assignment, leader: Option<NodeId>) -> Refusal {
    Refusal::new(
        Reason::Handoff,
        "the new leader did not confirm the request after a handoff",
        subject(assignment),
        "refresh the routes and retry with the same producer ID and sequence",
    )
    .with_leader(leader)
    .retry_after(DEFAULT_RETRY)
}

/// The node is shutting down.
pub(crate) fn shutting_down(assignment: &Assignment, node: NodeId) -> Refusal {
    Refusal::new(
        Reason::Handoff,
        "the node is shutting down and accepts no new requests",
        format!("{}, {node}", subject(assignment)),
        "retry when the routes name the new leader",
    )
    .retry_after(DEFAULT_RETRY)
}

/// The leader's disk is nearly full (B5).
pub(crate) fn storage_full(assignment: &Assignment, node: NodeId, level: DiskSpace) -> Refusal {
    Refusal::new(
        Reason::StorageFull,
        format!("the disk of the leader's node is {level}"),
        format!("{}, {node}", subject(assignment)),
        "retry: leadership moves to a node with free disk space, if there is one; see docs/runbooks/disk-full.md",
    )
    .retry_after(DISK_FULL_RETRY)
}

/// A majority of the replicas could not append it (B5).
pub(crate) fn replicas_full(assignment: &Assignment) -> Refusal {
    Refusal::new(
        Reason::StorageFull,
        "the disks of a majority of the replicas are full",
        subject(assignment),
        "free disk space on their nodes and retry; see `quorate node list` and docs/runbooks/disk-full.md",
    )
    .retry_after(DISK_FULL_RETRY)
}

/// A queue's limit in bytes is reached.
pub(crate) fn busy(assignment: &Assignment, what: &str, bytes: u64, limit: u64, delay: Duration) -> Refusal {
    Refusal::new(
        Reason::Busy,
        format!("{what}: {bytes} of {limit} bytes"),
        subject(assignment),
        "retry after the given delay",
    )
    .retry_after(delay)
}

/// A queue's limit in requests is reached.
pub(crate) fn busy_count(assignment: &Assignment, what: &str, limit: usize, delay: Duration) -> Refusal {
    Refusal::new(
        Reason::Busy,
        format!("too many {what}: the limit is {limit}"),
        subject(assignment),
        "retry after the given delay",
    )
    .retry_after(delay)
}

/// The log is behind (degraded mode).
pub(crate) fn degraded(assignment: &Assignment, level: OverloadLevel, lag: Duration, delay: Duration) -> Refusal {
    Refusal::new(
        Reason::Degraded,
        format!(
            "the log is behind: its oldest entry has waited {} ms, so {} is refused",
            lag.as_millis(),
            level.shed_priorities()
        ),
        subject(assignment),
        "retry after the given delay; see docs/runbooks/log-behind.md",
    )
    .retry_after(delay)
}

/// The request reached the partition after its deadline.
pub(crate) fn deadline_exceeded(assignment: &Assignment) -> Refusal {
    Refusal::new(
        Reason::Deadline,
        "the deadline passed before the request reached the partition",
        subject(assignment),
        "retry with a later deadline",
    )
}

/// The replica is quarantined.
pub(crate) fn quarantined(assignment: &Assignment, reason: &str) -> Refusal {
    Refusal::new(
        Reason::NoLeader,
        format!("this replica is quarantined: {reason}"),
        subject(assignment),
        "retry when the routes name another leader",
    )
    .retry_after(DEFAULT_RETRY)
}

/// The batch passed the shell's checks but cannot be parsed.
pub(crate) fn bad_batch(assignment: &Assignment, what: impl Into<String>) -> Refusal {
    Refusal::new(
        Reason::BadBatch,
        what,
        subject(assignment),
        "encode the batch as specified in docs/reference/formats.md",
    )
}

/// The refusal of a partition that has not loaded its recovered history yet (T5).
#[must_use]
pub fn recovering(assignment: &Assignment) -> Refusal {
    let what = "the partition is loading its recovered history from the object store";
    let action = "retry after the delay; if this persists, see `quorate topic describe`";
    Refusal::new(Reason::ObjectStoreUnavailable, what, subject(assignment), action).retry_after(DEFAULT_RETRY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_retry_delay_of_a_new_leader_grows_with_its_age() {
        let after = |ms| fence_retry(Some(Duration::from_millis(ms))).as_millis();
        assert_eq!([after(0), after(7), after(900), fence_retry(None).as_millis()], [2, 7, 50, 50]);
    }
}
