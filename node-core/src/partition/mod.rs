//! The state machine of a partition. It assigns offsets to committed records, and detects duplicates.
//!
//! It is deterministic: the same entries give the same outcomes and the same state on every replica (protocol W3).
//!
//! | module | concern |
//! |---|---|
//! | `apply` | applying one committed entry, on every replica |
//! | `applied_entry`, `digest` | what an entry leaves to be stored, and the hash chain over it |
//! | `outcome` | outcomes of records and batches, and the receipts and refusals that report them |
//! | `producers` | idempotent producers: epochs, sequences and remembered results |
//! | `key_window` | the window of recent idempotency keys |
//! | `key_lookup` | lookups in the on-disk key index, which precede `apply` |
//! | `resolve` | the outcome of an idempotency key, and voiding it |
//! | `voids` | the void keys, listed for a recovery |
//! | `offsets` | the committed offsets of consumer groups, and their history |
//! | `remote_log` | the objects that tiered storage has uploaded |
//! | `recovery` | starting from a manifest, and loading its keys |
//! | `expiry` | the clock by which keys and producers expire |
//! | `checkpoint` | saving and restoring the state |

mod applied_entry;
mod apply;
mod checkpoint;
mod digest;
mod error;
mod expiry;
mod key_lookup;
mod key_window;
mod offsets;
mod outcome;
mod producers;
mod recovery;
mod remote_log;
mod resolve;
mod voids;

use quorate_proto::batch::BatchHeader;
use quorate_proto::control::KeyWindowLimits;
use quorate_proto::ids::{FeatureLevel, LogIndex, Offset, ProducerId, Term};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1::Receipt;

pub use applied_entry::{AppliedEntry, StoredBatch};
pub use checkpoint::{key_blocks, KeysOnDisk};
pub use digest::Digest;
pub use error::{ApplyError, RestoreError};
pub use key_window::{
    BlockId, BlockName, IndexedKey, KeyBlock, KeyIndexResults, KeyLocation, KeyTable, SortedKeys, SpilledKeys,
    WindowKey,
};
pub use offsets::{Lag, LogBounds, OffsetStore, OffsetsError, OffsetsOutcome};
pub use producers::in_flight::{Admission, InFlight};
pub use producers::ProducerInfo;
pub use remote_log::RemoteLog;
pub use resolve::KeyStatus;
pub use voids::Voids;

use quorate_consensus::rule::Rule;

use expiry::ExpiryClock;
use key_window::KeyWindow;
use outcome::{refuse_batch, BatchRefusal};
use producers::in_flight::InFlightProducer;
use producers::{Producers, SequenceCheck};

/// The outcome of one batch. `Ok` means committed; records without a new offset are listed in the receipt's exceptions.
/// `Err` means that nothing was stored.
pub type BatchOutcome = Result<Receipt, Refusal>;

/// The result of applying one entry.
#[derive(Clone, Debug)]
pub struct Applied {
    /// One per batch, in order. The receipts' `durable_on` is empty, because the state machine does not know it.
    pub outcomes: Vec<BatchOutcome>,
    /// One per key of a `resolve` entry, in order.
    pub key_outcomes: Vec<KeyStatus>,
    /// One per operation of an `offsets` entry, in order.
    pub offsets_outcomes: Vec<Result<OffsetsOutcome, OffsetsError>>,
    /// The entry made the empty log continue a recovered history. The next record gets this offset (T5).
    pub recovered_to: Option<Offset>,
    /// For storage and the tail cache.
    pub entry: AppliedEntry,
}

/// Limits on the state machine's memory. They must be equal on all replicas of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionLimits {
    /// The key window keeps at least this many keys, regardless of their age.
    pub keys_min: usize,
    /// The key window holds at most this many keys.
    pub keys_max: usize,
    /// Maximum number of producers that are tracked.
    pub producers_max: usize,
}

impl Default for PartitionLimits {
    fn default() -> Self {
        use quorate_proto::limits::{KEYS_MAX, KEYS_MIN, PRODUCERS_MAX};
        Self { keys_min: KEYS_MIN, keys_max: KEYS_MAX, producers_max: PRODUCERS_MAX }
    }
}

