//! A tiered canary topic: its settings, the progress of its uploads, and the checks of its objects.

use std::time::{Duration, Instant};

use quorate_client::admin::{TieringStatus, TopicOptions};
use quorate_client::{Client, Offset};
use quorate_ops::verify::{verify_remote, ScanProgress};
use quorate_proto::limits::RETENTION_BYTES_MIN;

use crate::audit::end_offsets;
use crate::cluster::store::PrivateStore;
use crate::drill::report::Check;
use crate::measure::tiering::{wait_for_status, StoreTraffic};
use crate::Error;

/// Short intervals, so that a drill of a few seconds has many uploads and a sweep.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Longest wait for a sweep. One that has failed is repeated after 20 s.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(40);
/// Only whole segments are deleted, so a smaller partition may still have all its records on the replicas.
const SMALL_PARTITION_BYTES: u64 = 3 * RETENTION_BYTES_MIN;

/// The variables for the processes of the private cluster.
pub(super) fn environment(store: &PrivateStore) -> Vec<(&'static str, String)> {
    let mut variables = store.environment(UPLOAD_INTERVAL);
    variables.push(("QUORATE_OBJECT_STORE_SWEEP_INTERVAL_S", SWEEP_INTERVAL.as_secs().to_string()));
    variables
}

/// Makes the topic tiered, with the smallest local retention.
pub(super) async fn enable(client: &Client, topic: &str) -> Result<(), Error> {
    let options = TopicOptions::new().tiered(true).local_retention_bytes(Some(RETENTION_BYTES_MIN));
    client.admin().alter_topic(topic, options).await?;
    Ok(())
}

/// Evidence that the store is down: writes have failed since `before`, and every leader reports an error.
pub(super) async fn outage_evidence(
    client: &Client,
    topic: &str,
    before: StoreTraffic,
) -> Result<Option<String>, Error> {
    let failed = StoreTraffic::fetch(client).await?.since(before).failed_writes;
    let partitions = client.admin().describe_topic(topic).await?.partitions.into_iter();
    let failing = partitions.map(|partition| partition.tiering.filter(|status| status.error.is_some()));
    let pending: Option<u64> = failing.map(|status| Some(status?.pending_bytes)).sum();
    let describe =
        |bytes: u64| format!("{failed} writes to the store failed, and {} KiB waited for upload", bytes >> 10);
    Ok(pending.filter(|_| failed > 0).map(describe))
}

/// The state of a finished load before it is read back.
pub(super) struct Uploaded {
    /// The number of records that are only in the store.
    remote_records: u64,
    traffic: StoreTraffic,
}

/// Waits until every record is uploaded, and local retention has deleted the oldest ones.
pub(super) async fn wait_for_uploads(client: &Client, topic: &str) -> Result<Uploaded, Error> {
    let mut remote_records = 0;
    for (partition, end) in end_offsets(client, topic).await? {
        let is_settled = |status: &TieringStatus| {
            status.remote_end >= end
                && (status.local_start > Offset::ZERO || status.remote_bytes < SMALL_PARTITION_BYTES)
        };
        remote_records += wait_for_status(client, topic, partition, is_settled).await?.local_start.get();
    }
    Ok(Uploaded { remote_records, traffic: StoreTraffic::fetch(client).await? })
}

/// The checks after the read-back. `interrupted` has the partition and the file name of each upload that a kill hit.
pub(super) async fn check(
    client: &Client,
    topic: &str,
    store: &PrivateStore,
    uploaded: Result<Uploaded, Error>,
    interrupted: &[(u32, String)],
) -> Vec<Check> {
    let check = |name: &str, result: Result<String, Error>| Check {
        name: name.to_owned(),
        passed: result.is_ok(),
        detail: result.unwrap_or_else(|error| error.to_string()),
    };
    let mut checks = vec![
        check("Old records come from the store", async { check_reads(client, uploaded?).await }.await),
        check("Objects match the digest chain", check_objects(client, topic).await),
    ];
    for (partition, file) in interrupted {
        checks.push(check("Interrupted upload deleted", check_swept(store, *partition, file).await));
    }
    checks
}

async fn check_reads(client: &Client, Uploaded { remote_records, traffic }: Uploaded) -> Result<String, Error> {
    let read = StoreTraffic::fetch(client).await?.since(traffic).read_bytes;
    let detail = format!("{remote_records} records were only there, and the audit read {} KiB from it", read >> 10);
    if remote_records > 0 && read == 0 {
        return Err(Error::new(detail));
    }
    Ok(detail)
}

async fn check_objects(client: &Client, topic: &str) -> Result<String, Error> {
    let progress = ScanProgress::default();
    for partition in client.admin().describe_topic(topic).await?.partitions {
        let comparison = verify_remote(client, &partition, 0, &progress).await?;
        let damage = comparison.differences.first().map(|difference| difference.what.as_str());
        let failure = comparison.results.iter().find_map(|result| result.scan.as_ref().err()).map(String::as_str);
        if let Some(problem) = damage.or(failure).or((!comparison.is_complete()).then_some("the scan ended early")) {
            return Err(Error::new(format!("partition {}: {problem}", partition.partition.get())));
        }
    }
    Ok(format!("{} KiB verified", progress.get().0 >> 10))
}

async fn check_swept(store: &PrivateStore, partition: u32, file: &str) -> Result<String, Error> {
    let started = Instant::now();
    while store.has_upload(partition, file).await? {
        if started.elapsed() > SWEEP_TIMEOUT {
            return Err(Error::new(format!("segment {file} of partition {partition} is still in the store")));
        }
        tokio::time::sleep(SWEEP_INTERVAL / 10).await;
    }
    Ok(format!("the store has no part of segment {file}"))
}
