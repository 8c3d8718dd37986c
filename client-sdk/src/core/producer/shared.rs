//! State shared by all partition queues of a producer: settings, links, counters, halted keys and the current stall.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::batch::BatchOptions;
use quorate_proto::hash::{record_key_hash, RecordKeyHash};
use quorate_proto::ids::PartitionNo;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use super::links::Links;
use crate::core::backoff::Jitter;
use crate::core::config::{OnGap, ProducerConfig};
use crate::core::effect::{Effect, Incident, Outcome};
use crate::core::receipt::CloseReport;
use crate::core::takeover::Identity;

/// Above this many halted keys the whole producer halts, which bounds memory without missing a gap. At a million
/// distinct keys per minute, that takes four minutes without a leader.
const HALTED_KEYS_MAX: usize = 1 << 22;

/// Interval between log lines for a continuing stall.
const INCIDENT_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) config: ProducerConfig,
    pub(super) options: BatchOptions,
    pub(super) identity: Identity,
    /// Another process has taken over the producer's name. The next `poll` aborts the producer.
    pub(super) taken_over: bool,
    pub(super) topic: Arc<str>,
    pub(super) jitter: Jitter,
    pub(super) links: Links,
    /// At least one observer's route stream is connected.
    pub(super) routes_live: bool,
    pub(super) totals: CloseReport,
    /// Number of records without an outcome.
    pub(super) waiting: u32,
    /// Total size of those records, in bytes.
    pub(super) bytes: usize,
    pub(super) halted: Halted,
    /// Partition of each unacknowledged batch, by batch serial.
    pub(super) serials: BTreeMap<u64, PartitionNo>,
    pub(super) next_serial: u64,
    pub(super) incident: Option<Trouble>,
}

/// The record keys that are halted after a gap, or all of them.
#[derive(Debug, Default)]
pub(super) struct Halted {
    keys: BTreeSet<RecordKeyHash>,
    pub(super) all: bool,
    /// Every partition's queue has been drained since `all` was set.
    pub(super) swept: bool,
}

impl Halted {
    pub(super) fn contains(&self, key: Option<&Bytes>) -> bool {
        self.all || (!self.keys.is_empty() && key.is_some_and(|key| self.keys.contains(&record_key_hash(key))))
    }

    pub(super) fn release(&mut self, key: &Bytes) {
        self.keys.remove(&record_key_hash(key));
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.all && self.keys.is_empty()
    }
}

#[derive(Debug)]
pub(super) struct Trouble {
    since: BootTime,
    next_report: BootTime,
    lanes: BTreeSet<PartitionNo>,
    cause: Arc<Refusal>,
}

impl Shared {
    /// Delivers a record's outcome and frees its buffer space.
    pub(super) fn resolve<T>(&mut self, token: T, size: u32, outcome: Outcome, out: &mut Vec<Effect<T>>) {
        match &outcome {
            Ok(receipt) => {
                self.totals.committed += 1;
                self.totals.duplicates += u64::from(receipt.duplicate.is_some());
            }
            Err(error) if error.decisive() => self.totals.refused += 1,
            Err(_) => self.totals.unresolved += 1,
        }
        self.waiting -= 1;
        self.bytes -= size as usize;
        out.push(Effect::Resolve { token, size, outcome });
    }

    /// Applies the [`OnGap`] policy after a record was abandoned.
    pub(super) fn gap(&mut self, key: Option<&Bytes>) {
        match (self.config.on_gap, key) {
            (OnGap::Continue, _) | (OnGap::HaltKey, None) => {}
            (OnGap::HaltProducer, _) => self.halted.all = true,
            (OnGap::HaltKey, Some(key)) => {
                self.halted.keys.insert(record_key_hash(key));
                self.halted.all |= self.halted.keys.len() > HALTED_KEYS_MAX;
            }
        }
    }

    pub(super) fn halted_refusal(&self) -> Refusal {
        let (what, action) = if self.halted.all {
            ("not sent, because an earlier record of this producer was abandoned", "call `release_all`")
        } else {
            ("not sent, because an earlier record with the same key was abandoned", "call `release_key`")
        };
        let action = format!("resolve the earlier record, then {action}");
        Refusal::new(Reason::RefusedUnsafe, what, &*self.topic, action)
    }

    pub(super) fn trouble<T>(
        &mut self,
        now: BootTime,
        partition: PartitionNo,
        cause: &Arc<Refusal>,
        out: &mut Vec<Effect<T>>,
    ) {
        let trouble = self.incident.get_or_insert_with(|| {
            out.push(Effect::Incident(Incident::Began { partition, cause: Arc::clone(cause) }));
            Trouble { since: now, next_report: now + INCIDENT_EVERY, lanes: BTreeSet::new(), cause: Arc::clone(cause) }
        });
        trouble.lanes.insert(partition);
        trouble.cause = Arc::clone(cause);
    }

    /// Removes a partition from the stall, because it acknowledged a batch or has nothing left to send.
    pub(super) fn well<T>(&mut self, now: BootTime, partition: PartitionNo, out: &mut Vec<Effect<T>>) {
        let Some(trouble) = &mut self.incident else { return };
        trouble.lanes.remove(&partition);
        if trouble.lanes.is_empty() {
            out.push(Effect::Incident(Incident::Ended { lasted: now.since(trouble.since) }));
            self.incident = None;
        }
    }

    pub(super) fn report_incident<T>(&mut self, now: BootTime, out: &mut Vec<Effect<T>>) {
        let waiting = self.waiting;
        let Some(trouble) = self.incident.as_mut().filter(|trouble| trouble.next_report <= now) else { return };
        trouble.next_report = now + INCIDENT_EVERY;
        out.push(Effect::Incident(Incident::Continues {
            lasted: now.since(trouble.since),
            partitions: trouble.lanes.len(),
            waiting,
            cause: Arc::clone(&trouble.cause),
        }));
    }

    pub(super) fn incident_deadline(&self) -> Option<BootTime> {
        self.incident.as_ref().map(|trouble| trouble.next_report)
    }
}