impl PartitionLimits {
    fn with_key_limits(self, keys: KeyWindowLimits) -> Self {
        Self { keys_min: keys.min as usize, keys_max: keys.max as usize, ..self }
    }
}

/// The state machine of one partition.
#[derive(Clone, Debug)]
pub struct Partition {
    /// `topic/partition`, for refusals only.
    label: String,
    limits: PartitionLimits,
    /// The key window's minimum size from the newest configuration entry; 0 if there was none.
    keys_min: u32,
    applied: (LogIndex, Term),
    log_time: LogTime,
    /// Does not advance while expiry is paused (W5).
    expiry: ExpiryClock,
    expiry_paused: bool,
    low_watermark: Offset,
    next_offset: Offset,
    digest: Digest,
    feature_level: FeatureLevel,
    producers: Producers,
    keys: KeyWindow,
    voids: Voids,
    offsets: OffsetStore,
    remote: RemoteLog,
}

impl Partition {
    /// An empty partition whose log starts after `start`. `label` is `topic/partition`, for use in refusals.
    #[must_use]
    pub fn new(label: impl Into<String>, start: (LogIndex, Term)) -> Self {
        Self::with_limits(label, start, PartitionLimits::default())
    }

    /// Like [`Self::new`], with limits that must be equal on all replicas.
    #[must_use]
    pub fn with_limits(label: impl Into<String>, start: (LogIndex, Term), limits: PartitionLimits) -> Self {
        Self {
            label: label.into(),
            limits,
            keys_min: 0,
            applied: start,
            log_time: LogTime::ZERO,
            expiry: ExpiryClock::default(),
            expiry_paused: false,
            low_watermark: Offset::ZERO,
            next_offset: Offset::ZERO,
            digest: Digest::default(),
            feature_level: FeatureLevel::ZERO,
            producers: Producers::default(),
            keys: KeyWindow::new(0),
            voids: Voids::default(),
            offsets: OffsetStore::default(),
            remote: RemoteLog::default(),
        }
    }

