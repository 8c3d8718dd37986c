//! The result of a benchmark, as JSON and as one line of text.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::figures::{BusyThread, GroupFigures, LadderFigures, SoakFigures, TieredFigures};
use crate::audit::Audit;
use crate::measure::probe::MachineLimits;
use crate::measure::usage::{ThreadUsage, Usage, CLIENT};
use crate::measure::{LatencyMs, Percentiles, Second};

/// The length of [`Report::busiest_threads`].
const BUSIEST_THREADS: usize = 8;

/// The result of one benchmark.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Version of the JSON format.
    pub schema: &'static str,
    /// The name of its subcommand, such as `steady`.
    pub benchmark: &'static str,
    /// The benchmark's parameters.
    pub settings: BTreeMap<&'static str, serde_json::Value>,
    /// The machine's limits, measured in the same run.
    pub machine: MachineLimits,
    /// Records acknowledged per second, after the warm-up.
    pub msgs_per_s: f64,
    /// For a fixed rate: whether every record was acknowledged, the last one within 5 % of the duration (at least
    /// 250 ms) after it was due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sustained: Option<bool>,
    /// Payload acknowledged per second, in MB (10⁶ bytes).
    pub payload_mb_s: f64,
    /// Acknowledgement latency. In an open loop it counts from the time at which the record was due. For `catch-up`
    /// it covers only the time in which the backlog was read, and for `consume` only the throughput measurement.
    pub latency_ms: LatencyMs,
    /// CPU time of all nodes, supervisors, observers and this client, per acknowledged record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_us_per_record: Option<f64>,
    /// The same by `role/thread`, for threads with at least 1 % of the total. `client` is this process.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub cpu_us_by_thread: BTreeMap<String, f64>,
    /// The single threads of the cluster's processes that used the most CPU time, busiest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub busiest_threads: Vec<BusyThread>,
    /// Context switches per second in the cluster's processes, without this client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context_switches_per_s: Option<f64>,
    /// Bytes that all these processes wrote to storage, per acknowledged payload byte.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_written_per_byte: Option<f64>,
    /// The audit of every record.
    pub audit: Audit,
    /// Whole seconds in which records were sent and none was acknowledged.
    pub zero_ack_seconds: u64,
    /// Longest time between two acknowledgements.
    pub longest_gap_ms: f64,
    /// Set by `failover`.
    #[serde(flatten)]
    pub failover: Option<FailoverFigures>,
    /// Set by `catch-up`.
    #[serde(flatten)]
    pub catch_up: Option<CatchUpFigures>,
    /// Set by `catch-up --tiered`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tiered: Option<TieredFigures>,
    /// Set by `consume`.
    #[serde(flatten)]
    pub consume: Option<ConsumeFigures>,
    /// Set by `ladder`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ladder: Option<LadderFigures>,
    /// Set by `large` and `soak`, whose [`Self::audit`] is that of this group's deliveries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupFigures>,
    /// Set by `soak`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub soak: Option<SoakFigures>,
    /// The first publish errors and audit findings.
    pub findings: Vec<String>,
    /// Counts for each second.
    pub timeline: Vec<Second>,
}

/// The figures of `bench failover`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FailoverFigures {
    /// Faults that were measured.
    pub repeats: u32,
    /// Attempts that were discarded, because a leader moved beforehand or a handoff was refused.
    pub discarded: u32,
    /// Time from the last acknowledgement before each fault to the first one after it, at the client.
    pub gap_ms: Percentiles,
    /// Longest time between two acknowledgements, whatever its cause, until they had been steady again for 1 s.
    pub longest_pause_ms: Percentiles,
    /// Records that were refused or abandoned.
    pub failed: u64,
    /// Records that the client sent again.
    pub resent: u64,
    /// Those of them that were first sent after the old leader had released its lease (protocol H1).
    pub resent_after_release: u64,
    /// Median duration of each phase, from the observers' records of these failovers.
    pub phases_ms: BTreeMap<String, f64>,
    /// Sum of the phases of each fault, in the order of `gap_ms.all`. `None` if no failover was recorded.
    pub phases_sum_ms: Vec<Option<f64>>,
}

