//! Samples the processes of a cluster: data nodes through their metrics, and every local process through `/proc`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::admin::NodeRole;
use quorate_client::Channel;
use quorate_proto::v1::replica_client::ReplicaClient;
use quorate_proto::v1::MetricsRequest;

use super::resources::{Bucket, ProcessResources, ProcessSample};
use super::seconds;
use crate::bench::harness::Harness;
use crate::cluster::process::ProcessId;
use crate::cluster::ClusterView;
use crate::measure::metrics::{buckets, sample};
use crate::measure::usage::CLIENT;
use crate::workload::LoadTracker;
use crate::Error;

const MEMORY: &str = "process_resident_memory_bytes";
const DESCRIPTORS: &str = "process_open_fds";
const KEYS: &str = "quorate_keys";
const KEYS_IN_MEMORY: &str = "quorate_keys_in_memory";
const FLUSHES: &str = "quorate_wal_flush_seconds";
const PURGES: &str = "quorate_wal_purge_seconds";
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(2);
const MIB: f64 = (1 << 20) as f64;

/// Collects the samples of all processes.
pub(super) struct Sampler {
    view: ClusterView,
    sources: Vec<Source>,
}

#[derive(Default)]
struct Source {
    name: String,
    /// Set for a data node.
    replica: Option<ReplicaClient<Channel>>,
    /// Set for a process on this host.
    pid: Option<ProcessId>,
    flushes: Histogram,
    purges: Histogram,
    samples: Vec<ProcessSample>,
}

impl Sampler {
    pub(super) async fn connect(bench: &Harness) -> Result<Self, Error> {
        let mut sources = Vec::new();
        for node in bench.view.nodes().await? {
            let channel = (node.role == NodeRole::Server).then(|| bench.client.security().channel(&node.address).ok());
            let replica = channel.flatten().map(ReplicaClient::new);
            sources.push(Source { name: node.name, replica, ..Source::default() });
        }
        sources.sort_by_key(|source| source.replica.is_none());
        sources.push(Source { name: CLIENT.to_owned(), pid: Some(ProcessId::current()), ..Source::default() });
        let mut sampler = Self { view: bench.view.clone(), sources };
        sampler.find_local_processes().await;
        Ok(sampler)
    }

    /// Looks the process IDs up again, because they change with a restart.
    pub(super) async fn find_local_processes(&mut self) {
        let Ok(Ok(processes)) = tokio::time::timeout(SCRAPE_TIMEOUT, self.view.processes()).await else { return };
        for source in self.sources.iter_mut().filter(|source| source.name != CLIENT) {
            source.pid = processes.iter().find(|process| process.name == source.name).map(|process| process.pid);
        }
    }

    pub(super) async fn sample(&mut self, load: &LoadTracker) {
        join_all(self.sources.iter_mut().map(async |source| {
            let page = source.scrape().await.unwrap_or_default();
            source.add_sample(load.now(), &page);
        }))
        .await;
    }

    /// The highest current memory of any data node.
    pub(super) fn largest_node_mib(&self) -> Option<f64> {
        let nodes = self.sources.iter().filter(|source| source.replica.is_some());
        nodes.filter_map(|source| source.samples.last()?.memory_mib).reduce(f64::max)
    }

    /// Leaves out observers on other hosts, which have no samples.
    pub(super) fn finish(self) -> Vec<ProcessResources> {
        let sampled = self.sources.into_iter().filter(|source| source.replica.is_some() || source.pid.is_some());
        sampled.map(|source| ProcessResources::new(source.name, source.replica.is_some(), source.samples)).collect()
    }
}

impl Source {
    async fn scrape(&mut self) -> Option<String> {
        let request = MetricsRequest { prefixes: [MEMORY, DESCRIPTORS, KEYS, FLUSHES, PURGES].map(Into::into).into() };
        let response = tokio::time::timeout(SCRAPE_TIMEOUT, self.replica.as_mut()?.metrics(request)).await;
        Some(response.ok()?.ok()?.into_inner().text)
    }

    fn add_sample(&mut self, now: Duration, page: &str) {
        let memory = sample(page, MEMORY).or_else(|| Some(self.pid?.resident_bytes()? as f64));
        self.samples.push(ProcessSample {
            second: seconds(now),
            memory_mib: memory.map(|bytes| (bytes / MIB * 10.0).round() / 10.0),
            descriptors: sample(page, DESCRIPTORS).or_else(|| Some(self.pid?.open_descriptors()? as f64)),
            keys: sample(page, KEYS),
            keys_in_memory: sample(page, KEYS_IN_MEMORY),
            slowest_flush: self.flushes.update(buckets(page, FLUSHES)),
            slowest_purge: self.purges.update(buckets(page, PURGES)),
        });
    }
}

/// The last reading of a histogram: cumulative counts by upper bound in microseconds.
#[derive(Default)]
struct Histogram(BTreeMap<u64, f64>);

impl Histogram {
    /// Returns the highest bucket that has grown since the last reading. An empty reading is ignored.
    fn update(&mut self, current: BTreeMap<u64, f64>) -> Option<Bucket> {
        let total = *current.values().last()?;
        let previous = std::mem::replace(&mut self.0, current);
        // The counts fall if the node has restarted.
        let added = Some(total - previous.values().last()?).filter(|added| *added > 0.0)?;
        let mut above_ms = 0.0;
        for (bound, count) in &self.0 {
            let at_most_ms = (*bound < u64::MAX).then(|| *bound as f64 / 1e3);
            if count - previous.get(bound)? >= added {
                return Some(Bucket { above_ms, at_most_ms });
            }
            above_ms = at_most_ms?;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page([fast, slow, all]: [u32; 3]) -> String {
        let line = |bound, count| format!("{FLUSHES}_bucket{{le=\"{bound}\"}} {count}\n");
        line("0.001", fast) + &line("0.5", slow) + &line("+Inf", all)
    }

    #[test]
    fn each_sample_has_the_slowest_flush_since_the_previous_one() {
        let mut source = Source::default();
        for page in [page([5, 6, 7]), page([9, 10, 11]), String::new(), page([9, 11, 12]), page([9, 11, 13])] {
            source.add_sample(Duration::ZERO, &page);
        }
        let slowest = source.samples.iter().map(|sample| sample.slowest_flush.map_or(String::new(), |b| b.to_string()));
        assert_eq!(slowest.collect::<Vec<_>>(), ["", "0 to 1 ms", "", "1 to 500 ms", "above 500 ms"]);
    }

    #[test]
    fn metrics_take_precedence_over_the_local_process() {
        let mut source = Source { pid: Some(ProcessId::current()), ..Source::default() };
        source.add_sample(Duration::ZERO, &format!("{MEMORY} 1048576\n{DESCRIPTORS} 1\n"));
        source.add_sample(Duration::ZERO, "");
        let [exported, local] = [0, 1].map(|n| [source.samples[n].memory_mib, source.samples[n].descriptors]);
        assert_eq!(exported, [Some(1.0); 2]);
        assert!(local.iter().all(|value| *value > Some(1.0)), "{local:?}");
    }
}
