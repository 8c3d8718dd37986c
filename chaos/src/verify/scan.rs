//! One replica's answer, put together from its messages.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_proto::v1::replica_client::ReplicaClient;
use quorate_proto::v1::{ReplicaFault, ReplicaIdentity, VerifyRequest};
use tonic::transport::Endpoint;
use tonic::Status;

use super::compare::Digests;
use super::ScanProgress;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection that is silent for this long is probed, and given up when that is not answered within as long again.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// What a replica found on its disk.
#[derive(Clone, Debug, Default)]
pub struct ReplicaScan {
    /// Who it is.
    pub identity: ReplicaIdentity,
    /// Its digests.
    pub digests: Digests,
    /// What its disk does not have.
    pub faults: Vec<ReplicaFault>,
    /// Bytes read.
    pub read: u64,
    /// When it was done, microseconds since the Unix epoch, by the clock of whoever asked.
    pub read_at_us: i64,
}

/// Asks the data node at `address`; an error is a sentence for people.
pub(super) async fn scan_replica(
    address: &str,
    request: VerifyRequest,
    progress: &ScanProgress,
) -> Result<ReplicaScan, String> {
    let describe = |status: Status| {
        if status.message().is_empty() {
            status.code().to_string()
        } else {
            status.message().to_owned()
        }
    };
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?;
    let endpoint =
        endpoint.connect_timeout(CONNECT_TIMEOUT).http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(KEEP_ALIVE);
    let channel = endpoint.connect().await.map_err(|error| format!("{address} cannot be reached: {error}"))?;
    let mut answers = ReplicaClient::new(channel).verify(request).await.map_err(describe)?.into_inner();
    let mut scan = ReplicaScan::default();
    let mut total = 0;
    while let Some(answer) = answers.message().await.map_err(describe)? {
        if let Some(identity) = answer.replica {
            scan.identity = identity;
        }
        scan.digests.extend(answer.digests.into_iter().map(|point| (point.offset, point.digest)));
        scan.faults.extend(answer.faults);
        progress.read.fetch_add(answer.read - scan.read, Ordering::Relaxed);
        progress.total.fetch_add(answer.total - total, Ordering::Relaxed);
        (scan.read, total) = (answer.read, answer.total);
        if answer.done {
            scan.read_at_us = jiff::Timestamp::now().as_microsecond();
            return Ok(scan);
        }
    }
    Err("it broke off before the end".to_owned())
}
