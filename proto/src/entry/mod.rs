//! The payload of a partition's Raft entries: a kind, a log time, and batches with their sender's metadata.
//! `docs/reference/formats.md` specifies the encoding.
//!
//! A leader builds an entry with [`EntryBuilder`], which copies each batch once. Replicas read it with [`EntryView`],
//! which does not copy. Entries with an empty payload, such as a new leader's no-op, never reach this module.

mod kind;
mod offsets;
mod resolve;
mod tiering;

use bytes::Bytes;

use crate::batch::{Origin, Priority};
use crate::ids::{FeatureLevel, NodeId, Offset, OperationId};
use crate::le::{array, i64_at, len_u32, u16_at, u32_at, u64_at};
use crate::limits::{BATCH_MAX, ENTRY_BATCHES_MAX, ENTRY_MAX, NAME_MAX};
use crate::time::LogTime;

pub use kind::EntryKind;
pub use resolve::KeyToResolve;

/// Format version.
pub const ENTRY_VERSION: u8 = 1;
/// Highest feature level that this build supports. Raise it when a release writes something that the previous release
/// cannot read, and write that only once the cluster's finalized level has reached it (`quorate cluster finalize`).
pub const FEATURE_LEVEL: FeatureLevel = FIRST_LEVEL;
/// The feature level of the first release, which every build supports.
pub const FIRST_LEVEL: FeatureLevel = FeatureLevel(1);
/// Length of the header, in bytes.
pub const ENTRY_HEADER_LEN: usize = 32;
/// Length of one batch's metadata without its principal and client ID, in bytes.
pub const BATCH_META_LEN: usize = 56;

const COVERED: usize = 8;
const FLAG_CLOCK_JUMPED: u16 = 1;
const FLAG_JUMP_ACCEPTED: u16 = 2;

/// The time information that the leader puts in an entry (protocol W5). Only the leader can distinguish a clock jump
/// from an idle period, by comparing cluster time with its own `CLOCK_BOOTTIME`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryTime {
    /// Cluster time at the proposal. The effective log time is the maximum of this and the previous entry's.
    pub log_time: LogTime,
    /// Cluster time jumped by more than [`crate::limits::CLOCK_JUMP_THRESHOLD`], so expiry must pause.
    pub clock_jumped: bool,
    /// An operator accepted the jump, so expiry resumes from this entry's time.
    pub jump_accepted: bool,
}

impl From<LogTime> for EntryTime {
    fn from(log_time: LogTime) -> Self {
        Self { log_time, ..Self::default() }
    }
}

/// The sender and arrival time of a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchMeta {
    /// The sender, such as `anonymous@127.0.0.1`. It is truncated to [`NAME_MAX`] bytes.
    pub principal: Bytes,
    /// The application's own name for itself. It is truncated to [`NAME_MAX`] bytes.
    pub client_id: Bytes,
    /// The ID of the client's connection on the leader's node.
    pub connection: u64,
    /// Admission priority.
    pub priority: Priority,
    /// Identifies the request across transport retries.
    pub operation: OperationId,
    /// Cluster time when the leader admitted it.
    pub received: LogTime,
    /// The node of the leader that admitted and proposed it.
    pub leader: NodeId,
}

impl BatchMeta {
    /// The part that is stored with the batch.
    #[must_use]
    pub fn origin(&self) -> Origin<'_> {
        let (principal, client_id) = (truncate_name(&self.principal), truncate_name(&self.client_id));
        Origin { principal, client_id, received: self.received, leader: self.leader }
    }
}

/// An entry is invalid. A replica that must apply such an entry stops, because skipping it would make it diverge.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEntry {
    /// The input is too short.
    #[error("entry truncated: {found} bytes of {needed}")]
    Truncated {
        /// The minimum length, in bytes.
        needed: usize,
        /// The actual length, in bytes.
        found: usize,
    },
    /// The format version is unknown.
    #[error("entry format version {0} is not supported; use a newer version")]
    UnknownVersion(u8),
    /// The entry kind is unknown.
    #[error("entry kind {0} is not supported; use a newer version")]
    UnknownKind(u8),
    /// The entry needs a higher feature level than this build supports.
    #[error("entry needs {0}, but this version supports {FEATURE_LEVEL}; use a newer version")]
    FeatureLevel(FeatureLevel),
    /// The metadata's checksum does not match.
    #[error("entry checksum mismatch: computed {computed:08x}, stored {stored:08x}")]
    Checksum {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the actual bytes.
        computed: u32,
    },
    /// Any other violation of the format.
    #[error("entry malformed: {0}")]
    Malformed(&'static str),
}

