//! Saves and restores the state machine as protobuf. The key window is restored from key runs instead.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_proto::control::KeyWindowLimits;
use quorate_proto::ids::{FeatureLevel, LogIndex, Offset, ProducerEpoch, ProducerId, Sequence, Term};
use quorate_proto::internal::{
    BatchResult as StoredResult, NewestRecord as StoredNewest, PartitionState, ProducerState,
    RecordOutcome as StoredOutcome,
};
use quorate_proto::key_run::KeyRun;
use quorate_proto::produced_record::ProducedRecord;
use quorate_proto::time::LogTime;

use super::expiry::ExpiryClock;
use super::key_window::{BlockName, KeyBlock, KeyWindow, SavedWindow};
use super::outcome::{BatchResult, OutcomeRange};
use super::producers::{Owner, Producer, Producers};
use super::{Digest, OffsetStore, Partition, PartitionLimits, RestoreError, SCHEMA};

impl Partition {
    /// The state without the key window. A restore also needs the key runs from [`Partition::key_runs_from`] to the
    /// applied index.
    #[must_use]
    pub fn state(&self) -> PartitionState {
        PartitionState {
            schema: SCHEMA,
            applied_index: self.applied.0 .0,
            applied_term: self.applied.1 .0,
            log_time_us: self.log_time.0,
            low_watermark: self.low_watermark.0,
            next_offset: self.next_offset.0,
            digest: self.digest.to_bytes(),
            producers: self.producers.iter().map(|(id, producer)| store_producer(id, producer)).collect(),
            keys: Vec::new(),
            feature_level: self.feature_level.0.into(),
            expiry_paused: self.expiry_paused,
            expiry_time_us: self.expiry.now.0,
            evicted_through_us: self.keys.evicted_through().0,
            key_count: self.keys.len() as u64,
            key_runs_from: self.keys.oldest_run().map_or(0, LogIndex::get),
            producers_evicted_through_us: self.producers.evicted_through.0,
            keys_applied: self.keys.next(),
            key_blocks: self.keys.block_names().map(Into::into).collect(),
            keys_min: self.keys_min,
            expiry_base_us: self.expiry.restarted_at.0,
            untrusted_after_us: self.expiry.paused_at.0,
            offsets: Some(self.offsets.to_wire()),
            remote: self.remote.to_wire(),
            voids: self.voids.to_wire(),
        }
    }

    /// [`Self::state`] as bytes.
    #[must_use]
    pub fn state_bytes(&self) -> Bytes {
        Bytes::from(self.state().encode_to_vec())
    }

    /// Restores the state machine. `runs` holds the key runs in order, any number per chunk, starting at
    /// [`Partition::key_runs_from`] or earlier. Runs after the state's applied index are ignored.
    ///
    /// # Errors
    /// The schema is newer, the data is damaged, or keys are missing.
    pub fn restore(
        label: impl Into<String>,
        state: &[u8],
        runs: impl IntoIterator<Item = Bytes>,
    ) -> Result<Self, RestoreError> {
        let keys = KeysOnDisk { runs: runs.into_iter().collect(), ..KeysOnDisk::default() };
        Self::restore_with_limits(label, state, keys, PartitionLimits::default())
    }

    /// Like [`Self::restore`], with the blocks of the key index, and with the limits that the saved state machine had.
    ///
    /// # Errors
    /// As [`Self::restore`].
    pub fn restore_with_limits(
        label: impl Into<String>,
        state: &[u8],
        keys: KeysOnDisk,
        limits: PartitionLimits,
    ) -> Result<Self, RestoreError> {
        let state = PartitionState::decode(state).map_err(|error| RestoreError::Damaged(error.to_string()))?;
        if state.schema > SCHEMA {
            return Err(RestoreError::Newer(state.schema));
        }
        if state.schema == 0 {
            return Err(RestoreError::Damaged("no schema".to_owned()));
        }
        let applied = LogIndex(state.applied_index);
        let runs = parse_runs(keys.runs, applied)?;
        let block_names = state.key_blocks.iter().map(BlockName::from);
        if !keys.blocks.is_empty() && !keys.blocks.iter().map(|block| *block.name()).eq(block_names) {
            return Err(damaged("the key index's blocks differ from the checkpoint's"));
        }
        let evicted_through = LogTime(state.evicted_through_us);
        let saved_window = SavedWindow { count: state.key_count, applied: state.keys_applied, evicted_through };
        let keys = KeyWindow::restore(keys.seed, &saved_window, keys.blocks, &runs).ok_or_else(|| {
            let found = runs.iter().map(|run| run.count() as u64).sum();
            RestoreError::KeysMissing { expected: state.key_count, found, applied }
        })?;
        let limits = match state.keys_min {
            0 => limits,
            keys_min => limits.with_key_limits(KeyWindowLimits::with_min(keys_min)),
        };
        Ok(Self {
            label: label.into(),
            limits,
            keys_min: state.keys_min,
            applied: (applied, Term(state.applied_term)),
            log_time: LogTime(state.log_time_us),
            expiry: ExpiryClock {
                now: LogTime(state.expiry_time_us),
                paused_at: LogTime(state.untrusted_after_us),
                restarted_at: LogTime(state.expiry_base_us),
            },
            expiry_paused: state.expiry_paused,
            low_watermark: Offset(state.low_watermark),
            next_offset: Offset(state.next_offset),
            digest: Digest::from_slice(&state.digest).ok_or_else(|| damaged("digest"))?,
            feature_level: FeatureLevel(u32::try_from(state.feature_level).map_err(|_| damaged("feature level"))?),
            producers: restore_producers(state.producers, LogTime(state.producers_evicted_through_us))?,
            keys,
            voids: state.voids.unwrap_or_default().into(),
            offsets: OffsetStore::from_wire(state.offsets.unwrap_or_default()).ok_or_else(|| damaged("offsets"))?,
            remote: state.remote.unwrap_or_default().into(),
        })
    }
}

