//! `bench catch-up --tiered`: moves the backlog to an object store, and compares its readers with plain GETs.

use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use quorate_client::admin::TopicOptions;
use quorate_client::{Offset, PartitionNo};
use quorate_proto::limits::RETENTION_BYTES_MIN;

use super::figures::TieredFigures;
use super::harness::Harness;
use super::target::Target;
use crate::cluster::store::{PrivateStore, ProxyMode, StoreLocation};
use crate::measure::tiering::{wait_for_status, StoreTraffic};
use crate::workload::{LoadSpec, OpenLoop};
use crate::Error;

/// The plain GETs have the size and the parallelism of a node's read-ahead.
const GET_BYTES: u64 = 2 << 20;
const GETS_PER_READER: usize = 16;
/// The backlog's last segment is sealed after this time. The others reach their full size at 16 MiB/s or more.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(4);
/// Local retention keeps the newest 1 MiB, so twice as much is published after the backlog.
const PADDING_RECORD_BYTES: u64 = 32 << 10;
const PADDING_RECORDS: u64 = 2 * RETENTION_BYTES_MIN / PADDING_RECORD_BYTES;
const PADDING_RATE: f64 = 1_000.0;

/// The object store of the catch-up benchmark.
#[derive(Clone, Debug)]
pub struct TieredSettings {
    /// Where the objects are stored.
    pub location: StoreLocation,
    /// Added to each request once the backlog is uploaded. Needs [`StoreLocation::has_proxy`].
    pub latency: Option<Duration>,
}

/// The backlog's store. It must outlive the cluster.
pub(super) struct RemoteBacklog {
    store: PrivateStore,
    latency: Option<Duration>,
    /// The names and sizes of the backlog's objects.
    objects: Vec<(String, u64)>,
    before_readers: StoreTraffic,
}

impl RemoteBacklog {
    /// Creates the store, and configures the private cluster to use it.
    pub(super) async fn prepare(settings: &TieredSettings, target: &mut Target) -> Result<Self, Error> {
        let Target::Private(launch) = target else { return Err(Error::new("--tiered needs a private cluster")) };
        let store = PrivateStore::create(&settings.location).await?;
        launch.environment.extend(store.environment(UPLOAD_INTERVAL));
        Ok(Self { store, latency: settings.latency, objects: Vec::new(), before_readers: StoreTraffic::default() })
    }

    /// Returns once the records below `end`, which is the end of the topic, are only in the store.
    pub(super) async fn offload(&mut self, bench: &Harness, end: Offset) -> Result<(), Error> {
        let (client, topic, admin) = (&bench.client, bench.topic.as_str(), bench.client.admin());
        wait_for_status(client, topic, PartitionNo(0), |status| status.remote_end >= end).await?;
        self.objects = self.store.bucket()?.list().await?;
        self.objects.retain(|(name, _)| name.contains("/segments/"));

        // A local limit also makes segments smaller, so it applies only for this step.
        let limit = |bytes| TopicOptions::new().local_retention_bytes(bytes);
        admin.alter_topic(topic, limit(Some(RETENTION_BYTES_MIN))).await?;
        let padding = LoadSpec::one_producer(topic, rand::random(), PADDING_RECORD_BYTES as usize);
        OpenLoop::start(client, padding, PADDING_RATE, Some(PADDING_RECORDS)).await?.wait().await?;
        wait_for_status(client, topic, PartitionNo(0), |status| status.local_start >= end).await?;
        admin.alter_topic(topic, limit(None)).await?;

        if let Some(latency) = self.latency {
            self.store.proxy()?.set(ProxyMode::Delay(latency));
        }
        self.before_readers = StoreTraffic::fetch(client).await?;
        Ok(())
    }

    /// Counts the requests that the readers have caused, and then reads the same objects with plain GETs.
    pub(super) async fn compare(
        &self,
        bench: &Harness,
        readers: u32,
        readers_mb_s: f64,
    ) -> Result<TieredFigures, Error> {
        let traffic = StoreTraffic::fetch(&bench.client).await?.since(self.before_readers);
        let parallelism = GETS_PER_READER * readers as usize;
        let object_bytes: u64 = self.objects.iter().map(|(_, bytes)| bytes).sum();
        let plain_mb_s = object_bytes as f64 / self.time_plain_gets(parallelism).await?.as_secs_f64() / 1e6;
        Ok(TieredFigures {
            objects: self.objects.len(),
            object_bytes,
            store_read_bytes: traffic.read_bytes,
            requests_per_gib: (traffic.reads as f64 * f64::from(1 << 30) / object_bytes as f64).round(),
            plain_get_mb_s: (plain_mb_s * 10.0).round() / 10.0,
            plain_get_bytes: GET_BYTES,
            plain_get_parallelism: parallelism,
            ratio: (readers_mb_s / plain_mb_s * 100.0).round() / 100.0,
        })
    }

    async fn time_plain_gets(&self, parallelism: usize) -> Result<Duration, Error> {
        let (bucket, mut gets) = (self.store.bucket()?, Vec::new());
        for (name, bytes) in &self.objects {
            for start in (0..*bytes).step_by(GET_BYTES as usize) {
                let (bucket, name, range) = (bucket.clone(), name.clone(), start..(start + GET_BYTES).min(*bytes));
                gets.push(async move { bucket.get_range(&name, range).await.map(drop) });
            }
        }
        let (started, mut results) =
            (Instant::now(), stream::iter(gets).map(tokio::spawn).buffer_unordered(parallelism));
        while let Some(result) = results.next().await {
            result.map_err(|error| Error::new(format!("a GET panicked: {error}")))??;
        }
        Ok(started.elapsed())
    }
}