/// Collects batches into the payload of one entry.
#[derive(Clone, Debug, Default)]
pub struct EntryBuilder {
    batches: Vec<(BatchMeta, Bytes)>,
    size: usize,
}

impl EntryBuilder {
    /// An empty builder.
    #[must_use]
    pub fn new() -> Self {
        Self { batches: Vec::new(), size: ENTRY_HEADER_LEN }
    }

    /// Adds a batch without copying it.
    ///
    /// # Panics
    /// If [`Self::has_capacity_for`] is false.
    pub fn push(&mut self, meta: BatchMeta, batch: Bytes) {
        assert!(self.has_capacity_for(&meta, &batch), "the caller checks the capacity first");
        self.size += cost(&meta, &batch);
        self.batches.push((meta, batch));
    }

    /// Whether the batch can be added without exceeding an entry limit. Any valid batch fits into an empty builder.
    #[must_use]
    pub fn has_capacity_for(&self, meta: &BatchMeta, batch: &Bytes) -> bool {
        batch.len() <= BATCH_MAX
            && self.batches.len() < ENTRY_BATCHES_MAX
            && self.size.max(ENTRY_HEADER_LEN) + cost(meta, batch) <= ENTRY_MAX
    }

    /// The number of batches added.
    #[must_use]
    pub fn count(&self) -> usize {
        self.batches.len()
    }

    /// Whether no batch has been added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The entry's current size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size.max(ENTRY_HEADER_LEN)
    }

    /// Encodes the entry, copying each batch once.
    ///
    /// # Panics
    /// If no batch has been added.
    #[must_use]
    pub fn finish(self, time: impl Into<EntryTime>) -> Bytes {
        assert!(!self.batches.is_empty(), "an entry of batches has at least one");
        let meta_len: usize = self.batches.iter().map(|(meta, _)| meta_len(meta)).sum();
        let mut out = header(EntryKind::Batches, time.into(), self.batches.len(), meta_len, self.size());
        self.batches.iter().for_each(|(meta, batch)| put_meta(&mut out, meta, batch.len()));
        seal(&mut out);
        for (_, batch) in &self.batches {
            out.extend_from_slice(batch);
        }
        debug_assert_eq!(out.len(), out.capacity());
        Bytes::from(out)
    }

    /// An entry that moves the low watermark (W6).
    #[must_use]
    pub fn trim(low_watermark: Offset, time: impl Into<EntryTime>) -> Bytes {
        let mut out = header(EntryKind::Trim, time.into(), 0, 8, ENTRY_HEADER_LEN + 8);
        out.extend_from_slice(&low_watermark.0.to_le_bytes());
        seal(&mut out);
        Bytes::from(out)
    }

    /// An entry that sets the minimum size of the key window (I7). With `shrink_to`, it also shrinks the window once to
    /// that many keys, but not below the minimum.
    #[must_use]
    pub fn config(keys_min: u32, shrink_to: Option<u32>, time: impl Into<EntryTime>) -> Bytes {
        let mut out = header(EntryKind::Config, time.into(), 0, 8, ENTRY_HEADER_LEN + 8);
        out.extend_from_slice(&keys_min.to_le_bytes());
        out.extend_from_slice(&shrink_to.unwrap_or_default().to_le_bytes());
        seal(&mut out);
        Bytes::from(out)
    }
}

/// Appends the metadata for a batch of `length` bytes.
fn put_meta(out: &mut Vec<u8>, meta: &BatchMeta, length: usize) {
    let (principal, client_id) = (truncate_name(&meta.principal), truncate_name(&meta.client_id));
    out.extend_from_slice(&len_u32(length).to_le_bytes());
    out.extend_from_slice(&(principal.len() as u16).to_le_bytes());
    out.extend_from_slice(&(client_id.len() as u16).to_le_bytes());
    out.extend_from_slice(&meta.connection.to_le_bytes());
    out.extend_from_slice(&meta.operation.to_bytes());
    out.extend_from_slice(&meta.received.0.to_le_bytes());
    out.extend_from_slice(&[meta.priority.number(), 0, 0, 0, 0, 0, 0, 0]);
    out.extend_from_slice(&meta.leader.0.to_le_bytes());
    out.extend_from_slice(principal);
    out.extend_from_slice(client_id);
}

fn truncate_name(name: &Bytes) -> &[u8] {
    &name[..name.len().min(NAME_MAX)]
}

fn meta_len(meta: &BatchMeta) -> usize {
    BATCH_META_LEN + truncate_name(&meta.principal).len() + truncate_name(&meta.client_id).len()
}

fn cost(meta: &BatchMeta, batch: &Bytes) -> usize {
    meta_len(meta) + batch.len()
}

