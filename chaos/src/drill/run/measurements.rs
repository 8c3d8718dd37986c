//! Derives a report's figures from the canary client's acknowledgements. Pure: all times count from the load's start.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::drill::report::{FaultRecord, Measurements, Second};
use crate::group::MemberNo;
use crate::measure::{self, ms, Latency};
use crate::workload::Ack;

/// One fault, from its injection to the recovery.
pub(super) struct Episode {
    pub(super) record: FaultRecord,
    pub(super) active: Range<Duration>,
    pub(super) recovered: Option<Duration>,
    /// The Raft term of each canary partition that a victim led when the fault was injected.
    pub(super) victim_terms: BTreeMap<u32, u64>,
    /// The consumer that the fault killed.
    pub(super) consumer: Option<Victim>,
}

/// The acknowledgements of a finished load.
pub(super) struct AckLog<'a> {
    /// In the order of arrival.
    pub(super) acks: &'a [Ack],
    pub(super) partitions: u32,
    /// When the load stopped sending.
    pub(super) stopped: Duration,
}

impl AckLog<'_> {
    fn of(&self, partition: u32) -> impl Iterator<Item = &Ack> {
        self.acks.iter().filter(move |ack| ack.partition == partition)
    }

    /// The intervals between a partition's acknowledgements. A partition that never resumes has a last, open one.
    pub(super) fn gaps(&self, partition: u32) -> impl Iterator<Item = Range<Duration>> + '_ {
        let times = move || self.of(partition).map(|ack| ack.at);
        let first = times().next().is_none().then_some(Duration::ZERO);
        let starts = move || first.into_iter().chain(times());
        starts().zip(starts().skip(1).chain([self.stopped])).map(|(from, to)| from..to.max(from))
    }

    pub(super) fn measure(&self, episodes: &[Episode], timeline: &[Second]) -> Measurements {
        let partitions = || 0..self.partitions;
        let gap = partitions().flat_map(|partition| self.gaps(partition)).map(|gap| gap.end - gap.start).max();
        let terms = |partition| self.of(partition).map(|ack| ack.epoch).collect::<BTreeSet<_>>().len() as u64;
        let resumed = episodes.iter().flat_map(|episode| {
            let end = episode.active.end;
            partitions().map(move |partition| self.of(partition).find_map(|ack| ack.at.checked_sub(end)))
        });
        let moved = episodes.iter().flat_map(|episode| {
            episode.victim_terms.iter().map(|(partition, term)| {
                let first = self.of(*partition).find(|ack| ack.epoch > *term)?;
                Some(first.at.saturating_sub(episode.active.start))
            })
        });
        let redundant = episodes.iter().map(|episode| Some(episode.recovered?.saturating_sub(episode.active.end)));
        let settled = episodes.iter().map(|Episode { active, .. }| {
            Some(self.latency(&(active.end - (active.end - active.start) / 3..active.end))?.p99)
        });
        let overall = self.latency(&(Duration::ZERO..Duration::MAX));
        // The last second is incomplete: its records may be acknowledged in the next one.
        let whole_seconds = timeline.iter().take(self.stopped.as_secs() as usize);
        Measurements {
            gap_ms: gap.map(ms),
            zero_ack_seconds: whole_seconds.filter(|second| second.sent > 0 && second.acknowledged == 0).count() as u64,
            resume_ms: worst(resumed.map(|time| time.map(ms))),
            redundancy_ms: worst(redundant.map(|time| time.map(ms))),
            leader_move_ms: worst(moved.map(|time| time.map(ms))),
            leader_changes: partitions().map(terms).max().unwrap_or(0).saturating_sub(1),
            settled_p99_ms: worst(settled),
            p50_ms: overall.map(|latency| latency.p50),
            p99_ms: overall.map(|latency| latency.p99),
            ..Measurements::default()
        }
    }

    /// Latency of the records that were due in this period; `None` if none of them was acknowledged.
    fn latency(&self, due: &Range<Duration>) -> Option<measure::LatencyMs> {
        let mut acks = self.acks.iter().filter(|ack| due.contains(&ack.due)).peekable();
        acks.peek()?;
        let mut latency = Latency::default();
        acks.for_each(|ack| latency.record(ack.at.saturating_sub(ack.due)));
        Some(latency.summary())
    }

    /// Adds each second's worst latency to the load's counts.
    pub(super) fn timeline(&self, counts: &[measure::Second]) -> Vec<Second> {
        let second = |&measure::Second { sent, acknowledged, failed, .. }| Second {
            sent,
            acknowledged,
            failed,
            max_latency_ms: 0.0,
        };
        let mut timeline: Vec<Second> = counts.iter().map(second).collect();
        for ack in self.acks {
            if let Some(second) = timeline.get_mut(ack.due.as_secs() as usize) {
                second.max_latency_ms = second.max_latency_ms.max(ms(ack.at.saturating_sub(ack.due)));
            }
        }
        timeline
    }
}

/// The highest value; `None` if there is none, or if any is missing.
pub(super) fn worst(values: impl Iterator<Item = Option<f64>>) -> Option<f64> {
    values.collect::<Option<Vec<f64>>>()?.into_iter().reduce(f64::max)
}

/// A member that a fault kills.
pub(super) struct Victim {
    pub(super) member: MemberNo,
    pub(super) partitions: Vec<u32>,
    /// A reading of [`group::now`]. `None` until it is killed, and if it had exited before.
    pub(super) killed_at: Option<Duration>,
}

impl Victim {
    pub(super) fn was_killed(&self) -> bool {
        self.killed_at.is_some()
    }

    pub(super) fn evidence(&self) -> String {
        let partitions: Vec<String> = self.partitions.iter().map(ToString::to_string).collect();
        let noun = if partitions.len() == 1 { "partition" } else { "partitions" };
        match self.killed_at {
            Some(_) => format!("{} was killed while it owned {noun} {}", self.member, partitions.join(", ")),
            None => format!("{} was not killed", self.member),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(acks: &[(u32, u64, u64)]) -> Measurements {
        let at = Duration::from_millis;
        let acks: Vec<Ack> = acks
            .iter()
            .map(|&(partition, time, epoch)| Ack { index: 0, due: at(time - 5), at: at(time), partition, epoch })
            .collect();
        let episode = Episode {
            record: FaultRecord::default(),
            active: at(1_000)..at(1_200),
            recovered: Some(at(2_000)),
            victim_terms: BTreeMap::from([(1, 4)]),
            consumer: None,
        };
        AckLog { acks: &acks, partitions: 2, stopped: at(2_000) }.measure(&[episode], &[])
    }

    #[test]
    fn the_gap_is_that_of_the_worst_partition_although_others_go_on() {
        let measured = measure(&[(0, 900, 2), (1, 950, 4), (0, 1_300, 2), (0, 1_700, 2), (1, 1_750, 5)]);
        assert_eq!((measured.gap_ms, measured.resume_ms), (Some(800.0), Some(550.0)));
        assert_eq!((measured.leader_move_ms, measured.leader_changes), (Some(750.0), 1));
        assert_eq!(measured.redundancy_ms, Some(800.0));
    }

    #[test]
    fn a_partition_that_never_resumes_has_a_gap_until_the_end() {
        let measured = measure(&[(0, 900, 2), (1, 950, 4), (0, 1_300, 2), (0, 1_700, 2)]);
        assert_eq!((measured.gap_ms, measured.resume_ms, measured.leader_move_ms), (Some(1_050.0), None, None));
        assert_eq!(measure(&[(0, 1_900, 2)]).gap_ms, Some(2_000.0));
    }
}