    /// Sets the secret seed of the key window's hash function. The partition must be empty.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Self {
        Self { keys: KeyWindow::new(seed), ..self }
    }

    /// Checks a batch against applied and in-flight batches before it is proposed (I3, I6). Applying it checks again.
    /// Only the serving leader may send an [`Admission::Duplicate`] (W3).
    #[must_use]
    pub fn admit(&self, header: &BatchHeader, in_flight: &InFlight) -> Admission {
        self.admit_as(header, b"", in_flight)
    }

    /// Like [`Self::admit`], for a batch that `principal` sent (A3).
    #[must_use]
    pub fn admit_as(&self, header: &BatchHeader, principal: &[u8], in_flight: &InFlight) -> Admission {
        let id = &header.identity;
        if id.producer == ProducerId::NONE {
            return Admission::Append;
        }
        if let Err(refusal) = self.check_owner(id.producer, principal) {
            return Admission::Refuse(refusal);
        }
        if let Some(&InFlightProducer { epoch, next, ref sender, .. }) = in_flight.get(id.producer) {
            // The owner is not decided yet. Until then, one principal must not move the sequence that another sees.
            if sender.excludes(principal) {
                return Admission::Refuse(refuse_batch(&self.label, header, BatchRefusal::Contested));
            }
            if id.epoch < epoch {
                return Admission::Refuse(refuse_batch(&self.label, header, BatchRefusal::Fenced { newest: epoch }));
            }
            let expected = if id.epoch == epoch { next } else { quorate_proto::ids::Sequence::ZERO };
            if id.base_sequence > expected && Rule::NoSequenceGap.is_enforced() {
                let reason = BatchRefusal::OutOfSequence { expected };
                return Admission::Refuse(refuse_batch(&self.label, header, reason));
            }
            // A duplicate of an in-flight batch is appended too. Applying it returns the first result.
            if id.base_sequence >= expected || !self.producers.has_applied(id) {
                return Admission::Append;
            }
        }
        match self.producers.check_sequence(id, header.count) {
            SequenceCheck::Accept => Admission::Append,
            SequenceCheck::Duplicate(result) => Admission::Duplicate(outcome::duplicate_receipt(header, result)),
            SequenceCheck::Refuse(reason) => Admission::Refuse(refuse_batch(&self.label, header, reason)),
        }
    }

    /// Checks that `principal` may use a producer and read its state (A3). `id` may name any of its sessions.
    ///
    /// # Errors
    /// `FORBIDDEN`: the producer belongs to another principal.
    pub fn check_owner(&self, id: ProducerId, principal: &[u8]) -> Result<(), Refusal> {
        let Some(owner) = self.producers.other_owner(id, principal) else { return Ok(()) };
        Err(Refusal::new(
            Reason::Forbidden,
            format!("the producer belongs to {owner}, so {} may not use it", String::from_utf8_lossy(principal)),
            format!("{}, producer {id}", self.label),
            "connect as its owner, or use another producer name",
        ))
    }

    /// Index and term of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    /// The offset that the next record gets.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.next_offset
    }

    /// The first offset that can still be read (W6).
    #[must_use]
    pub fn low_watermark(&self) -> Offset {
        self.low_watermark
    }

    /// Log time of the last entry (W5).
    #[must_use]
    pub fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// The watermarks and the log time.
    #[must_use]
    pub fn bounds(&self) -> LogBounds {
        LogBounds { low: self.low_watermark, high: self.next_offset, time: self.log_time }
    }

    /// The number of offsets between the watermarks that are in gaps (R3).
    #[must_use]
    pub fn gap_offsets(&self) -> u64 {
        let offsets = self.next_offset.get() - self.low_watermark.get();
        offsets - self.remote.gaps().count_missing_in(self.low_watermark..self.next_offset)
    }

    /// The state of the consumer groups.
    #[must_use]
    pub fn offsets(&self) -> &OffsetStore {
        &self.offsets
    }

    /// The part of the log that is in the object store.
    #[must_use]
    pub fn remote(&self) -> &RemoteLog {
        &self.remote
    }

    /// The first retained offset that has not been uploaded.
    #[must_use]
    pub fn upload_start(&self) -> Offset {
        self.remote.end().unwrap_or_else(|| self.remote.skip_gap(self.low_watermark))
    }

    /// True if expiry is paused after a clock jump (W5). The owner should raise an alarm.
    #[must_use]
    pub fn expiry_paused(&self) -> bool {
        self.expiry_paused
    }

    /// Anything older expires as if it dated from this time (W5).
    #[must_use]
    pub fn expiry_restarted_at(&self) -> LogTime {
        self.expiry.restarted_at
    }

    /// The digest at the high watermark. Replicas with the same high watermark have the same digest.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The number of producers that are tracked.
    #[must_use]
    pub fn producer_count(&self) -> usize {
        self.producers.len()
    }

    /// The state of a producer. `id` may name any of its sessions.
    #[must_use]
    pub fn producer(&self, id: ProducerId) -> Option<ProducerInfo> {
        self.producers.get(id)
    }

    /// All producers that were active after this time are still tracked. Zero if none was ever evicted.
    #[must_use]
    pub fn producers_evicted_through(&self) -> LogTime {
        self.producers.evicted_through
    }

    /// The minimum size of the key window.
    #[must_use]
    pub fn keys_min(&self) -> usize {
        self.limits.keys_min
    }

    /// Resizes the key window. The entry being applied evicts any excess.
    fn resize_key_window(&mut self, keys_min: u32) {
        self.keys_min = keys_min;
        self.limits = self.limits.with_key_limits(KeyWindowLimits::with_min(keys_min));
    }

    /// The number of keys in the window.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Storage may delete the key runs of entries before this index. `None` if the window is empty.
    #[must_use]
    pub fn key_runs_from(&self) -> Option<LogIndex> {
        self.keys.oldest_run()
    }
}

/// The version of `PartitionState` that this software writes, and the newest that it reads.
const SCHEMA: u32 = 1;

#[cfg(test)]
mod tests;
