//! A cluster's requests to its object store, and the progress of its uploads.

use std::time::{Duration, Instant};

use quorate_client::admin::{NodeRole, TieringStatus};
use quorate_client::{Client, PartitionNo};
use quorate_proto::v1::replica_client::ReplicaClient;
use quorate_proto::v1::MetricsRequest;

use super::metrics::sample;
use crate::Error;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait while a partition neither uploads nor deletes a segment.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// Counters of all data nodes together, each since the start of its process.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreTraffic {
    /// Read requests.
    pub reads: u64,
    /// The bytes that they returned.
    pub read_bytes: u64,
    /// Write requests that failed.
    pub failed_writes: u64,
}

impl StoreTraffic {
    /// Reads the metrics of every data node.
    ///
    /// # Errors
    /// A node does not answer.
    pub async fn fetch(client: &Client) -> Result<Self, Error> {
        let mut pages = String::new();
        for node in client.admin().list_nodes().await?.nodes.iter().filter(|node| node.role == NodeRole::Server) {
            let failed = |cause: String| Error::new(format!("cannot read the metrics of {}: {cause}", node.name));
            let channel = client.security().channel(&node.address).map_err(|error| failed(error.to_string()))?;
            let mut request = tonic::Request::new(MetricsRequest { prefixes: vec!["quorate_object_store_".into()] });
            request.set_timeout(SCRAPE_TIMEOUT);
            let response = ReplicaClient::new(channel).metrics(request).await;
            pages += &response.map_err(|status| failed(status.message().to_owned()))?.into_inner().text;
            pages.push('\n');
        }
        let sum = |series: &str| sample(&pages, series).unwrap_or_default() as u64;
        Ok(Self {
            reads: sum("quorate_object_store_requests_total{operation=\"read\"}"),
            read_bytes: sum("quorate_object_store_read_bytes_total"),
            failed_writes: sum("quorate_object_store_errors_total{operation=\"write\"}"),
        })
    }

    /// The growth of each counter.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            reads: self.reads.saturating_sub(earlier.reads),
            read_bytes: self.read_bytes.saturating_sub(earlier.read_bytes),
            failed_writes: self.failed_writes.saturating_sub(earlier.failed_writes),
        }
    }
}

/// Waits until the leader of a tiered partition reports a status that `reached` accepts.
///
/// # Errors
/// The partition has made no progress for 60 s, or the observers do not answer.
pub async fn wait_for_status(
    client: &Client,
    topic: &str,
    partition: PartitionNo,
    reached: impl Fn(&TieringStatus) -> bool,
) -> Result<TieringStatus, Error> {
    let (mut progress, mut progress_at) = (0, Instant::now());
    loop {
        let status = match client.admin().describe_partition(topic, partition).await?.tiering {
            Some(status) if reached(&status) => return Ok(status),
            status => status.unwrap_or_default(),
        };
        let local_start = status.local_start.get();
        let remote_end = status.remote_end.get();
        if local_start + remote_end > progress {
            (progress, progress_at) = (local_start + remote_end, Instant::now());
        } else if progress_at.elapsed() > PROGRESS_TIMEOUT {
            let cause = status.error.as_deref().unwrap_or("the leader reports no error");
            return Err(Error::new(format!(
                "{topic}/{} is stuck, uploaded up to offset {remote_end} and local from {local_start}: {cause}",
                partition.0
            )));
        }
        tokio::time::sleep(POLL).await;
    }
}
