//! `Publish`: a stream of batches, each answered with its tag.

use std::sync::Arc;

use prost::Message;
use quorate_proto::v1::{self, publish_response};
use tonic::body::Body;
use tonic::Status;

use super::convert::{self, publish_response};
use super::decoder::{Decoded, RequestDecoder};
use crate::broker::{Broker, Caller, REQUEST_OVERHEAD};
use crate::limits::{ResponseQueue, ResponseStream};

type Responses = Arc<ResponseQueue<v1::PublishResponse, Status>>;

/// Starts a task that serves the requests in `body`, and returns its responses.
pub(super) fn start(broker: Arc<Broker>, caller: Caller, body: Body) -> ResponseStream<v1::PublishResponse, Status> {
    let (responses, stream) = ResponseQueue::new(Arc::clone(&caller.connection.publishes));
    tokio::spawn(async move {
        let requests = RequestDecoder::new(body, Arc::clone(&caller.connection), broker.receive_budget().clone());
        let result = serve(&broker, &caller, requests, &responses).await;
        responses.finish(result.err());
    });
    stream
}

/// Submits requests until the stream ends, the client stalls or the node closes.
async fn serve(
    broker: &Broker,
    caller: &Caller,
    mut requests: RequestDecoder,
    responses: &Responses,
) -> Result<(), Status> {
    let mut publisher = broker.publisher(caller);
    let mut closing = broker.closing();
    let mut cluster_checked = false;
    loop {
        let next = tokio::select! {
            // Poll shutdown first, so that a busy stream cannot starve it.
            biased;
            _ = closing.wait_for(|closing| *closing) => {
                let result = Some(publish_response::Result::GoingAway(convert::going_away()));
                responses.notify(v1::PublishResponse { tag: 0, result });
                return Ok(());
            }
            next = requests.next_length() => next,
        };
        let Some(length) = next? else { return Ok(()) };
        // Reserve the connection's window first, so that a client that reads no responses holds no node memory.
        let cost = length as u64 + REQUEST_OVERHEAD;
        if !responses.reserve(cost, broker.limits().stall_timeout, stalled).await {
            return Ok(());
        }
        let (bytes, _receive_permit) =
            match requests.read_message(length).await.inspect_err(|_| responses.cancel(cost))? {
                Decoded::Message(bytes, permit) => (bytes, permit),
                Decoded::Refused(tag, busy) => {
                    responses.respond(publish_response(tag, Err(*busy)), cost);
                    continue;
                }
            };
        super::record_count::check(&bytes).inspect_err(|_| responses.cancel(cost))?;
        let request = v1::PublishRequest::decode(bytes).inspect_err(|_| responses.cancel(cost));
        let request = request.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (tag, responses) = (request.tag, Arc::clone(responses));
        let respond = move |result| responses.respond(publish_response(tag, result), cost);
        if !std::mem::replace(&mut cluster_checked, true) {
            if let Err(refusal) = broker.check_cluster(&request.cluster_id) {
                respond(Err(refusal));
                return Ok(());
            }
        }
        match convert::publish_request(broker, request) {
            Ok(request) => publisher.submit(request, respond).await,
            Err(refusal) => respond(Err(refusal)),
        }
    }
}

fn stalled() -> Status {
    Status::resource_exhausted(
        "the client did not read this stream's responses; open a new stream and read while publishing",
    )
}
