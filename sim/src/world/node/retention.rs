//! Retention settings, segment deletion, and the checks of what must remain (protocol W6).

use std::time::Duration;

use quorate_proto::control::Retention;
use quorate_proto::ids::{NodeId, RaftGroupId};

use crate::checker::durability::retained_records;
use crate::model::storage::{decode_checkpoint, generation, CHECKPOINT};
use crate::plan::Mode;
use crate::world::World;

/// Retention size per partition in generic runs: a few segments.
const GENERIC_RETENTION_BYTES: u64 = 8 * 1_024;
/// More keys than a run produces. None is evicted, but every replica must apply the setting.
const GENERIC_KEYS: u32 = 20_000;
/// Retention size per partition in failover runs: more than the producer has in flight.
const FAILOVER_RETENTION_BYTES: u64 = 256 << 10;
const FAILOVER_KEYS: u32 = 4_000;
/// Number of newest keys that are kept regardless of age, in runs with clock jumps or suspends.
const FEW_KEYS: u32 = 40;
/// Size of the delivery history in runs with consumers. It is small, so that events are evicted.
const TRACE_BYTES: u64 = 1_024;
const HALF_A_DAY: Duration = Duration::from_secs(12 * 3_600);

impl World {
    /// Returns the retention settings of the run's topic.
    pub(crate) fn retention(&self) -> Retention {
        if let Some(tiering) = &self.plan.tiering {
            return tiering.retention;
        }
        let limits = match self.mode {
            Mode::Generic | Mode::Groups => {
                Retention { bytes: Some(GENERIC_RETENTION_BYTES), keys: Some(GENERIC_KEYS), ..Retention::default() }
            }
            Mode::Failovers => {
                Retention { bytes: Some(FAILOVER_RETENTION_BYTES), keys: Some(FAILOVER_KEYS), ..Retention::default() }
            }
            Mode::ClockJump | Mode::Suspend => {
                Retention { age: Some(HALF_A_DAY), keys: Some(FEW_KEYS), ..Retention::default() }
            }
            _ => Retention::default(),
        };
        let Some(consumers) = &self.plan.consumers else { return limits };
        Retention { until_consumed: consumers.until_consumed, trace_bytes: Some(TRACE_BYTES), ..limits }
    }

    /// Deletes the segments that the durable checkpoint no longer needs. A newer checkpoint may not be in the log yet.
    pub(crate) fn delete_old_segments(&mut self, id: NodeId, group: RaftGroupId) {
        let node = self.node_mut(id);
        let durable = node.disk.group(group).and_then(|log| log.pairs.get(CHECKPOINT));
        let segments = node.segments.get_mut(&group);
        // Keep the old files until the log references the installed snapshot.
        let named = durable.zip(segments).filter(|(checkpoint, files)| generation(checkpoint) == files.generation);
        if let Some((checkpoint, segments)) = named {
            let (.., state) = decode_checkpoint(checkpoint);
            segments.previous = None;
            let needed = segments.trim(&state);
            let key_index = node.keys.entry(group).or_default();
            let before = key_index.len();
            key_index.retain(|_, (through, _)| *through >= needed);
            let gone = (before - key_index.len()) as u64;
            self.coverage.add("key blocks removed", gone);
        }
    }

    /// Checks a replica's low watermark after it has applied entries.
    pub(crate) fn check_low_watermark(&mut self, id: NodeId, group: RaftGroupId) {
        let Some(range) = self.nodes[&id].process.as_ref().and_then(|process| process.core.applied_range(group)) else {
            return;
        };
        match self.checkers.low_watermarks.at(self.now, group, id, (range.0, range.1)) {
            Ok(false) => {}
            Ok(true) => {
                self.coverage.count("trims");
                if self.mode == Mode::ClockJump {
                    let result = self.check_may_expire("a record");
                    self.check(result);
                }
            }
            Err(violation) => self.check(Err(violation)),
        }
    }

    /// Checks at the end of a run that every replica has all retained records.
    pub(crate) fn check_retained(&mut self, group: RaftGroupId) {
        let log = self.checkers.offsets.log(group);
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            let node = &self.nodes[&id];
            let range = node.process.as_ref().and_then(|process| process.core.applied_range(group));
            let (Some((_, low, high)), Some(segments)) = (range, node.segments.get(&group)) else { continue };
            if segments.bad_checksum.is_some() {
                // Undetected corruption. A read would fail its checksum, so no reader can get it.
                continue;
            }
            let held = segments.records();
            // A snapshot that is being installed is ahead of the state machine.
            if held.last().is_some_and(|(last, _)| *last >= high) {
                continue;
            }
            self.coverage.count("replicas with all their records");
            let relies_on_bucket = low < high && !segments.offsets().contains(&low);
            self.coverage.add("replicas that rely on the bucket", u64::from(relies_on_bucket));
            let start = self.local_start(group).clamp(low, high);
            let result = retained_records::check(self.now, group, id, (start, high), &held, &log);
            self.check(result);
        }
    }
}
