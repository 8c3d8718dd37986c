//! `DescribeProducer` (I4): what does the partition know of a producer?

use quorate_proto::ids::ProducerId;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use tokio::sync::oneshot;

use super::ask::ask;
use super::{Request, Shared};

/// Only looks.
pub(super) async fn describe<E: From<Request>>(
    shared: &Shared<E>,
    request: v1::DescribeProducerRequest,
) -> Result<v1::DescribeProducerResponse, Refusal> {
    shared.check_cluster(&request.cluster_id)?;
    let view = shared.find(request.partition.as_ref())?;
    let named = ProducerId::from_slice(&request.producer_id).filter(|id| *id != ProducerId::NONE);
    let producer = named.ok_or_else(|| {
        let what = format!("a producer id has 16 bytes, not all zero; the request has {}", request.producer_id.len());
        Refusal::new(Reason::InvalidArgument, what, view.subject(), "set `producer_id`")
    })?;
    let (reply, answer) = oneshot::channel();
    let question = Request::DescribeProducer { group: view.assignment.group, producer, reply };
    let report = ask(shared, &view, question, answer).await?;
    // F2: after the state was read, before the answer leaves.
    if view.serves(shared.clock.now(), report.term) {
        Ok((&report).into())
    } else {
        Err(shared.not_serving(&view))
    }
}