fn header(kind: EntryKind, time: EntryTime, count: usize, meta_len: usize, capacity: usize) -> Vec<u8> {
    let clock_jumped = if time.clock_jumped { FLAG_CLOCK_JUMPED } else { 0 };
    let accepted = if time.jump_accepted { FLAG_JUMP_ACCEPTED } else { 0 };
    let mut out = Vec::with_capacity(capacity);
    out.extend_from_slice(&[ENTRY_VERSION, kind.number()]);
    out.extend_from_slice(&(clock_jumped | accepted).to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&kind.level().0.to_le_bytes());
    out.extend_from_slice(&len_u32(count).to_le_bytes());
    out.extend_from_slice(&time.log_time.0.to_le_bytes());
    out.extend_from_slice(&len_u32(meta_len).to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out
}

/// Stores the checksum. `out` must hold exactly the header and the metadata.
fn seal(out: &mut [u8]) {
    let crc = checksum(out);
    out[4..8].copy_from_slice(&crc.to_le_bytes());
}

/// The checksum of the header and metadata, excluding the checksum field itself.
fn checksum(head: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&head[..4]), &head[COVERED..])
}

/// One batch in an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryBatch {
    /// The sender and arrival time.
    pub meta: BatchMeta,
    /// The batch as the producer sent it. It has its own checksum, which has not been verified here.
    pub batch: Bytes,
}

/// A validated entry. Its batches share its memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryView {
    kind: EntryKind,
    time: EntryTime,
    level: FeatureLevel,
    count: u32,
    meta_end: usize,
    bytes: Bytes,
}

impl EntryView {
    /// Validates the header and the metadata. `bytes` must be exactly one entry.
    ///
    /// # Errors
    /// The entry is truncated or corrupt, or has an unknown version, kind or feature level.
    pub fn parse(bytes: Bytes) -> Result<Self, BadEntry> {
        let need = |needed: usize| match bytes.len() < needed {
            true => Err(BadEntry::Truncated { needed, found: bytes.len() }),
            false => Ok(()),
        };
        need(1)?;
        if bytes[0] != ENTRY_VERSION {
            return Err(BadEntry::UnknownVersion(bytes[0]));
        }
        need(ENTRY_HEADER_LEN)?;
        if bytes.len() > ENTRY_MAX {
            return Err(BadEntry::Malformed("the entry exceeds the size limit"));
        }
        let meta_end = ENTRY_HEADER_LEN + u32_at(&bytes, 24) as usize;
        need(meta_end)?;
        let (stored, computed) = (u32_at(&bytes, 4), checksum(&bytes[..meta_end]));
        if stored != computed {
            return Err(BadEntry::Checksum { stored, computed });
        }
        let kind = EntryKind::from_number(bytes[1]).ok_or(BadEntry::UnknownKind(bytes[1]))?;
        let level = FeatureLevel(u32_at(&bytes, 8));
        if level > FEATURE_LEVEL {
            return Err(BadEntry::FeatureLevel(level));
        }
        let flags = u16_at(&bytes, 2);
        if flags & !(FLAG_CLOCK_JUMPED | FLAG_JUMP_ACCEPTED) != 0 || u32_at(&bytes, 28) != 0 {
            return Err(BadEntry::Malformed("a reserved field is not zero"));
        }
        let time = EntryTime {
            log_time: LogTime(i64_at(&bytes, 16)),
            clock_jumped: flags & FLAG_CLOCK_JUMPED != 0,
            jump_accepted: flags & FLAG_JUMP_ACCEPTED != 0,
        };
        let view = Self { kind, time, level, count: u32_at(&bytes, 12), meta_end, bytes };
        view.check_body()?;
        Ok(view)
    }

    fn check_body(&self) -> Result<(), BadEntry> {
        match self.kind {
            EntryKind::Batches => self.check_batches(),
            EntryKind::Resolve => self.check_resolves(),
            EntryKind::Trim if self.bytes.len() != ENTRY_HEADER_LEN + 8 || self.count != 0 => {
                Err(BadEntry::Malformed("wrong length of a trim entry"))
            }
            EntryKind::Config if self.bytes.len() != ENTRY_HEADER_LEN + 8 || self.count != 0 => {
                Err(BadEntry::Malformed("wrong length of a config entry"))
            }
            EntryKind::Config if self.keys_min().is_none() => Err(BadEntry::Malformed("invalid number of keys")),
            _ => Ok(()),
        }
    }

