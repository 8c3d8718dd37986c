//! The offsets of consumer groups, and the trace of a record (protocol G1, G2).

use quorate_host::security::Access;
use quorate_node_core::node::{OffsetsCall, OffsetsReport, OffsetsRequest, OffsetsResponse};
use quorate_proto::access::{dead_letter_group, Resource, Right};
use quorate_proto::control::Assignment;
use quorate_proto::groups::{GroupName, OffsetSet};
use quorate_proto::ids::Ticket;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;

use super::core_request::CoreRequest;
use super::request::{Caller, PartitionRef};
use super::Broker;
use crate::audit::AuditedCall;

/// An audit record lists this many ranges of dead letters.
const AUDITED_RANGES_MAX: usize = 500;

/// Checks the right that a call needs on its group, and returns the one that it needs on its topic.
fn authorize(access: &Access, topic: &str, call: &OffsetsCall) -> Result<Right, Refusal> {
    if matches!(call, OffsetsCall::Commit(commit) if commit.kafka.is_some()) && !access.is_data_node() {
        let what = "only a data node may commit for Kafka clients";
        let refusal = Refusal::new(Reason::Forbidden, what, access.principal().as_str(), "unset `kafka`");
        access.report(&refusal);
        return Err(refusal);
    }
    let (on_group, on_topic) = match call {
        OffsetsCall::Trace(_) => return Ok(Right::Describe),
        OffsetsCall::Describe(_) => (Right::Describe, Right::Describe),
        OffsetsCall::Requeue(_) | OffsetsCall::Discard(_) => (Right::Manage, Right::Describe),
        OffsetsCall::Claim(_) | OffsetsCall::Commit(_) => (Right::Consume, Right::Consume),
    };
    let group = GroupName::parse_or_cursor(call.consumer_group())?;
    if group.as_str() != GroupName::DEAD_LETTER_CURSOR {
        return access.require(on_group, Resource::Group(group.as_str())).map(|()| on_topic);
    }
    // The cursor belongs to the group whose dead letters the topic holds, and moving it discards them.
    let owner: GroupName = dead_letter_group(topic).unwrap_or(GroupName::DEAD_LETTER_CURSOR).parse()?;
    let on_group = if on_group == Right::Describe { Right::Describe } else { Right::Manage };
    access.require(on_group, Resource::Group(owner.as_str())).map(|()| Right::Describe)
}

/// The audit record of a call that does more than report a member's progress. Kafka's coordinator records its own.
fn audited(call: &OffsetsCall, assignment: &Assignment) -> Option<AuditedCall> {
    let topic = &assignment.topic;
    let partition = assignment.partition.get();
    let (operation, subject, arguments, effect) = match call {
        OffsetsCall::Requeue(requeue) => {
            let record = format!("--topic {topic} --offset {partition}:{}", requeue.offset);
            ("dlq retry", requeue.group.as_str(), record, "the record is delivered again".to_owned())
        }
        OffsetsCall::Commit(commit) if commit.group == GroupName::DEAD_LETTER_CURSOR => {
            let ids = OffsetSet::from_wire(&commit.acks);
            let ranges = ids.ranges().take(AUDITED_RANGES_MAX).map(|ids| match (ids.start.get(), ids.end.get() - 1) {
                (first, last) if first == last => first.to_string(),
                (first, last) => format!("{first}-{last}"),
            });
            let operation = if commit.retried { "dlq retry" } else { "dlq discard" };
            let effect = format!("dead letters settled: {}", ids.count());
            (operation, dead_letter_group(topic)?, ranges.collect::<Vec<_>>().join(" "), effect)
        }
        OffsetsCall::Commit(commit) => {
            let target = format!("--topic {topic} --partition {partition} --to {}", commit.seek?);
            ("group seek", commit.group.as_str(), target, String::new())
        }
        _ => return None,
    };
    Some(AuditedCall { operation, subject: subject.to_owned(), arguments, effect, moved: None })
}

/// Adds what only the response tells of a seek. `None` if it has set the group's first offset.
fn with_effect(call: AuditedCall, report: &OffsetsReport) -> Option<AuditedCall> {
    let (OffsetsResponse::Commit(response), true) = (&report.response, call.effect.is_empty()) else {
        return Some(call);
    };
    let effect = format!("a member moved the offset from {}", response.previous_offset?);
    Some(AuditedCall { effect: effect + &describe_skipped(response.skipped_deleted), ..call })
}

/// The end of an audit record's effect, if a move has passed records that retention had deleted.
#[must_use]
pub fn describe_skipped(records: u64) -> String {
    match records {
        0 => String::new(),
        _ => format!("; unacknowledged records that retention had deleted: {records}"),
    }
}

impl Broker {
    /// Executes a call of the `Offsets` service. `offsets.proto` specifies the calls. The response has the same kind as
    /// the call. A write is answered once it is committed, and a read only if this node still serves.
    ///
    /// # Errors
    /// `NOT_LEADER`, `NO_LEADER` or `FENCED`; `BUSY`; or a refusal that the call specifies. A trace fails with
    /// `CORRUPT` or `DEGRADED` if its record cannot be read.
    pub async fn group_offsets(
        &self,
        caller: &Caller,
        partition: &PartitionRef,
        call: OffsetsCall,
    ) -> Result<OffsetsResponse, Refusal> {
        let view = self.partition(caller, authorize(&caller.access, &partition.topic, &call)?, partition)?;
        let (group, principal, is_read) =
            (view.assignment.group, caller.access.principal().to_string(), call.is_read());
        let traced = if let OffsetsCall::Trace(offset) = call { Some(offset) } else { None };
        let audited = if is_read { None } else { audited(&call, &view.assignment) };
        let request = Box::new(OffsetsRequest { ticket: Ticket::ZERO, group, principal, call });
        let request = |reply| CoreRequest::Offsets { request, reply };
        let mut report = match audited {
            Some(call) => self.call_core_audited(caller, &view, request, |report| with_effect(call, report)).await?,
            None => self.call_core(&view, request).await?,
        };
        if let OffsetsResponse::Commit(v1::CommitResponse { skipped_deleted: skipped @ 1.., .. }) = report.response {
            metrics::counter!("quorate_group_deleted_unread_skipped_total").increment(skipped);
        }
        if let OffsetsResponse::Describe(response, Some(oldest)) = &mut report.response {
            response.oldest_unacked_us = self.log_time_at(&view, *oldest).await.unwrap_or_default().0;
        }
        if let (OffsetsResponse::Trace(response), Some(offset)) = (&mut report.response, traced) {
            let batch = self.batch_at(&view, offset).await;
            // An error describes the log too, so the fence comes first.
            let batch = batch.map_err(|refusal| self.check_fence(&view, report.term).err().unwrap_or(refusal))?;
            response.publication = batch.publication(offset);
            response.groups.retain(|trace| caller.access.allows(Right::Describe, Resource::Group(&trace.group)));
        }
        if is_read {
            self.check_fence(&view, report.term)?;
        }
        Ok(report.response)
    }
}
