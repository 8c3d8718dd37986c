//! Everything that parses or produces bytes of the Kafka protocol. It does no I/O, and all its input may be hostile.

mod apis;
mod compression;
pub(crate) mod consumer;
mod reader;
pub(crate) mod records;
mod shape;

#[cfg(test)]
mod tests;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{self, ApiKey, ApiVersionsResponse, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use kafka_protocol::ResponseError;

use apis::{Api, APIS};
pub use reader::Malformed;
use reader::Reader;
use shape::Walker;

/// Why a frame is not a request that can be answered. The protocol has no response for these cases.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRequest {
    /// The frame does not follow the protocol.
    #[error("malformed request: {0}")]
    Malformed(#[from] Malformed),
    /// ApiVersions does not list this API key, or this version of it.
    #[error("API key {0} is not supported in version {1}")]
    Unsupported(i16, i16),
}

macro_rules! bodies {
    ($($key:ident($request:ident),)*) => {
        /// The body of a request.
        #[derive(Debug)]
        pub(crate) enum Body {
            $($key(messages::$request),)*
            /// A version that this server does not know gets an answer all the same (KIP-511).
            ApiVersions { is_too_new: bool },
        }

        fn decode_body(key: ApiKey, bytes: &mut Bytes, version: i16) -> Option<Body> {
            match key {
                $(ApiKey::$key => Decodable::decode(bytes, version).ok().map(Body::$key),)*
                ApiKey::ApiVersions => Some(Body::ApiVersions { is_too_new: false }),
                _ => None,
            }
        }
    };
}

bodies! {
    AlterConfigs(AlterConfigsRequest),
    CreateTopics(CreateTopicsRequest),
    DeleteGroups(DeleteGroupsRequest),
    DeleteTopics(DeleteTopicsRequest),
    DescribeCluster(DescribeClusterRequest),
    DescribeConfigs(DescribeConfigsRequest),
    DescribeGroups(DescribeGroupsRequest),
    Fetch(FetchRequest),
    FindCoordinator(FindCoordinatorRequest),
    Heartbeat(HeartbeatRequest),
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest),
    InitProducerId(InitProducerIdRequest),
    JoinGroup(JoinGroupRequest),
    LeaveGroup(LeaveGroupRequest),
    ListGroups(ListGroupsRequest),
    ListOffsets(ListOffsetsRequest),
    Metadata(MetadataRequest),
    OffsetCommit(OffsetCommitRequest),
    OffsetDelete(OffsetDeleteRequest),
    OffsetFetch(OffsetFetchRequest),
    OffsetForLeaderEpoch(OffsetForLeaderEpochRequest),
    Produce(ProduceRequest),
    SaslAuthenticate(SaslAuthenticateRequest),
    SaslHandshake(SaslHandshakeRequest),
    SyncGroup(SyncGroupRequest),
}

/// What a response needs to know of its request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Envelope {
    pub api: &'static Api,
    pub version: i16,
    correlation_id: i32,
}

/// A decoded request. It shares the memory of its frame.
#[derive(Debug)]
pub(crate) struct Request {
    pub envelope: Envelope,
    pub client_id: StrBytes,
    pub body: Body,
}

impl Request {
    /// Decodes a frame without its size prefix.
    pub fn decode(mut frame: Bytes) -> Result<Self, BadRequest> {
        let mut start = Reader(frame.clone());
        let (key, version, correlation_id) = (start.i16()?, start.i16()?, start.i32()?);
        let api = APIS.iter().find(|api| api.key as i16 == key).ok_or(BadRequest::Unsupported(key, version))?;
        if api.key == ApiKey::ApiVersions && version > api.versions.1 {
            let envelope = Envelope { api, version: 0, correlation_id };
            return Ok(Self { envelope, client_id: StrBytes::default(), body: Body::ApiVersions { is_too_new: true } });
        }
        if !(api.versions.0..=api.versions.1).contains(&version) {
            return Err(BadRequest::Unsupported(key, version));
        }
        let header_version = api.key.request_header_version(version);
        Walker::new(frame.clone(), version, header_version >= 2, api.elements_max).check(api.fields)?;
        let invalid = Malformed("a field is null or not UTF-8");
        let header = RequestHeader::decode(&mut frame, header_version).map_err(|_| invalid)?;
        let body = decode_body(api.key, &mut frame, version).ok_or(invalid)?;
        let envelope = Envelope { api, version, correlation_id };
        Ok(Self { envelope, client_id: header.client_id.unwrap_or_default(), body })
    }
}

impl Envelope {
    /// Encodes a response with its size prefix. It fails if a field does not fit the request's version.
    pub fn encode(&self, response: &impl Encodable) -> Result<Bytes, String> {
        let fault = |error| format!("cannot encode {} version {}: {error}", self.api.name, self.version);
        let header = ResponseHeader::default().with_correlation_id(self.correlation_id);
        let header_version = self.api.key.response_header_version(self.version);
        let size =
            header.compute_size(header_version).map_err(fault)? + response.compute_size(self.version).map_err(fault)?;
        let mut frame = BytesMut::with_capacity(size_of::<u32>() + size);
        frame.put_u32(size as u32);
        header.encode(&mut frame, header_version).map_err(fault)?;
        response.encode(&mut frame, self.version).map_err(fault)?;
        Ok(frame.freeze())
    }
}

/// The response to ApiVersions.
pub(crate) fn api_versions(is_too_new: bool) -> ApiVersionsResponse {
    let advertise = |api: &Api| {
        // Older librdkafka compresses only if Produce version 0 is listed. Kafka 4 does the same (KAFKA-18659).
        let lowest = if api.key == ApiKey::Produce { 0 } else { api.versions.0 };
        ApiVersion::default().with_api_key(api.key as i16).with_min_version(lowest).with_max_version(api.versions.1)
    };
    ApiVersionsResponse::default()
        .with_error_code(if is_too_new { ResponseError::UnsupportedVersion.code() } else { 0 })
        .with_api_keys(APIS.iter().map(advertise).collect())
}

/// Parses a frame as deeply as the listener ever does, and discards the result. It is the entry point for fuzzing.
///
/// # Errors
/// The listener would close the connection.
pub fn check_request(frame: Bytes) -> Result<(), BadRequest> {
    match Request::decode(frame)?.body {
        Body::Produce(request) => {
            let mut decoder = records::Decoder::default();
            for partition in request.topic_data.into_iter().flat_map(|topic| topic.partition_data) {
                let _refused = decoder.decode(partition.records.unwrap_or_default())?;
            }
        }
        Body::JoinGroup(request) => {
            request.protocols.into_iter().for_each(|protocol| drop(consumer::subscribed_topics(protocol.metadata)));
        }
        _ => {}
    }
    Ok(())
}
