//! Matches each pause of a soak with what else happened at that time.

use std::time::Duration;

use jiff::Timestamp;
use quorate_ops::slo;
use quorate_proto::v1::Failover;
use serde::Serialize;

use super::resources::{Bucket, ProcessResources, ProcessSample};
use super::seconds;
use crate::measure::{ms, Gap};

/// The observers' records use cluster time, which may differ from this host's clock.
const CLOCK_TOLERANCE_US: i64 = 1_000_000;
/// A follower's slow flush may end after the pause.
const FLUSH_TOLERANCE_S: f64 = 0.5;

/// A period in which records waited more than 200 ms.
#[derive(Clone, Debug, Serialize)]
pub struct Pause {
    /// When the first delayed record was due, by this host's clock.
    pub at: Timestamp,
    /// The same time, in seconds after the start of the load.
    pub second: f64,
    /// Time until the last delayed record was acknowledged or delivered.
    pub duration_ms: f64,
    /// `publish`, or `delivery` if only the consumer was delayed.
    pub kind: &'static str,
    /// The failovers and stalls of the topic that the observers recorded at that time.
    pub failovers: Vec<String>,
    /// For how much of the pause the benchmark's own process was stalled.
    pub client_stall_ms: f64,
    /// Each data node's WAL, in the samples that cover the pause.
    pub wal: Vec<SlowWal>,
}

/// The slowest operations of one node's WAL.
#[derive(Clone, Debug, Serialize)]
pub struct SlowWal {
    /// The node's name.
    pub node: String,
    /// `None` if the node reported no flush.
    pub flush: Option<Bucket>,
    /// `None` if the node reported no purge.
    pub purge: Option<Bucket>,
}

impl Pause {
    /// Its start, in the format of the nodes' logs.
    #[must_use]
    pub fn time(&self) -> String {
        format!("{:.3}", self.at)
    }

    /// The evidence for its cause, one line for each source.
    #[must_use]
    pub fn evidence(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.failovers.iter().map(|record| format!("observers: {record}")).collect();
        if lines.is_empty() {
            lines.push("observers: no failover or stall".to_owned());
        }
        lines.push(match self.client_stall_ms {
            0.0 => "benchmark process: not stalled".to_owned(),
            stall => format!("benchmark process: stalled for {stall:.0} ms"),
        });
        for SlowWal { node, flush, purge } in &self.wal {
            let flush = flush.map_or("unknown".to_owned(), |flush| flush.to_string());
            let purge = purge.map(|purge| format!(", slowest purge {purge}")).unwrap_or_default();
            lines.push(format!("{node}: slowest WAL flush {flush}{purge}"));
        }
        lines
    }
}

/// Everything that was recorded during a soak and may explain a pause.
pub(super) struct Evidence<'a> {
    pub(super) started_at: Timestamp,
    pub(super) failovers: Vec<Failover>,
    /// The stalls of this process.
    pub(super) stalls: Vec<Gap>,
    pub(super) processes: &'a [ProcessResources],
}

impl Evidence<'_> {
    /// Describes the pauses, oldest first. Late deliveries that overlap late acknowledgements are not listed again.
    pub(super) fn explain(&self, publish: &[Gap], delivery: &[Gap]) -> Vec<Pause> {
        let delivery = delivery.iter().filter(|gap| publish.iter().all(|other| overlap(gap, other).is_zero()));
        let mut pauses: Vec<Pause> = publish.iter().map(|gap| self.pause(gap, "publish")).collect();
        pauses.extend(delivery.map(|gap| self.pause(gap, "delivery")));
        pauses.sort_by_key(|pause| pause.at);
        pauses
    }

    fn pause(&self, gap: &Gap, kind: &'static str) -> Pause {
        let (at, end) = (self.started_at + gap.from, self.started_at + gap.to);
        let coincides = |record: &&Failover| {
            let record_end = record.at_us + slo::total(record).as_micros() as i64;
            record.at_us - CLOCK_TOLERANCE_US <= end.as_microsecond()
                && at.as_microsecond() <= record_end + CLOCK_TOLERANCE_US
        };
        Pause {
            at,
            second: seconds(gap.from),
            duration_ms: ms(gap.length()),
            kind,
            failovers: self.failovers.iter().filter(coincides).map(describe).collect(),
            client_stall_ms: ms(self.stalls.iter().map(|stall| overlap(stall, gap)).sum()),
            wal: self.processes.iter().filter(|process| process.data_node).map(|node| slow_wal(node, gap)).collect(),
        }
    }
}

