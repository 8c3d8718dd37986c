//! The offsets of consumer groups, and the trace of a record (protocol G1, G2).

use quorate_consensus::node::{OffsetsCall, OffsetsRequest, OffsetsResponse};
use quorate_proto::ids::Ticket;
use quorate_proto::refusal::Refusal;

use super::core_request::CoreRequest;
use super::request::{Caller, PartitionRef};
use super::Broker;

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
        let view = self.partition(caller, partition)?;
        let (group, principal, is_read) = (view.assignment.group, caller.principal.to_string(), call.is_read());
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
        }
        if is_read {
            self.check_fence(&view, report.term)?;
        }
        Ok(report.response)
    }
}