/// The figures of `bench catch-up`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CatchUpFigures {
    /// Payload that all readers together received per second, in MB (10⁶ bytes).
    pub catch_up_mb_s: f64,
    /// Publish latency before the readers started.
    pub baseline_latency_ms: LatencyMs,
}

/// The figures of `bench consume`. The producer's throughput is [`Report::msgs_per_s`].
#[derive(Clone, Debug, Default, Serialize)]
pub struct ConsumeFigures {
    /// Records that one group consumed per second, from its join until its last ack was durable.
    pub consume_msgs_per_s: f64,
    /// One entry for each number of groups.
    pub end_to_end: Vec<EndToEnd>,
    /// Each group's deliveries, audited like a reader of the log, and summed over the groups.
    pub delivery_audit: Audit,
    /// Records that the groups had not acknowledged at the end, according to the cluster.
    pub lag: u64,
}

/// Latency at a fixed rate with a number of groups. It counts from the time at which a record was due.
#[derive(Clone, Debug, Default, Serialize)]
pub struct EndToEnd {
    /// The number of groups. Each receives every record.
    pub groups: u32,
    /// Until the delivery, over all groups.
    pub latency_ms: LatencyMs,
    /// Until the publisher's acknowledgement.
    pub publish_latency_ms: LatencyMs,
}

impl Report {
    pub(super) fn new(benchmark: &'static str) -> Self {
        Self { schema: "quorate.bench.v1", benchmark, ..Self::default() }
    }

    /// Records a parameter of the benchmark.
    pub fn set(&mut self, name: &'static str, value: impl Into<serde_json::Value>) {
        self.settings.insert(name, value.into());
    }

    /// Computes the throughput and, given `usage`, the cost per record.
    pub(super) fn set_rates(&mut self, acknowledged: u64, size: usize, elapsed: Duration, usage: Option<&Usage>) {
        let (count, seconds) = (acknowledged.max(1) as f64, elapsed.as_secs_f64().max(1e-9));
        self.msgs_per_s = (acknowledged as f64 / seconds * 10.0).round() / 10.0;
        self.payload_mb_s = (acknowledged as f64 * size as f64 / seconds / 1e4).round() / 100.0;
        let Some(usage) = usage else { return };
        let per_record = |cpu: Duration| (cpu.as_secs_f64() * 1e7 / count).round() / 10.0;
        self.cpu_us_per_record = Some(per_record(usage.cpu));
        self.bytes_written_per_byte = Some((usage.written as f64 / (count * size as f64) * 100.0).round() / 100.0);
        let mut by_name: BTreeMap<String, Duration> = BTreeMap::new();
        for ThreadUsage { role, stat, .. } in &usage.threads {
            *by_name.entry(format!("{role}/{}", stat.name)).or_default() += stat.cpu;
        }
        by_name.retain(|_, cpu| *cpu * 100 >= usage.cpu && !cpu.is_zero());
        self.cpu_us_by_thread = by_name.into_iter().map(|(name, cpu)| (name, per_record(cpu))).collect();

        let mut cluster: Vec<&ThreadUsage> = usage.threads.iter().filter(|thread| thread.role != CLIENT).collect();
        cluster.sort_by_key(|thread| std::cmp::Reverse(thread.stat.cpu));
        let busy = |thread: &&ThreadUsage| BusyThread {
            process: thread.process.clone(),
            thread: thread.stat.name.clone(),
            cpu_us_per_record: (thread.stat.cpu.as_secs_f64() * 1e8 / count).round() / 100.0,
        };
        self.busiest_threads = cluster.iter().take(BUSIEST_THREADS).map(busy).collect();
        let switches: u64 = cluster.iter().map(|thread| thread.stat.context_switches).sum();
        self.context_switches_per_s =
            (!cluster.is_empty()).then(|| (switches as f64 / usage.elapsed.as_secs_f64()).round());
    }