/// The data from which a key window is restored.
#[derive(Clone, Debug, Default)]
pub struct KeysOnDisk {
    /// The blocks that [`key_blocks`] names, or none.
    pub blocks: Vec<Arc<KeyBlock>>,
    /// Key runs in order, any number per chunk. They must cover everything after the blocks, and may start earlier.
    pub runs: Vec<Bytes>,
    /// The secret hash seed ([`Partition::with_seed`]).
    pub seed: u64,
}

/// The key index blocks that `state` refers to, oldest first. Empty if `state` cannot be decoded.
#[must_use]
pub fn key_blocks(state: &Bytes) -> Vec<BlockName> {
    PartitionState::decode(state.clone())
        .map_or_else(|_| Vec::new(), |state| state.key_blocks.iter().map(BlockName::from).collect())
}

fn damaged(what: &str) -> RestoreError {
    RestoreError::Damaged(what.to_owned())
}

fn parse_runs(chunks: impl IntoIterator<Item = Bytes>, applied: LogIndex) -> Result<Vec<KeyRun>, RestoreError> {
    let mut runs: Vec<KeyRun> = Vec::new();
    for mut rest in chunks {
        while !rest.is_empty() {
            let (run, after) = KeyRun::parse(&rest)?;
            if let Some(previous) = runs.last().map(|run| run.index).filter(|previous| *previous >= run.index) {
                return Err(RestoreError::RunOrder { previous, found: run.index });
            }
            if run.index <= applied {
                runs.push(run);
            }
            rest = after;
        }
    }
    Ok(runs)
}

fn store_producer(id: ProducerId, producer: &Producer) -> ProducerState {
    ProducerState {
        producer_id: Bytes::copy_from_slice(&id.to_bytes()),
        epoch: producer.epoch.0,
        floor_sequence: producer.first_sequence.0,
        next_sequence: producer.next_sequence.0,
        last_use_us: producer.last_use.0,
        results: producer.results.iter().map(store_result).collect(),
        newest: producer.newest.as_ref().map(store_newest),
        owner: producer.owner.to_bytes(),
    }
}

fn store_newest(newest: &ProducedRecord) -> StoredNewest {
    StoredNewest {
        offset: newest.offset.0,
        epoch: newest.epoch.0,
        log_time_us: newest.log_time.0,
        producer_id: Bytes::copy_from_slice(&newest.producer.to_bytes()),
        producer_epoch: newest.producer_epoch.0,
        sequence: newest.sequence.0,
    }
}

fn restore_newest(stored: &StoredNewest) -> Result<ProducedRecord, RestoreError> {
    Ok(ProducedRecord {
        offset: Offset(stored.offset),
        epoch: Term(stored.epoch),
        log_time: LogTime(stored.log_time_us),
        producer: ProducerId::from_slice(&stored.producer_id).ok_or_else(|| damaged("producer of a record"))?,
        producer_epoch: ProducerEpoch(stored.producer_epoch),
        sequence: Sequence(stored.sequence),
    })
}

fn store_result(result: &BatchResult) -> StoredResult {
    StoredResult {
        base_sequence: result.base.0,
        count: result.count,
        base_offset: result.base_offset.0,
        epoch: result.epoch.0,
        log_time_us: result.log_time.0,
        outcomes: result.outcomes.iter().map(store_outcome).collect(),
    }
}

fn store_outcome(run: &OutcomeRange) -> StoredOutcome {
    StoredOutcome { index: run.index, kind: run.kind(), offset: run.offset().0, count: run.count }
}

fn restore_producers(states: Vec<ProducerState>, evicted_at: LogTime) -> Result<Producers, RestoreError> {
    let mut producers = Producers::with_evicted_through(evicted_at);
    for state in states {
        let id = ProducerId::from_slice(&state.producer_id).ok_or_else(|| damaged("producer id"))?;
        let (floor, last_use) = (Sequence(state.floor_sequence), LogTime(state.last_use_us));
        let mut producer = Producer::new(id.session(), ProducerEpoch(state.epoch), floor, last_use);
        producer.next_sequence = Sequence(state.next_sequence);
        producer.newest = state.newest.as_ref().map(restore_newest).transpose()?;
        producer.owner = Owner::of(&state.owner);
        for result in state.results {
            producer.push_result(restore_result(result)?);
        }
        if !producers.restore(id, producer) {
            return Err(damaged("a producer is listed twice"));
        }
    }
    Ok(producers)
}

fn restore_result(stored: StoredResult) -> Result<BatchResult, RestoreError> {
    let ranges: Option<Box<[OutcomeRange]>> = stored
        .outcomes
        .into_iter()
        .map(|run| {
            let end = run.index.checked_add(run.count)?;
            OutcomeRange::from_parts(run.index, run.count, run.kind, Offset(run.offset)).filter(|_| end <= stored.count)
        })
        .collect();
    Ok(BatchResult {
        base: Sequence(stored.base_sequence),
        count: stored.count,
        base_offset: Offset(stored.base_offset),
        epoch: Term(stored.epoch),
        log_time: LogTime(stored.log_time_us),
        outcomes: ranges.ok_or_else(|| damaged("outcome of a record"))?,
    })
}
