//! The `Explain` call behind `quorate why`.

use quorate_consensus::directory::{Partition, Topic};
use quorate_consensus::runbook::Runbook;
use quorate_host::security::Access;
use quorate_observer_core::observer::ObserverCore;
use quorate_observer_core::why::{observer_remarks, Diagnosis, Explanation, Remark};
use quorate_proto::access::{Resource, Right};
use quorate_proto::ids::PartitionNo;
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::sees_topic;

/// The maximum number of explanations in one response.
const MAX_EXPLANATIONS: usize = 200;

/// Explains one partition, the partitions of a topic, or all partitions. Unless a single partition is requested,
/// healthy ones without remarks are omitted. Returns `None` if the topic or partition does not exist.
///
/// The caller sees only its own topics, and needs `describe` on the cluster for remarks about nodes and observers.
pub(super) fn explain(
    core: &ObserverCore,
    access: &Access,
    topic: Option<&str>,
    number: Option<PartitionNo>,
    now: BootTime,
) -> Option<v1::ExplainResponse> {
    let directory = core.directory();
    let partitions = |topic: &'_ Topic| -> Vec<Partition> {
        let chosen = topic.groups.iter().filter_map(|group| directory.partition(*group));
        chosen.filter(|p| number.is_none_or(|number| p.number == number)).cloned().collect()
    };
    let chosen: Vec<(String, Partition)> = match topic {
        Some(name) => {
            let topic = directory.topic_by_name(name)?;
            partitions(topic).into_iter().map(|p| (topic.name.clone(), p)).collect()
        }
        None => {
            let visible = directory.topics().filter(|topic| sees_topic(access, &topic.name));
            visible.flat_map(|t| partitions(t).into_iter().map(|p| (t.name.clone(), p))).collect()
        }
    };
    if chosen.is_empty() && number.is_some() {
        return None;
    }
    let mut answer = v1::ExplainResponse {
        partitions: u32::try_from(chosen.len()).unwrap_or(u32::MAX),
        observer: core.info().name.clone(),
        authoritative: core.is_leading(),
        observers_have_majority: core.observers(now).have_majority(),
        as_of_us: core.cluster_time(now).0,
        directory_version: directory.version().get(),
        directory_lost: core.observers(now).lost_directory(),
        ..v1::ExplainResponse::default()
    };
    if access.allows(Right::Describe, Resource::Cluster) {
        let remarks = observer_remarks(&core.observers(now)).into_iter().chain(core.node_remarks(now));
        answer.remarks = remarks.map(remark).collect();
    }
    for (name, partition) in chosen {
        let Some(why) = core.explain(partition.group, now) else { continue };
        answer.serving += u32::from(why.state.is_serving());
        let plain = why.state == Diagnosis::Serving && why.remarks.is_empty();
        if (number.is_some() || !plain) && answer.explanations.len() < MAX_EXPLANATIONS {
            answer.explanations.push(to_wire(name, partition.number, why));
        }
    }
    Some(answer)
}

fn runbook_path(runbook: Option<Runbook>) -> String {
    runbook.map(|runbook| runbook.path().to_owned()).unwrap_or_default()
}

fn remark(remark: Remark) -> v1::Remark {
    v1::Remark { text: remark.text, runbook: runbook_path(remark.runbook), blocks_handoff: remark.cannot_leave }
}

fn to_wire(topic: String, partition: PartitionNo, why: Explanation) -> v1::Explanation {
    v1::Explanation {
        topic,
        partition: partition.get(),
        state: v1::PartitionState::from(why.state).into(),
        cause: why.cause.map(|cause| v1::FailoverCause::from(cause).into()),
        serving: why.state.is_serving(),
        leader: why.leader.unwrap_or_default(),
        since_ms: why.since.map_or(-1, |duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)),
        summary: why.what,
        waits_for: why.waits_for,
        next: why.next,
        action: why.action,
        runbook: runbook_path(why.runbook),
        remarks: why.remarks.into_iter().map(remark).collect(),
    }
}