    /// Whether the audit of the log is clean, and every group received and acknowledged each record once.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        let consumed = |figures: &ConsumeFigures| figures.delivery_audit.is_clean() && figures.lag == 0;
        self.audit.is_clean()
            && self.consume.as_ref().is_none_or(consumed)
            && self.group.as_ref().is_none_or(|group| group.lag == Some(0))
    }

    /// The main figures and the audit in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        format!("{}: {}", self.benchmark, self.outcome())
    }

    /// [`Self::summary`] without the benchmark's name.
    pub(super) fn outcome(&self) -> String {
        let LatencyMs { p50, p99, p999, .. } = self.latency_ms;
        let figures = match (&self.failover, &self.catch_up, &self.consume) {
            (Some(FailoverFigures { repeats, discarded, gap_ms, .. }), ..) => {
                format!(
                    "{repeats} faults ({discarded} more discarded), gap p50 {} ms, max {} ms",
                    gap_ms.p50, gap_ms.max
                )
            }
            (_, Some(CatchUpFigures { catch_up_mb_s, baseline_latency_ms: baseline }), _) => {
                format!("{catch_up_mb_s} MB/s read, publish p99 {p99} ms ({} ms without readers)", baseline.p99)
            }
            (.., Some(ConsumeFigures { consume_msgs_per_s, .. })) => {
                format!("{consume_msgs_per_s:.0} msgs/s consumed, {:.0} msgs/s published", self.msgs_per_s)
            }
            _ => self.ladder.as_ref().map(LadderFigures::conclusion).unwrap_or_else(|| {
                let behind = if self.sustained == Some(false) { " (the rate was not sustained)" } else { "" };
                format!("{:.0} msgs/s{behind}, p50 {p50} ms, p99 {p99} ms, p99.9 {p999} ms", self.msgs_per_s)
            }),
        };
        let Audit { acknowledged, lost, duplicate, reordered, phantom, .. } = self.audit;
        format!(
            "{figures}; {acknowledged} acknowledged, {lost} lost, {duplicate} duplicate, {reordered} reordered, \
             {phantom} phantom: {}",
            if self.is_clean() { "clean" } else { "NOT CLEAN" }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::process::ThreadStat;

    #[test]
    fn the_json_has_the_documented_fields() {
        let mut report = Report::new("failover");
        report.failover = Some(FailoverFigures::default());
        report.catch_up = Some(CatchUpFigures::default());
        report.consume = Some(ConsumeFigures { end_to_end: vec![EndToEnd::default()], ..ConsumeFigures::default() });
        let thread = |role, process: &str, ms| {
            let stat = ThreadStat { name: "wal".to_owned(), cpu: Duration::from_millis(ms), context_switches: 30 };
            ThreadUsage { role, process: process.to_owned(), stat }
        };
        let threads = vec![thread("server", "node-1", 1), thread("server", "node-2", 2), thread(CLIENT, CLIENT, 3)];
        let usage = Usage { elapsed: Duration::from_secs(2), cpu: Duration::from_millis(5), written: 40_000, threads };
        report.set_rates(100, 200, Duration::from_secs(2), Some(&usage));
        let json = serde_json::to_value(&report).expect("serializes");
        let fields =
            "/schema /benchmark /settings /machine/flush_us /machine/write_mb_s /machine/grpc_rtt_us /msgs_per_s \
                      /latency_ms/p9999 /audit/unconfirmed /timeline /repeats /gap_ms/all /failed /resent \
                      /resent_after_release /phases_ms /catch_up_mb_s /baseline_latency_ms/p99 \
                      /consume_msgs_per_s /end_to_end/0/latency_ms/p99 /delivery_audit/lost /lag";
        for field in fields.split_whitespace() {
            assert!(json.pointer(field).is_some(), "{field} is missing in {json}");
        }
        assert_eq!(json["cpu_us_per_record"], 50.0);
        assert_eq!(json["bytes_written_per_byte"], 2.0);
        assert_eq!(json["cpu_us_by_thread"]["server/wal"], 30.0);
        assert_eq!(json["busiest_threads"][0]["process"], "node-2");
        assert_eq!(json["busiest_threads"][0]["cpu_us_per_record"], 20.0);
        assert_eq!(json["context_switches_per_s"], 30.0);
    }
}
