//! Asks one replica to scan its segments, and collects the streamed answer.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_client::SecurityConfig;
use quorate_proto::v1::replica_client::ReplicaClient;
use quorate_proto::v1::{ReplicaFault, ReplicaIdentity, VerifyRequest};
use tonic::transport::Endpoint;
use tonic::Status;

use super::compare::Digests;
use super::ScanProgress;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Ping a connection that is idle for this long, and close it if the ping is unanswered for as long again.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// What a replica found on its disk.
#[derive(Clone, Debug, Default)]
pub struct ReplicaScan {
    /// Identifies the replica and its disk.
    pub identity: ReplicaIdentity,
    /// The digests that it computed.
    pub digests: Digests,
    /// The damage that it found.
    pub faults: Vec<ReplicaFault>,
    /// Bytes read.
    pub read: u64,
    /// When the scan finished, in microseconds since the Unix epoch by the local clock.
    pub read_at_us: i64,
}

/// Scans the replica on the data node at `address`. An error is a message for the user.
pub(super) async fn scan_replica(
    security: &SecurityConfig,
    address: &str,
    request: VerifyRequest,
    progress: &ScanProgress,
) -> Result<ReplicaScan, String> {
    let describe = |status: Status| {
        if status.code() == tonic::Code::Unavailable && quorate_proto::status::refusal(&status).is_none() {
            format!("{address} cannot be reached: {}", status.message())
        } else if status.message().is_empty() {
            status.code().to_string()
        } else {
            status.message().to_owned()
        }
    };
    let with_timeouts = |endpoint: Endpoint| {
        endpoint.connect_timeout(CONNECT_TIMEOUT).http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(KEEP_ALIVE)
    };
    let channel = security.channel_with(address, with_timeouts).map_err(|refusal| refusal.to_string())?;
    let mut answers = ReplicaClient::new(channel).verify(request).await.map_err(describe)?.into_inner();
    let mut scan = ReplicaScan::default();
    let mut total = 0;
    while let Some(answer) = answers.message().await.map_err(describe)? {
        if let Some(identity) = answer.replica {
            scan.identity = identity;
        }
        scan.digests.extend(answer.digests.into_iter().map(|point| (point.offset, point.digest)));
        scan.faults.extend(answer.faults);
        progress.read.fetch_add(answer.bytes_read - scan.read, Ordering::Relaxed);
        progress.total.fetch_add(answer.total_bytes - total, Ordering::Relaxed);
        (scan.read, total) = (answer.bytes_read, answer.total_bytes);
        if answer.done {
            scan.read_at_us = jiff::Timestamp::now().as_microsecond();
            return Ok(scan);
        }
    }
    Err("the stream ended early".to_owned())
}