fn overlap(a: &Gap, b: &Gap) -> Duration {
    a.to.min(b.to).saturating_sub(a.from.max(b.from))
}

fn describe(record: &Failover) -> String {
    let what = match (record.stall, record.withdrawn) {
        (true, _) => "stall".to_owned(),
        (false, true) => "withdrawn failover".to_owned(),
        (false, false) => format!("failover from node {} to {}", record.old_leader_node, record.new_leader_node),
    };
    format!("{what} of partition {} ({}, {} ms)", record.partition, record.cause(), ms(slo::total(record)))
}

/// A sample covers the time since the previous one, so the first sample after the pause counts too.
fn slow_wal(node: &ProcessResources, gap: &Gap) -> SlowWal {
    let first = node.samples.partition_point(|sample| sample.second < seconds(gap.from));
    let last = node.samples.partition_point(|sample| sample.second < seconds(gap.to) + FLUSH_TOLERANCE_S);
    let slowest = |of: fn(&ProcessSample) -> Option<Bucket>| {
        node.samples.iter().take(last + 1).skip(first).filter_map(of).max_by(|a, b| a.above_ms.total_cmp(&b.above_ms))
    };
    SlowWal { node: node.name.clone(), flush: slowest(|s| s.slowest_flush), purge: slowest(|s| s.slowest_purge) }
}

#[cfg(test)]
mod tests {
    use quorate_client::admin::FailoverCause;

    use super::*;

    fn gap(from: u64, to: u64) -> Gap {
        Gap { from: Duration::from_millis(from), to: Duration::from_millis(to) }
    }

    #[test]
    fn a_pause_gets_only_the_evidence_of_its_own_time() {
        let sample = |second: u32| {
            let (above_ms, at_most_ms) = if second == 11 { (250.0, Some(500.0)) } else { (0.5, Some(1.0)) };
            let slowest_flush = Some(Bucket { above_ms, at_most_ms });
            ProcessSample { second: second.into(), slowest_flush, ..ProcessSample::default() }
        };
        let stall =
            Failover { at_us: 20_000_000, stall: true, cause: FailoverCause::Fenced.into(), ..Failover::default() };
        let evidence = Evidence {
            started_at: Timestamp::UNIX_EPOCH,
            failovers: vec![stall],
            stalls: vec![gap(29_900, 30_250)],
            processes: &[ProcessResources::new("node-1".to_owned(), true, (0..40).map(sample).collect())],
        };
        let publish = [gap(10_100, 10_400), gap(20_000, 21_000)];
        let pauses = evidence.explain(&publish, &[gap(10_100, 10_450), gap(30_000, 30_300)]);
        assert_eq!(pauses.iter().map(|pause| pause.kind).collect::<Vec<_>>(), ["publish", "publish", "delivery"]);
        assert_eq!(pauses[0].time(), "1970-01-01T00:00:10.100Z");
        let (quiet, running) = ("observers: no failover or stall", "benchmark process: not stalled");
        let fast = "node-1: slowest WAL flush 0.5 to 1 ms";
        assert_eq!(pauses[0].evidence(), [quiet, running, "node-1: slowest WAL flush 250 to 500 ms"]);
        assert_eq!(pauses[1].evidence(), ["observers: stall of partition 0 (fenced, 0 ms)", running, fast]);
        assert_eq!(pauses[2].evidence(), [quiet, "benchmark process: stalled for 250 ms", fast]);
    }
}
