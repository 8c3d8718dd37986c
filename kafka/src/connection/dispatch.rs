//! Passes each request to its handler.

use bytes::Bytes;
use kafka_protocol::protocol::Encodable;
use quorate_server::limits::ResponseReservation;

use super::Close;
use crate::call::Call;
use crate::wire::{Body, Envelope};
use crate::{admin, fetch, groups, list_offsets, metadata, produce};

/// An encoded response.
#[derive(Default)]
pub(super) struct Response {
    /// Empty if the request has no response.
    pub frame: Bytes,
    /// The memory of fetched records, which is held until they have been written.
    pub reservations: Vec<ResponseReservation>,
}

impl Response {
    pub fn new(envelope: &Envelope, body: &impl Encodable) -> Result<Self, Close> {
        Ok(Self { frame: envelope.encode(body).map_err(Close::Internal)?, ..Self::default() })
    }
}

/// Answers any request that needs an authenticated caller, except Produce.
pub(super) async fn answer(call: Call, to: Envelope, body: Body) -> Result<Response, Close> {
    if let Body::OffsetCommit(request) = body {
        // In a task of its own, so that a client cannot avoid the audit record by disconnecting.
        let committed = tokio::spawn(async move { groups::offset_commit(&call, request).await }).await;
        return Response::new(&to, &committed.map_err(|error| Close::Internal(error.to_string()))?);
    }
    let (call, to) = (&call, &to);
    match body {
        Body::Fetch(request) => {
            let (response, reservations) = fetch::fetch(call, request).await;
            Ok(Response { reservations, ..Response::new(to, &response)? })
        }
        Body::ListOffsets(request) => Response::new(to, &list_offsets::list_offsets(call, request).await),
        Body::OffsetForLeaderEpoch(request) => Response::new(to, &list_offsets::epoch_ends(call, request).await),
        Body::InitProducerId(request) => Response::new(to, &produce::init_producer_id(&request)),
        Body::Metadata(request) => Response::new(to, &metadata::metadata(call, request).await),
        Body::DescribeCluster(request) => Response::new(to, &metadata::describe_cluster(call, &request)),
        Body::FindCoordinator(request) => Response::new(to, &groups::find_coordinator(call, request).await),
        Body::JoinGroup(request) => Response::new(to, &groups::join_group(call, request).await),
        Body::SyncGroup(request) => Response::new(to, &groups::sync_group(call, request).await),
        Body::Heartbeat(request) => Response::new(to, &groups::heartbeat(call, &request)),
        Body::LeaveGroup(request) => Response::new(to, &groups::leave_group(call, request).await),
        Body::OffsetDelete(request) => Response::new(to, &groups::offset_delete(call, request).await),
        Body::OffsetFetch(request) => Response::new(to, &groups::offset_fetch(call, request).await),
        Body::ListGroups(request) => Response::new(to, &admin::list_groups(call, request).await),
        Body::DescribeGroups(request) => Response::new(to, &admin::describe_groups(call, request).await),
        Body::DeleteGroups(request) => Response::new(to, &admin::delete_groups(call, request).await),
        Body::CreateTopics(request) => Response::new(to, &admin::create_topics(call, request).await),
        Body::DeleteTopics(request) => Response::new(to, &admin::delete_topics(call, request).await),
        Body::DescribeConfigs(request) => Response::new(to, &admin::describe_configs(call, request).await),
        Body::AlterConfigs(request) => Response::new(to, &admin::alter_configs(call, request).await),
        Body::IncrementalAlterConfigs(request) => Response::new(to, &admin::change_configs(call, request).await),
        Body::Produce(_)
        | Body::OffsetCommit(_)
        | Body::ApiVersions { .. }
        | Body::SaslHandshake(_)
        | Body::SaslAuthenticate(_) => Err(Close::Internal(format!("{} belongs to the connection", to.api.name))),
    }
}
