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
use crate::core::config::{OnGap, OnRefusal, ProducerConfig};
use crate::core::effect::{DeliveryResult, Effect, StallEvent};
use crate::core::receipt::ProducerStats;
use crate::core::takeover::ProducerIdentity;

/// Above this many halted keys the whole producer halts, which bounds memory without missing a gap. At a million
/// distinct keys per minute, that takes four minutes without a leader.
const HALTED_KEYS_MAX: usize = 1 << 22;

/// Interval between log lines for a continuing stall.
const STALL_REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct ProducerState {
    pub(super) config: ProducerConfig,
    pub(super) options: BatchOptions,
    pub(super) identity: ProducerIdentity,
    /// Another process has taken over the producer's name. The next `poll` aborts the producer.
    pub(super) taken_over: bool,
    pub(super) topic: Arc<str>,
    pub(super) jitter: Jitter,
    pub(super) links: Links,
    /// At least one observer's route stream is connected.
    pub(super) routes_live: bool,
    pub(super) stats: ProducerStats,
    /// Number of records without an outcome.
    pub(super) buffered_records: u32,
    /// Total size of those records, in bytes.
    pub(super) buffered_bytes: usize,
    pub(super) halted: HaltedKeys,
    /// Partition of each unacknowledged batch, by batch serial.
    pub(super) batch_partitions: BTreeMap<u64, PartitionNo>,
    pub(super) next_serial: u64,
    pub(super) stall: Option<Stall>,
}

/// The record keys that are halted after a gap, or all of them.
#[derive(Debug, Default)]
pub(super) struct HaltedKeys {
    keys: BTreeSet<RecordKeyHash>,
    pub(super) all: bool,
    /// Every partition's queue has been drained since `all` was set.
    pub(super) queues_drained: bool,
}

impl HaltedKeys {
    pub(super) fn contains(&self, key: Option<&Bytes>) -> bool {
        self.all || (!self.keys.is_empty() && key.is_some_and(|key| self.keys.contains(&record_key_hash(key))))
    }

    pub(super) fn insert(&mut self, key: &Bytes) {
        self.keys.insert(record_key_hash(key));
        self.all |= self.keys.len() > HALTED_KEYS_MAX;
    }

    pub(super) fn release(&mut self, key: &Bytes) {
        self.keys.remove(&record_key_hash(key));
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.all && self.keys.is_empty()
    }
}

#[derive(Debug)]
pub(super) struct Stall {
    since: BootTime,
    next_report: BootTime,
    partitions: BTreeSet<PartitionNo>,
    cause: Arc<Refusal>,
}

impl ProducerState {
    /// Delivers a record's outcome and frees its buffer space.
    pub(super) fn complete<T>(&mut self, token: T, size: u32, outcome: DeliveryResult, out: &mut Vec<Effect<T>>) {
        match &outcome {
            Ok(receipt) => {
                self.stats.committed += 1;
                self.stats.duplicates += u64::from(receipt.duplicate_of.is_some());
            }
            Err(error) if error.is_definite() => self.stats.refused += 1,
            Err(_) => self.stats.unresolved += 1,
        }
        self.buffered_records -= 1;
        self.buffered_bytes -= size as usize;
        out.push(Effect::Complete { token, size, outcome });
    }

    /// Applies the [`OnGap`] policy after a record was abandoned.
    pub(super) fn record_gap(&mut self, key: Option<&Bytes>) {
        match (self.config.on_gap, key) {
            (OnGap::Continue, _) | (OnGap::HaltKey, None) => {}
            (OnGap::HaltProducer, _) => self.halted.all = true,
            (OnGap::HaltKey, Some(key)) => self.halted.insert(key),
        }
    }

    /// Whether no record may pass a refused one with the same record key.
    pub(super) fn halts_on_refusal(&self) -> bool {
        self.config.on_refusal == OnRefusal::HaltKey
    }

    pub(super) fn halted_refusal(&self) -> Refusal {
        let (what, action) = if self.halted.all {
            ("not sent, because an earlier record of this producer was abandoned", "call `release_all`")
        } else {
            ("not sent, because an earlier record with the same key was abandoned or refused", "call `release_key`")
        };
        let action = format!("resolve the earlier record, then {action}");
        Refusal::new(Reason::RefusedUnsafe, what, &*self.topic, action)
    }

    pub(super) fn mark_stalled<T>(
        &mut self,
        now: BootTime,
        partition: PartitionNo,
        cause: &Arc<Refusal>,
        out: &mut Vec<Effect<T>>,
    ) {
        let stall = self.stall.get_or_insert_with(|| {
            out.push(Effect::Stall(StallEvent::Started { partition, cause: Arc::clone(cause) }));
            Stall {
                since: now,
                next_report: now + STALL_REPORT_INTERVAL,
                partitions: BTreeSet::new(),
                cause: Arc::clone(cause),
            }
        });
        stall.partitions.insert(partition);
        stall.cause = Arc::clone(cause);
    }

    /// Removes a partition from the stall, because it acknowledged a batch or has nothing left to send.
    pub(super) fn mark_recovered<T>(&mut self, now: BootTime, partition: PartitionNo, out: &mut Vec<Effect<T>>) {
        let Some(stall) = &mut self.stall else { return };
        stall.partitions.remove(&partition);
        if stall.partitions.is_empty() {
            out.push(Effect::Stall(StallEvent::Ended { duration: now.since(stall.since) }));
            self.stall = None;
        }
    }

    pub(super) fn report_stall<T>(&mut self, now: BootTime, out: &mut Vec<Effect<T>>) {
        let waiting = self.buffered_records;
        let Some(stall) = self.stall.as_mut().filter(|stall| stall.next_report <= now) else { return };
        stall.next_report = now + STALL_REPORT_INTERVAL;
        out.push(Effect::Stall(StallEvent::Ongoing {
            duration: now.since(stall.since),
            partitions: stall.partitions.len(),
            buffered_records: waiting,
            cause: Arc::clone(&stall.cause),
        }));
    }

    pub(super) fn stall_report_deadline(&self) -> Option<BootTime> {
        self.stall.as_ref().map(|stall| stall.next_report)
    }
}
