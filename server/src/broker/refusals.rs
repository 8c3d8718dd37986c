//! Refusals that several operations share.

use std::time::Duration;

use quorate_host::security::Access;
use quorate_node_core::node::recovering_refusal;
use quorate_proto::control::Role;
use quorate_proto::ids::NodeId;
use quorate_proto::names::TopicName;
use quorate_proto::refusal::{Reason, Refusal};

use crate::read::partition_view::PartitionView;
use crate::storage::StorageError;

/// Retry delay when a queue is full.
pub(super) const BUSY_DELAY: Duration = Duration::from_millis(50);
/// Retry delay while leadership is unsettled.
const LEADERSHIP_DELAY: Duration = Duration::from_millis(100);
/// Retry delay for a partition that may be about to be assigned to this node.
const ASSIGNMENT_DELAY: Duration = Duration::from_millis(500);
/// Retry delay after a storage error. A leader with damaged files has stepped down by then (protocol B6).
const STORAGE_DELAY: Duration = Duration::from_millis(500);

/// Passes the core's refusal to the audit log if it denies access, as it does for another principal's producer.
pub(super) fn report_denial(access: &Access, refusal: &Refusal) {
    if refusal.reason == Reason::Forbidden {
        access.report(refusal);
    }
}

pub(super) fn node_busy(subject: String) -> Refusal {
    Refusal::new(Reason::Busy, "the node's request queue is full", subject, "retry after the delay")
        .retry_after(BUSY_DELAY)
}

pub(super) fn not_hosted(node: NodeId, topic: &TopicName, partition: u32, topic_known: bool) -> Refusal {
    Refusal::new(
        Reason::UnknownTopic,
        if topic_known { "the topic has no such partition on this node" } else { "no such topic on this node" },
        format!("{}/{partition} on {node}", topic.short()),
        "create the topic (`quorate topic create`), or refresh the routes; topics are not created automatically",
    )
    .retry_after(ASSIGNMENT_DELAY)
}

/// Explains why `node` does not serve the partition now.
pub(super) fn not_serving(node: NodeId, view: &PartitionView) -> Refusal {
    let state = view.view();
    if state.deleted {
        let action = "use another topic, or restore it (`quorate topic list --deleted`)";
        return Refusal::new(Reason::UnknownTopic, "the topic was deleted", view.subject(), action)
            .retry_after(LEADERSHIP_DELAY);
    }
    if state.role == Role::Leader && state.recovering {
        return recovering_refusal(&view.assignment);
    }
    if state.role == Role::Leader {
        let what = "the leader is fenced: no quorum contact or no valid lease";
        let action = "retry after the delay, or refresh the routes to find the new leader";
        return Refusal::new(Reason::Fenced, what, view.subject(), action)
            .retry_after(LEADERSHIP_DELAY)
            .with_leader(Some(node));
    }
    match state.leader.filter(|leader| *leader != node) {
        Some(leader) => {
            let (what, action) =
                (format!("{node} does not lead this partition"), format!("retry at the leader, {leader}"));
            Refusal::new(Reason::NotLeader, what, view.subject(), action).with_leader(Some(leader))
        }
        None => {
            let action = "retry after the delay, or wait for a route update from the observers";
            Refusal::new(Reason::NoLeader, "the partition has no known leader", view.subject(), action)
                .retry_after(LEADERSHIP_DELAY)
        }
    }
}

/// Reports a failed read. `position` says where in the partition it failed, such as "at offset 7".
pub(crate) fn unreadable(view: &PartitionView, position: &str, error: &StorageError) -> Refusal {
    let subject = format!("{} {position}", view.subject());
    let refusal = if matches!(error, StorageError::Corrupt { .. }) {
        tracing::error!(group = %view.assignment.group, position, %error, "refused to serve damaged data");
        let action = "retry; another replica takes over, and this one is repaired from the others";
        Refusal::new(Reason::Corrupt, error.to_string(), subject, action)
    } else {
        let action = "retry after the delay; the leader may have changed";
        Refusal::new(Reason::Degraded, format!("the storage cannot be read: {error}"), subject, action)
    };
    refusal.retry_after(STORAGE_DELAY)
}

/// Reports that a read of the object store has failed, and may succeed later.
pub(crate) fn store_unavailable(view: &PartitionView, cause: impl ToString) -> Refusal {
    let action = format!(
        "retry after the delay; records from offset {} on do not need the object store",
        view.local_start().get()
    );
    Refusal::new(Reason::ObjectStoreUnavailable, cause.to_string(), view.subject(), action).retry_after(STORAGE_DELAY)
}