    /// Validates the metadata at byte `at`, and returns its end.
    fn check_meta(&self, at: usize) -> Result<usize, BadEntry> {
        if at + BATCH_META_LEN > self.meta_end {
            return Err(BadEntry::Malformed("metadata is shorter than its batches need"));
        }
        let names = [usize::from(u16_at(&self.bytes, at + 4)), usize::from(u16_at(&self.bytes, at + 6))];
        let rest: [u8; 7] = array(&self.bytes, at + 41);
        if names.iter().any(|length| *length > NAME_MAX)
            || Priority::from_number(self.bytes[at + 40]).is_none()
            || rest != [0; 7]
        {
            return Err(BadEntry::Malformed("invalid batch metadata"));
        }
        Ok(at + BATCH_META_LEN + names[0] + names[1])
    }

    /// Decodes the validated metadata at byte `at`, and returns it with its end.
    fn meta_at(&self, at: usize) -> (BatchMeta, usize) {
        let bytes = &self.bytes;
        let (principal, client) = (usize::from(u16_at(bytes, at + 4)), usize::from(u16_at(bytes, at + 6)));
        let names = at + BATCH_META_LEN;
        let end = names + principal + client;
        let meta = BatchMeta {
            principal: bytes.slice(names..names + principal),
            client_id: bytes.slice(names + principal..end),
            connection: u64_at(bytes, at + 8),
            priority: Priority::from_number(bytes[at + 40]).expect("parse checked the priority"),
            operation: OperationId(u128::from_be_bytes(array(bytes, at + 16))),
            received: LogTime(i64_at(bytes, at + 32)),
            leader: NodeId(u64_at(bytes, at + 48)),
        };
        (meta, end)
    }

    fn check_batches(&self) -> Result<(), BadEntry> {
        if self.count == 0 || self.count as usize > ENTRY_BATCHES_MAX {
            return Err(BadEntry::Malformed("invalid number of batches"));
        }
        let (mut at, mut body) = (ENTRY_HEADER_LEN, self.meta_end);
        for _ in 0..self.count {
            let next = self.check_meta(at)?;
            body += u32_at(&self.bytes, at) as usize;
            at = next;
        }
        if at != self.meta_end {
            return Err(BadEntry::Malformed("wrong length of the metadata"));
        }
        match body.cmp(&self.bytes.len()) {
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Greater => Err(BadEntry::Truncated { needed: body, found: self.bytes.len() }),
            std::cmp::Ordering::Less => Err(BadEntry::Malformed("bytes after the last batch")),
        }
    }

    /// The entry's kind.
    #[must_use]
    pub fn kind(&self) -> EntryKind {
        self.kind
    }

    /// The leader's time information.
    #[must_use]
    pub fn time(&self) -> EntryTime {
        self.time
    }

    /// The feature level needed to apply the entry.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// The number of batches, of keys to resolve, or of operations on offsets.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// For a `Trim` entry: the new low watermark.
    #[must_use]
    pub fn low_watermark(&self) -> Option<Offset> {
        (self.kind == EntryKind::Trim).then(|| Offset(u64_at(&self.bytes, ENTRY_HEADER_LEN)))
    }

    /// For a `Config` entry: the minimum size of the key window.
    #[must_use]
    pub fn keys_min(&self) -> Option<u32> {
        (self.kind == EntryKind::Config).then(|| u32_at(&self.bytes, ENTRY_HEADER_LEN)).filter(|keys| *keys > 0)
    }

    /// For a `Config` entry that shrinks the key window: the target size.
    #[must_use]
    pub fn shrink_to(&self) -> Option<u32> {
        (self.kind == EntryKind::Config).then(|| u32_at(&self.bytes, ENTRY_HEADER_LEN + 4)).filter(|keys| *keys > 0)
    }

    /// The batches in order, as slices of this entry. Empty for other kinds.
    #[must_use]
    pub fn batches(&self) -> EntryBatches<'_> {
        let left = if self.kind == EntryKind::Batches { self.count } else { 0 };
        EntryBatches { entry: self, left, at: ENTRY_HEADER_LEN, body: self.meta_end }
    }
}

/// Iterator over an entry's batches.
#[derive(Clone, Debug)]
pub struct EntryBatches<'a> {
    entry: &'a EntryView,
    left: u32,
    at: usize,
    body: usize,
}

impl Iterator for EntryBatches<'_> {
    type Item = EntryBatch;

    fn next(&mut self) -> Option<EntryBatch> {
        self.left = self.left.checked_sub(1)?;
        let length = u32_at(&self.entry.bytes, self.at) as usize;
        let (meta, next) = self.entry.meta_at(self.at);
        let batch = self.entry.bytes.slice(self.body..self.body + length);
        (self.at, self.body) = (next, self.body + length);
        Some(EntryBatch { meta, batch })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left as usize, Some(self.left as usize))
    }
}

impl ExactSizeIterator for EntryBatches<'_> {}

#[cfg(test)]
mod tests;
