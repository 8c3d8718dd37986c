//! The `Offsets` service.

use std::sync::Arc;

use quorate_node_core::node::{OffsetsCall, OffsetsResponse};
use quorate_proto::ids::Offset;
use quorate_proto::status::status;
use quorate_proto::v1::{self, offsets_server::Offsets};
use tonic::{Request, Response, Status};

use super::{convert, identity};
use crate::broker::Broker;

pub(super) struct OffsetsService {
    pub broker: Arc<Broker>,
}

impl OffsetsService {
    /// `split` returns the message's cluster ID and partition, and the call.
    async fn call<M>(
        &self,
        request: Request<M>,
        split: impl FnOnce(M) -> (String, Option<v1::Partition>, OffsetsCall),
    ) -> Result<OffsetsResponse, Status> {
        let caller = identity::caller(request.extensions())?;
        let (cluster_id, partition, call) = split(request.into_inner());
        let partition = convert::partition(&self.broker, &cluster_id, partition).map_err(status)?;
        self.broker.group_offsets(&caller, &partition, call).await.map_err(status)
    }
}

fn wrong_kind<T>() -> Result<T, Status> {
    Err(Status::internal("the response does not match the call"))
}

#[tonic::async_trait]
impl Offsets for OffsetsService {
    async fn claim(&self, request: Request<v1::ClaimRequest>) -> Result<Response<v1::ClaimResponse>, Status> {
        match self.call(request, |m| (m.cluster_id.clone(), m.partition.clone(), OffsetsCall::Claim(m))).await? {
            OffsetsResponse::Claim(response) => Ok(Response::new(response)),
            _ => wrong_kind(),
        }
    }

    async fn commit(&self, request: Request<v1::CommitRequest>) -> Result<Response<v1::CommitResponse>, Status> {
        match self.call(request, |m| (m.cluster_id.clone(), m.partition.clone(), OffsetsCall::Commit(m))).await? {
            OffsetsResponse::Commit(response) => Ok(Response::new(response)),
            _ => wrong_kind(),
        }
    }

    async fn describe_offsets(
        &self,
        request: Request<v1::DescribeOffsetsRequest>,
    ) -> Result<Response<v1::DescribeOffsetsResponse>, Status> {
        match self.call(request, |m| (m.cluster_id.clone(), m.partition.clone(), OffsetsCall::Describe(m))).await? {
            OffsetsResponse::Describe(response, _) => Ok(Response::new(response)),
            _ => wrong_kind(),
        }
    }

    async fn requeue(&self, request: Request<v1::RequeueRequest>) -> Result<Response<v1::RequeueResponse>, Status> {
        self.call(request, |m| (m.cluster_id.clone(), m.partition.clone(), OffsetsCall::Requeue(m))).await?;
        Ok(Response::new(v1::RequeueResponse {}))
    }

    async fn discard(&self, request: Request<v1::DiscardRequest>) -> Result<Response<v1::DiscardResponse>, Status> {
        self.call(request, |m| (m.cluster_id.clone(), m.partition.clone(), OffsetsCall::Discard(m))).await?;
        Ok(Response::new(v1::DiscardResponse {}))
    }

    async fn trace(&self, request: Request<v1::TraceRequest>) -> Result<Response<v1::TraceResponse>, Status> {
        match self.call(request, |m| (m.cluster_id, m.partition, OffsetsCall::Trace(Offset(m.offset)))).await? {
            OffsetsResponse::Trace(response) => Ok(Response::new(response)),
            _ => wrong_kind(),
        }
    }
}
