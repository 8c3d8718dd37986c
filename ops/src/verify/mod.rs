//! Checks that all replicas of a partition hold the same records on disk.
//!
//! 1. The leader supplies the range, from the low watermark to the end.
//! 2. `scan`: each replica reads that range from its segments, and computes the digest chain.
//! 3. `compare`: digests at equal offsets must be equal. Where they are not, that part is scanned again batch by batch.

mod compare;
mod scan;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use quorate_client::admin::{NodeDescription, NodeRole, PartitionDescription};
use quorate_client::{Client, Refusal, StartAt};
use quorate_proto::v1;
use quorate_proto::v1::VerifyRequest;

pub use compare::{compare, last_common, Difference, Digests};
pub use scan::ReplicaScan;

/// The first scan asks each replica for about this many digests.
const INITIAL_RANGES: u64 = 2_048;
/// At most this many differences are narrowed down by a second scan.
const MAX_REFINED: usize = 8;
/// If the leader does not answer within this time, use its last report to the observers.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a follower may take to apply the leader's records.
const CATCH_UP_WAIT_MS: u32 = 10_000;

/// Why a verification could not be completed.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The cluster refused a call.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A replica's answer is missing or unusable.
    #[error("{nodes}: {problem}")]
    Replica {
        /// The names of the nodes concerned.
        nodes: String,
        /// What is wrong.
        problem: String,
    },
}

impl VerifyError {
    fn replica(nodes: impl ToString, problem: impl ToString) -> Self {
        Self::Replica { nodes: nodes.to_string(), problem: problem.to_string() }
    }
}

/// The result of one replica.
#[derive(Debug)]
pub struct ReplicaResult {
    /// Name of its node.
    pub node: String,
    /// The replica ID.
    pub replica: u64,
    /// The scan, or why the replica did not answer.
    pub scan: Result<ReplicaScan, String>,
}

/// The result of comparing a partition's replicas.
#[derive(Debug)]
pub struct Comparison {
    /// `[namespace/]name`.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
    /// The Raft group ID.
    pub group: u64,
    /// First offset compared.
    pub from: u64,
    /// Offset after the last one that was to be compared.
    pub to: u64,
    /// The result of each replica.
    pub results: Vec<ReplicaResult>,
    /// Where replicas hold wrong data.
    pub differences: Vec<Difference>,
}

impl Comparison {
    /// Whether every replica answered for the whole range.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let complete =
            |result: &ReplicaResult| result.scan.as_ref().is_ok_and(|scan| scan.identity.end_offset >= self.to);
        self.results.iter().all(complete)
    }

    /// The offset up to which the replicas that answered were compared, and the digest there.
    #[must_use]
    pub fn compared(&self) -> Option<(u64, Vec<u8>)> {
        let all = digests(&self.results);
        last_common(&all).map(|(offset, digest)| (offset, digest.to_vec()))
    }
}

fn digests(results: &[ReplicaResult]) -> Vec<(&str, &Digests)> {
    results.iter().filter_map(|result| Some((result.node.as_str(), &result.scan.as_ref().ok()?.digests))).collect()
}

/// Counts the bytes of all scans, over all replicas and partitions.
#[derive(Debug, Default)]
pub struct ScanProgress {
    read: AtomicU64,
    total: AtomicU64,
}

impl ScanProgress {
    /// The bytes read so far, and the known total.
    #[must_use]
    pub fn get(&self) -> (u64, u64) {
        (self.read.load(Ordering::Relaxed), self.total.load(Ordering::Relaxed))
    }
}

