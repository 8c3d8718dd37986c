//! One `Groups.Join` stream.

use futures::StreamExt;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use quorate_proto::v1::groups_client::GroupsClient;
use quorate_proto::v1::join_response::Kind;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::core::group::StreamId;
use crate::net::security::Channel;
use crate::net::status;

/// A response on a stream, or the reason for its end.
pub(super) type StreamInput = (StreamId, Result<v1::MemberAssignment, Refusal>);

/// Runs a stream until the observer ends it, which it also does once `heartbeats` is closed.
pub(super) async fn run(
    id: StreamId,
    address: String,
    channel: Result<Channel, String>,
    heartbeats: mpsc::Receiver<v1::MemberHeartbeat>,
    inputs: mpsc::Sender<StreamInput>,
) {
    let subject = format!("observer at {address}");
    let unreachable = |what: &str| Refusal::new(Reason::Unreachable, what, &subject, "check the observers");
    let forward = async {
        let mut client = GroupsClient::new(channel.map_err(|why| unreachable(&why))?);
        let refused = |status| status::refusal(&status, &subject);
        let mut responses = client.join(ReceiverStream::new(heartbeats)).await.map_err(refused)?.into_inner();
        while let Some(response) = responses.next().await {
            match response.map_err(refused)?.kind {
                // After the driver has ended, the stream is only read to its end.
                Some(Kind::Assignment(assignment)) => drop(inputs.send((id, Ok(assignment))).await),
                Some(Kind::Error(error)) => return Err(Refusal::from(error)),
                None => {}
            }
        }
        Ok(())
    };
    let cause = forward.await.err().unwrap_or_else(|| unreachable("the observer closed the stream"));
    let _ = inputs.send((id, Err(cause))).await;
}
