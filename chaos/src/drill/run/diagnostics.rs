//! Compares what `quorate why` and `quorate slo` said with what the canary client measured.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use quorate_client::admin::{ExplainReport, PartitionState};
use quorate_client::Client;
use quorate_ops::slo::{outages, Outage};

use super::measurements::AckLog;
use super::topology::summarise;
use crate::drill::report::{format_ms, Check};
use crate::measure::ms;

/// `why` must show a stall that has lasted this long: a leader's last report is trusted for 1.5 s.
const WHY_DELAY: Duration = Duration::from_secs(2);
/// `slo` may differ from the client by this plus a fifth of the gap. Stalls under 1 s are not recorded, and the client
/// also waits for its own reconnects and retry delays.
const SLO_TOLERANCE: Duration = Duration::from_secs(1);
/// After a majority was down, the SDK has backed off, and may reconnect this long after the partition is served again.
const RECONNECT_DELAY: Duration = Duration::from_secs(3);
/// The observers record a failover at most 10 s after its end.
const RECORD_TIMEOUT: Duration = Duration::from_secs(12);
const RECORD_POLL: Duration = Duration::from_millis(250);

/// One answer of `why` for the canary topic. Times count from the start of the load.
#[derive(Clone, Debug)]
pub(super) struct WhySample {
    call: Range<Duration>,
    /// The partitions that it showed as not served, or as slow.
    unhealthy: BTreeSet<u32>,
}

impl WhySample {
    /// `None` if the observer did not know the topic's partitions.
    pub(super) fn new(call: Range<Duration>, answer: &ExplainReport) -> Option<Self> {
        let unhealthy = answer
            .explanations
            .iter()
            .filter(|explanation| !explanation.serving || explanation.state == PartitionState::Slow);
        (answer.partitions > 0)
            .then(|| Self { call, unhealthy: unhealthy.map(|explanation| explanation.partition.get()).collect() })
    }
}

fn check(name: &str, contradictions: &[String], detail: String) -> Check {
    let passed = contradictions.is_empty();
    Check { name: name.to_owned(), passed, detail: if passed { detail } else { summarise(contradictions) } }
}

/// Fails if `why` reported a partition as serving while the client had been waiting for it.
pub(super) fn compare_why(log: &AckLog<'_>, samples: &[WhySample], majority_lost: bool) -> Check {
    let grace = if majority_lost { RECONNECT_DELAY } else { Duration::ZERO };
    let (mut contradictions, mut during) = (Vec::new(), 0);
    for partition in 0..log.partitions {
        for gap in log.gaps(partition).filter(|gap| gap.end - gap.start > WHY_DELAY) {
            for sample in
                samples.iter().filter(|s| s.call.start >= gap.start + WHY_DELAY && s.call.end + grace <= gap.end)
            {
                during += 1;
                if !sample.unhealthy.contains(&partition) {
                    let waited = format_ms(ms(sample.call.start - gap.start));
                    contradictions.push(format!("partition {partition} was shown as serving after a {waited} wait"));
                }
            }
        }
    }
    let detail = format!("{} answers, {during} of them about a partition that had stalled for 2 s", samples.len());
    check("quorate why agrees with the client", &contradictions, detail)
}

/// Fails if a partition's longest outage on record, after the record with ID `after`, differs from its longest gap.
pub(super) async fn compare_slo(client: &Client, topic: &str, after: u64, log: &AckLog<'_>) -> Check {
    let started = Instant::now();
    loop {
        let result = match client.admin().unstable().list_failovers(super::checks::MAX_FAILOVERS).await {
            Ok(list) => {
                let records = list.failovers.iter().filter(|record| record.id > after && record.topic == topic);
                judge_slo(log, &outages(records))
            }
            Err(error) => check(SLO_CHECK, &[error.to_string()], String::new()),
        };
        if result.passed || started.elapsed() > RECORD_TIMEOUT {
            return result;
        }
        tokio::time::sleep(RECORD_POLL).await;
    }
}

const SLO_CHECK: &str = "quorate slo agrees with the client";

fn judge_slo(log: &AckLog<'_>, outages: &[Outage]) -> Check {
    let (mut contradictions, mut worst) = (Vec::new(), (0.0, 0.0));
    for partition in 0..log.partitions {
        let gap = ms(log.gaps(partition).map(|gap| gap.end - gap.start).max().unwrap_or_default());
        let recorded = outages.iter().filter(|outage| outage.partition == partition);
        let recorded = recorded.map(|outage| outage.duration_ms).fold(0.0, f64::max);
        if (gap - recorded).abs() > ms(SLO_TOLERANCE) + gap / 5.0 {
            let (gap, recorded) = (format_ms(gap), format_ms(recorded));
            contradictions.push(format!("partition {partition}: the client waited {gap}, and slo says {recorded}"));
        }
        if gap > worst.0 {
            worst = (gap, recorded);
        }
    }
    check(SLO_CHECK, &contradictions, format!("longest gap {}, on record {}", format_ms(worst.0), format_ms(worst.1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Ack;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// One partition with a gap from 1 s to 5.5 s.
    fn with_log<T>(judge: impl FnOnce(&AckLog<'_>) -> T) -> T {
        let acks = [1_000, 5_500].map(|at| Ack { index: 0, due: MS(at), at: MS(at), partition: 0, epoch: 2 });
        judge(&AckLog { acks: &acks, partitions: 1, stopped: MS(5_600) })
    }

    #[test]
    fn why_must_show_a_partition_that_has_stalled() {
        let passes = |at: u64, unhealthy: &[u32]| {
            let sample = WhySample { call: MS(at)..MS(at + 5), unhealthy: unhealthy.iter().copied().collect() };
            with_log(|log| compare_why(log, &[sample], false).passed)
        };
        assert_eq!([passes(1_500, &[]), passes(4_000, &[0]), passes(4_000, &[])], [true, true, false]);
    }

    #[test]
    fn slo_may_neither_understate_nor_overstate_an_outage() {
        let passes = |duration_ms| {
            let outage = Outage { duration_ms, ..Outage::default() };
            with_log(|log| judge_slo(log, &[outage]).passed)
        };
        assert_eq!([1_550.0, 4_400.0, 9_000.0].map(passes), [false, true, false]);
    }
}