/// Scans every replica of a partition, and compares the results.
///
/// # Errors
/// The observers do not answer. A replica that does not answer is not an error; see [`Comparison::is_complete`].
pub async fn verify(
    client: &Client,
    partition: &PartitionDescription,
    bytes_per_second: u64,
    progress: &ScanProgress,
) -> Result<Comparison, VerifyError> {
    let nodes = client.admin().list_nodes().await?.nodes;
    let (from, to) = range(client, partition).await;
    let every = (to.saturating_sub(from) / INITIAL_RANGES).max(1);
    let request = VerifyRequest { digest_interval: every, bytes_per_second, ..request(partition, from, to) };
    let results = scan_all(client, partition, &nodes, &request, progress).await;
    let mut differences = compare(from, &digests(&results));
    for difference in differences.iter_mut().filter(|difference| difference.to - difference.from > 1).take(MAX_REFINED)
    {
        let refined = VerifyRequest {
            from_offset: difference.from,
            to_offset: difference.to,
            digest_interval: 1,
            ..request.clone()
        };
        let results = scan_all(client, partition, &nodes, &refined, progress).await;
        let first =
            compare(difference.from, &digests(&results)).into_iter().find(|seen| seen.nodes == difference.nodes);
        *difference = first.unwrap_or_else(|| difference.clone());
    }
    let differences = with_faults(&results, differences);
    let (topic, group) = (partition.topic.clone(), partition.raft_group_id);
    Ok(Comparison { topic, partition: partition.partition.get(), group, from, to, results, differences })
}

/// Has the leader read all of a partition's objects from the object store, and check them against the digest chain in
/// its log. The only result is the leader's, and each difference is a missing or corrupt object.
///
/// # Errors
/// The observers do not answer.
pub async fn verify_remote(
    client: &Client,
    partition: &PartitionDescription,
    bytes_per_second: u64,
    progress: &ScanProgress,
) -> Result<Comparison, VerifyError> {
    let nodes = client.admin().list_nodes().await?.nodes;
    // The leader may have changed while earlier partitions were verified.
    let mut partition = client.admin().describe_partition(&partition.topic, partition.partition).await?;
    partition.replicas.retain(|replica| Some(replica.node) == partition.leader_node);
    let request = VerifyRequest { remote: true, bytes_per_second, ..request(&partition, 0, 0) };
    let mut results = scan_all(client, &partition, &nodes, &request, progress).await;
    if results.is_empty() {
        results.push(ReplicaResult {
            node: "the leader".to_owned(),
            replica: 0,
            scan: Err("the partition has no leader".to_owned()),
        });
    }
    let differences = with_faults(&results, Vec::new());
    let intact = results.iter().flat_map(|result| &result.scan).flat_map(|scan| scan.digests.keys().copied());
    let offsets = intact.chain(differences.iter().flat_map(|found| [found.from, found.to]));
    let (from, to) = (offsets.clone().min().unwrap_or_default(), offsets.max().unwrap_or_default());
    let PartitionDescription { topic, partition, raft_group_id: group, .. } = partition;
    Ok(Comparison { topic, partition: partition.get(), group, from, to, results, differences })
}

/// Compares the replicas' digests at offset `end`, which must be a committed end of the log. Returns the bytes read.
///
/// A digest covers every record before it, so this compares the whole history. Each replica reads only the segment that
/// holds the last record, 64 MiB at most by default. Damage in older segments is left to [`verify`] and to the scrub.
///
/// # Errors
/// A replica did not answer, found damage, or has a different digest.
pub async fn compare_newest(client: &Client, partition: &PartitionDescription, end: u64) -> Result<u64, VerifyError> {
    let start = client.list_offset(&partition.topic, partition.partition, StartAt::Earliest).await?;
    if start.get() >= end {
        return Ok(0);
    }
    let nodes = client.admin().list_nodes().await?.nodes;
    let results =
        scan_all(client, partition, &nodes, &request(partition, end - 1, end), &ScanProgress::default()).await;
    agreement(&results, end)
}

fn agreement(results: &[ReplicaResult], end: u64) -> Result<u64, VerifyError> {
    let mut bytes = 0;
    for ReplicaResult { node, scan, .. } in results {
        let scan = scan.as_ref().map_err(|error| VerifyError::replica(node, error))?;
        if let Some(fault) = scan.faults.first() {
            return Err(VerifyError::replica(node, &fault.message));
        }
        if !scan.digests.contains_key(&end) {
            return Err(VerifyError::replica(node, format!("no digest at offset {end}")));
        }
        bytes += scan.read;
    }
    match compare(0, &digests(results)).first() {
        Some(difference) => Err(VerifyError::replica(difference.nodes.join(", "), &difference.what)),
        None => Ok(bytes),
    }
}

