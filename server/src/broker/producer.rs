//! Producer lookup: a producer's epoch, next sequence and newest record in a partition (protocol I4).

use quorate_node_core::node::effect::ProducerReport;
use quorate_proto::access::Right;
use quorate_proto::ids::ProducerId;
use quorate_proto::refusal::Refusal;

use super::core_request::CoreRequest;
use super::refusals::report_denial;
use super::request::{entry_name, Caller, PartitionRef};
use super::Broker;

impl Broker {
    /// Looks up a producer's state, linearizably.
    ///
    /// # Errors
    /// `NOT_LEADER`, `NO_LEADER` or `FENCED`; `BUSY`; `FORBIDDEN` if another principal owns the producer (protocol A3).
    pub async fn describe_producer(
        &self,
        caller: &Caller,
        partition: &PartitionRef,
        producer: ProducerId,
    ) -> Result<ProducerReport, Refusal> {
        let view = self.partition(caller, Right::Publish, partition)?;
        let group = view.assignment.group;
        let principal = entry_name(caller.access.principal().as_str());
        let request = |reply| CoreRequest::DescribeProducer { group, producer, principal, reply };
        let report =
            self.call_core(&view, request).await.inspect_err(|refusal| report_denial(&caller.access, refusal))?;
        self.check_fence(&view, report.term)?;
        Ok(report)
    }
}
