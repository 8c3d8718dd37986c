//! The offsets of consumer groups, and the trace of a record (protocol G1, G2).

use quorate_host::security::Access;
use quorate_node_core::node::{OffsetsCall, OffsetsRequest, OffsetsResponse};
use quorate_proto::access::{dead_letter_group, Resource, Right};
use quorate_proto::groups::GroupName;
use quorate_proto::ids::Ticket;
use quorate_proto::refusal::Refusal;

use super::core_request::CoreRequest;
use super::request::{Caller, PartitionRef};
use super::Broker;

/// Checks the right that a call needs on its group, and returns the one that it needs on its topic.
fn authorize(access: &Access, topic: &str, call: &OffsetsCall) -> Result<Right, Refusal> {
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
        let request = Box::new(OffsetsRequest { ticket: Ticket::ZERO, group, principal, call });
        let mut report = self.call_core(&view, |reply| CoreRequest::Offsets { request, reply }).await?;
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