/// Asks for the digests at `from` and `to`, at the node's default read rate.
fn request(partition: &PartitionDescription, from: u64, to: u64) -> VerifyRequest {
    let PartitionDescription { topic, partition, raft_group_id, .. } = partition.clone();
    VerifyRequest {
        partition: Some(v1::Partition { topic, partition: partition.get(), raft_group_id }),
        from_offset: from,
        to_offset: to,
        max_wait_ms: CATCH_UP_WAIT_MS,
        ..VerifyRequest::default()
    }
}

/// The first local offset and the end, from the leader or else from its last report to the observers.
async fn range(client: &Client, partition: &PartitionDescription) -> (u64, u64) {
    let offset = |at| async move {
        let call = client.list_offset(&partition.topic, partition.partition, at);
        Some(tokio::time::timeout(LEADER_TIMEOUT, call).await.ok()?.ok()?.get())
    };
    let to = offset(StartAt::Latest).await;
    let from = if to.is_some() { offset(StartAt::Earliest).await } else { None };
    let to = to.unwrap_or(partition.high_watermark.get());
    let local_start = partition.tiering.as_ref().map_or(0, |tiering| tiering.local_start.get());
    (from.unwrap_or(partition.low_watermark.get()).max(local_start).min(to), to)
}

async fn scan_all(
    client: &Client,
    partition: &PartitionDescription,
    nodes: &[NodeDescription],
    request: &VerifyRequest,
    progress: &ScanProgress,
) -> Vec<ReplicaResult> {
    join_all(partition.replicas.iter().map(|replica| async move {
        let address = nodes
            .iter()
            .find(|node| node.role == NodeRole::Server && node.id == replica.node)
            .map(|node| node.address.clone());
        let scan = match address {
            Some(address) => scan::scan_replica(client.security(), &address, request.clone(), progress).await,
            None => Err("the observers do not know its node's address".to_owned()),
        };
        ReplicaResult { node: replica.node_name.clone(), replica: replica.replica, scan }
    }))
    .await
}

/// Merges the damage that replicas found themselves with the comparison's differences, keeping the narrower range.
fn with_faults(results: &[ReplicaResult], mut compared: Vec<Difference>) -> Vec<Difference> {
    let mut all = Vec::new();
    for result in results {
        for fault in result.scan.iter().flat_map(|scan| &scan.faults) {
            let (mut from, mut to) = (fault.from_offset, fault.to_offset);
            let within = |d: &Difference| d.nodes == [result.node.clone()] && d.from >= from && d.to <= to;
            if let Some(at) = compared.iter().position(within) {
                let narrower = compared.remove(at);
                (from, to) = (narrower.from, narrower.to);
            }
            all.push(Difference { from, to, nodes: vec![result.node.clone()], what: fault.message.clone() });
        }
    }
    all.extend(compared);
    all.sort_by_key(|difference| (difference.from, difference.to));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_agree_only_if_all_have_the_same_digest_at_the_end() {
        let result = |node: &str, offset, digest: &'static str| ReplicaResult {
            node: node.to_owned(),
            replica: 1,
            scan: Ok(ReplicaScan {
                digests: Digests::from([(offset, digest.into())]),
                read: 5,
                ..ReplicaScan::default()
            }),
        };
        let with = |third| agreement(&[result("a", 9, "x"), result("b", 9, "x"), third], 9).map_err(|e| e.to_string());
        assert_eq!(with(result("c", 9, "x")), Ok(15));
        assert_eq!(with(result("c", 9, "y")), Err("c: its records differ from those of the other replicas".to_owned()));
        assert_eq!(with(result("c", 8, "x")), Err("c: no digest at offset 9".to_owned()));
    }
}
