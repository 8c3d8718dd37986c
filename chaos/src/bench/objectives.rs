//! What the figures of a benchmark are held against, in one place. Whoever misses one ends with exit code 11. The rows of
//! *Timelines* have theirs in [`super::timelines`].

use super::{NeighboursFigures, Report};

/// Objectives that were missed, in words.
#[derive(Debug, Default)]
struct Missed(Vec<String>);

impl Missed {
    fn at_most(&mut self, what: &str, found: f64, most: f64) {
        if found > most {
            self.0.push(format!("{what}: {found}, at most {most} is the objective"));
        }
    }

    fn at_least(&mut self, what: &str, found: f64, least: f64) {
        if found < least {
            self.0.push(format!("{what}: {found}, at least {least} is the objective"));
        }
    }
}

impl Report {
    /// The objectives that these figures miss, one sentence each. On a machine that is busy or slow, look at them side by side with
    /// [`Report::machine`].
    #[must_use]
    pub fn missed(&self) -> Vec<String> {
        let mut missed = Missed::default();
        if let Some(figures) = self.quiet.as_ref().filter(|figures| !figures.calm()) {
            missed.at_most("failovers", count(figures.failovers), 0.0);
            missed.at_most("leaders changed", count(figures.leaders_changed), 0.0);
            missed.at_most("processes started again", count(figures.restarts), 0.0);
        }
        if let Some(figures) = &self.neighbours {
            missed.at_most("memory of a data node, MB", figures.node_memory_mb, NeighboursFigures::MEMORY_MB.round());
            let added = figures.stuck_adds_ms;
            missed.at_most("ms that consumers that read nothing add for others", added, NeighboursFigures::STUCK_MS);
        }
        if let Some(figures) = &self.stuck {
            missed.at_most("memory of a data node, MB", figures.node_memory_mb, NeighboursFigures::MEMORY_MB.round());
            missed.at_most(
                "ms that a stuck partition adds for others",
                figures.stuck_adds_ms,
                NeighboursFigures::STUCK_MS,
            );
        }
        if let Some(figures) = &self.catch_up {
            let least = if figures.page_cache == "cached" { 300.0 } else { 150.0 };
            missed.at_least("MB/s read from the beginning", figures.catch_up_mb_s, least);
            if figures.page_cache != "cached" {
                let backlog = self.settings.get("backlog").and_then(serde_json::Value::as_f64).unwrap_or_default();
                missed.at_least(
                    "MB of a cold backlog that came from a disk",
                    figures.disk_read_mb,
                    (backlog / 2e6).round(),
                );
            }
            missed.at_most(
                "MB that readers pushed out of memory for each other",
                figures.evicted_mb.unwrap_or(0.0),
                0.0,
            );
            missed.at_most("memory of a data node, MB", figures.node_memory_mb, NeighboursFigures::MEMORY_MB.round());
            let (before, during) = (figures.publish_before.p99_ms, figures.publish_during.p99_ms);
            missed.at_most("publish p99 meanwhile, ms", during, (before * 2.0 * 100.0).round() / 100.0);
        }
        if let Some(figures) = &self.write_back {
            let (without, with) = (figures.without_segments.p99_ms, figures.with_segments.p99_ms);
            missed.at_most("publish p99 beside segments, ms", with, (without * 1.5 * 100.0).round() / 100.0);
        }
        if let Some(figures) = &self.keys {
            missed.at_most("cost of a record with an idempotency key", figures.cost_of_keys, 1.15);
        }
        if let Some(figures) = &self.partitions {
            missed.at_most("seconds until all partitions were created", figures.created_s, 30.0);
            missed.at_most("processors busy at rest", figures.rest_processors, 0.25);
            missed.at_least("one busy partition among the others, as fast as alone", figures.among_to_alone, 0.85);
            missed.at_most("median wait for a partition of the dead node, ms", figures.dead_node_wait_ms.p50, 2_000.0);
            missed.at_most("longest wait for a partition of the dead node, ms", figures.dead_node_wait_ms.max, 4_000.0);
            missed.at_most("seconds until a restarted cluster served everything", figures.restarted_s, 10.0);
        }
        if let Some(figures) = &self.outage {
            // Each producer is refused once when the leader gives up; none asks in step with the others afterwards.
            let producers = self.settings.get("producers").and_then(serde_json::Value::as_f64).unwrap_or_default();
            missed.at_most("refusals within 100 ms during the outage", figures.refused_most_during, producers);
            missed.at_most("refusals in all", figures.refused, producers * 2.0);
            missed.at_most("refusals within 100 ms after it", figures.refused_most_after, producers / 10.0);
        }
        if let Some(figures) = &self.outcome {
            missed.at_most("wait for two answers at p99, ms", figures.answer_wait_ms.p99, 2_000.0);
        }
        missed.0
    }
}

#[allow(clippy::cast_precision_loss)]
fn count(count: usize) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::super::{
        CatchUpFigures, KeysFigures, OutcomeFigures, PartitionsFigures, QuietFigures, StuckFigures, WriteBackFigures,
    };
    use super::*;
    use crate::measure::Repeats;

    #[test]
    fn each_figure_that_misses_its_objective_is_named() {
        type Change = fn(&mut Report);
        let cases: [(Change, &str); 8] = [
            (|r| r.stuck = Some(StuckFigures { stuck_adds_ms: 10.2, ..StuckFigures::default() }), "10.2"),
            (|r| r.quiet = Some(QuietFigures { failovers: 1, ..QuietFigures::default() }), "failovers: 1"),
            (|r| r.keys = Some(KeysFigures { cost_of_keys: 1.16, ..KeysFigures::default() }), "1.15"),
            (|r| r.catch_up = Some(CatchUpFigures { catch_up_mb_s: 149.0, ..CatchUpFigures::default() }), "149"),
            (
                |r| {
                    let figures = r.write_back.insert(WriteBackFigures::default());
                    (figures.without_segments.p99_ms, figures.with_segments.p99_ms) = (2.0, 3.1);
                },
                "3.1",
            ),
            (|r| r.outcome = Some(OutcomeFigures { answer_wait_ms: Repeats::new(vec![2_001.0]) }), "2001"),
            (
                |r| {
                    let figures = PartitionsFigures { among_to_alone: 0.84, ..PartitionsFigures::default() };
                    r.partitions = Some(figures);
                },
                "0.84",
            ),
            (
                |r| {
                    let figures = NeighboursFigures { stuck_adds_ms: 10.1, ..NeighboursFigures::default() };
                    r.neighbours = Some(figures);
                },
                "10.1",
            ),
        ];
        assert!(Report::new("publish").missed().is_empty());
        for (change, words) in cases {
            let mut report = Report::default();
            change(&mut report);
            let missed = report.missed();
            assert!(missed.len() == 1 && missed[0].contains(words), "{missed:?}");
        }
    }
}
