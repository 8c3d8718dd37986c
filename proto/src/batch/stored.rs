//! Stored batches. When a batch is applied, it gets a prefix with its offsets, leader epoch, log time, origin and
//! suppressed records. The batch itself is unchanged.

use bytes::Bytes;

use super::error::BadBatch;
use super::record::Record;
use super::view::{BatchView, Records};
use crate::ids::{NodeId, Offset, ProducerId, Term};
use crate::le::{array, i64_at, len_u32, u16_at, u32_at, u64_at};
use crate::limits::{BATCH_MAX, BATCH_RECORDS_MAX, NAME_MAX};
use crate::time::LogTime;
use crate::v1::Publication;

/// First four bytes of a stored batch.
pub const STORED_MAGIC: [u8; 4] = *b"QSTB";
/// Format version.
pub const STORED_VERSION: u16 = 1;
/// Length of the prefix without its bitmap, principal and client ID, in bytes.
pub const STORED_PREFIX_LEN: usize = 72;
/// Maximum length of the whole prefix, in bytes.
pub const STORED_PREFIX_MAX: usize = STORED_PREFIX_LEN + BATCH_RECORDS_MAX / 8 + 2 * NAME_MAX;

const COVERED: usize = 12;

/// The records of a batch that were not assigned an offset, because they are duplicates or were refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Suppressed {
    bits: Vec<u8>,
    count: u32,
}

impl Suppressed {
    /// Marks record `index`.
    pub fn mark(&mut self, index: u32) {
        let (byte, bit) = (index as usize / 8, index % 8);
        if self.bits.len() <= byte {
            self.bits.resize(byte + 1, 0);
        }
        if self.bits[byte] & (1 << bit) == 0 {
            self.bits[byte] |= 1 << bit;
            self.count += 1;
        }
    }

    /// True if record `index` is marked.
    #[must_use]
    pub fn is_marked(&self, index: u32) -> bool {
        is_set(&self.bits, index)
    }

    /// The number of marked records.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }
}

fn is_set(bits: &[u8], index: u32) -> bool {
    bits.get(index as usize / 8).is_some_and(|byte| byte & (1 << (index % 8)) != 0)
}

/// Who published a batch, and which leader received it. It is stored with the batch, so it lives as long as the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin<'a> {
    /// The sender; at most [`NAME_MAX`] bytes.
    pub principal: &'a [u8],
    /// The application's own name for itself; at most [`NAME_MAX`] bytes.
    pub client_id: &'a [u8],
    /// Cluster time when the leader admitted the batch.
    pub received: LogTime,
    /// The node of the leader that proposed the entry.
    pub leader: NodeId,
}

/// The part of a stored batch's prefix that describes its place in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredPrefix {
    /// Offset of the first record that is not suppressed.
    pub base_offset: Offset,
    /// The leader epoch: the Raft term of the entry.
    pub epoch: Term,
    /// Log time of the entry.
    pub log_time: LogTime,
    /// The number of records in the batch.
    pub count: u32,
    /// The number of records that have an offset.
    pub visible: u32,
    /// Length of the batch that follows, in bytes.
    pub body_len: u32,
}

impl StoredPrefix {
    /// Offset after the last visible record.
    #[must_use]
    pub const fn end_offset(&self) -> Offset {
        Offset(self.base_offset.0 + self.visible as u64)
    }

    /// The length of the bitmap of suppressed records, in bytes.
    fn bitmap_len(&self) -> usize {
        if self.visible == self.count {
            0
        } else {
            (self.count as usize).div_ceil(8)
        }
    }

    /// Encodes the prefix, with a bitmap if any record is suppressed.
    ///
    /// # Panics
    /// If the visible and suppressed records do not add up to `count`, or if a name in `origin` is too long.
    #[must_use]
    pub fn encode(&self, suppressed: &Suppressed, origin: &Origin<'_>) -> Bytes {
        assert_eq!(self.visible + suppressed.count, self.count, "every record is visible or suppressed");
        let (principal, client_id) = (origin.principal, origin.client_id);
        assert!(principal.len().max(client_id.len()) <= NAME_MAX, "entries hold truncated names");
        let names = STORED_PREFIX_LEN + self.bitmap_len();
        let mut out = vec![0; names + principal.len() + client_id.len()];
        let length = len_u32(out.len());
        let mut put = |at: usize, bytes: &[u8]| out[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, &STORED_MAGIC);
        put(4, &STORED_VERSION.to_le_bytes());
        put(12, &length.to_le_bytes());
        put(16, &self.body_len.to_le_bytes());
        put(20, &self.count.to_le_bytes());
        put(24, &self.visible.to_le_bytes());
        put(28, &(principal.len() as u16).to_le_bytes());
        put(30, &(client_id.len() as u16).to_le_bytes());
        put(32, &self.base_offset.0.to_le_bytes());
        put(40, &self.epoch.0.to_le_bytes());
        put(48, &self.log_time.0.to_le_bytes());
        put(56, &origin.received.0.to_le_bytes());
        put(64, &origin.leader.0.to_le_bytes());
        put(STORED_PREFIX_LEN, &suppressed.bits);
        put(names, principal);
        put(names + principal.len(), client_id);
        let crc = crc32c::crc32c(&out[COVERED..]);
        out[8..12].copy_from_slice(&crc.to_le_bytes());
        Bytes::from(out)
    }

    /// Decodes and validates the prefix at the start of `bytes`, and returns it with its length.
    fn parse(bytes: &[u8]) -> Result<(Self, usize), BadBatch> {
        let length = prefix_len(bytes)?;
        let (stored, computed) = (u32_at(bytes, 8), crc32c::crc32c(&bytes[COVERED..length]));
        if stored != computed {
            return Err(BadBatch::Checksum { stored, computed });
        }
        let prefix = Self {
            body_len: u32_at(bytes, 16),
            count: u32_at(bytes, 20),
            visible: u32_at(bytes, 24),
            base_offset: Offset(u64_at(bytes, 32)),
            epoch: Term(u64_at(bytes, 40)),
            log_time: LogTime(i64_at(bytes, 48)),
        };
        let (principal, client_id) = name_lengths(bytes);
        if principal.max(client_id) > NAME_MAX || STORED_PREFIX_LEN + principal + client_id > length {
            return Err(BadBatch::Malformed("invalid length of the principal or the client ID"));
        }
        prefix.check(&bytes[STORED_PREFIX_LEN..length - principal - client_id])?;
        if u16_at(bytes, 6) != 0 {
            return Err(BadBatch::Unsupported("a reserved field of a stored batch"));
        }
        Ok((prefix, length))
    }

    fn check(&self, bitmap: &[u8]) -> Result<(), BadBatch> {
        if self.count == 0 || self.count as usize > BATCH_RECORDS_MAX {
            return Err(BadBatch::RecordCount(self.count));
        }
        let expected = self.bitmap_len();
        let suppressed: u32 = bitmap.iter().map(|byte| byte.count_ones()).sum();
        if self.visible == 0 || bitmap.len() != expected || suppressed != self.count.saturating_sub(self.visible) {
            return Err(BadBatch::Malformed("invalid bitmap of suppressed records"));
        }
        let spare = expected * 8 - if expected == 0 { 0 } else { self.count as usize };
        if spare > 0 && bitmap[expected - 1].leading_zeros() < spare as u32 {
            return Err(BadBatch::Malformed("invalid bitmap of suppressed records"));
        }
        if self.base_offset.0.checked_add(u64::from(self.visible)).is_none() {
            return Err(BadBatch::Malformed("offset overflow"));
        }
        Ok(())
    }
}

/// The lengths of the principal and of the client ID in a prefix.
fn name_lengths(prefix: &[u8]) -> (usize, usize) {
    (u16_at(prefix, 28).into(), u16_at(prefix, 30).into())
}

/// The length of the prefix at the start of `bytes`. Fails unless `bytes` contains all of it.
fn prefix_len(bytes: &[u8]) -> Result<usize, BadBatch> {
    if bytes.len() < STORED_PREFIX_LEN {
        return Err(BadBatch::Truncated { needed: STORED_PREFIX_LEN, found: bytes.len() });
    }
    let magic: [u8; 4] = array(bytes, 0);
    if magic != STORED_MAGIC {
        return Err(BadBatch::Magic(magic));
    }
    let version = u16_at(bytes, 4);
    if version != STORED_VERSION {
        return Err(BadBatch::Version(version));
    }
    let length = u32_at(bytes, 12) as usize;
    if !(STORED_PREFIX_LEN..=STORED_PREFIX_MAX).contains(&length) {
        return Err(BadBatch::Malformed("invalid length of the stored batch's prefix"));
    }
    if bytes.len() < length {
        return Err(BadBatch::Truncated { needed: length, found: bytes.len() });
    }
    Ok(length)
}

/// The total length of the stored batch at the start of `bytes`, of which only the first [`STORED_PREFIX_LEN`] are
/// needed. It verifies no checksum, so use it only to skip over batches that are validated elsewhere.
///
/// # Errors
/// The magic, the version or a length is invalid.
pub fn stored_len(bytes: &[u8]) -> Result<usize, BadBatch> {
    let prefix = match prefix_len(bytes) {
        Err(BadBatch::Truncated { needed, .. }) if needed > STORED_PREFIX_LEN => needed,
        other => other?,
    };
    let body = u32_at(bytes, 16) as usize;
    if body > BATCH_MAX {
        return Err(BadBatch::TooLarge(body));
    }
    Ok(prefix + body)
}

/// A validated stored batch whose records have not been decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBatchView {
    prefix: StoredPrefix,
    encoded_prefix: Bytes,
    batch: BatchView,
}

impl StoredBatchView {
    /// Validates the stored batch at the start of `bytes`, including both checksums. Returns it and the remaining
    /// bytes.
    ///
    /// # Errors
    /// The prefix or the batch is truncated, corrupt or unsupported.
    pub fn parse(bytes: &Bytes) -> Result<(Self, Bytes), BadBatch> {
        let (prefix, start) = StoredPrefix::parse(bytes)?;
        let end = start + prefix.body_len as usize;
        if bytes.len() < end {
            return Err(BadBatch::Truncated { needed: end, found: bytes.len() });
        }
        let batch = BatchView::parse_stored(bytes.slice(start..end))?;
        if batch.count() != prefix.count {
            return Err(BadBatch::Malformed("prefix and batch disagree on the number of records"));
        }
        Ok((Self { prefix, encoded_prefix: bytes.slice(..start), batch }, bytes.slice(end..)))
    }

    /// The prefix.
    #[must_use]
    pub fn prefix(&self) -> &StoredPrefix {
        &self.prefix
    }

    /// The batch as the producer sent it.
    #[must_use]
    pub fn batch(&self) -> &BatchView {
        &self.batch
    }

    /// Offset of the first visible record.
    #[must_use]
    pub fn base_offset(&self) -> Offset {
        self.prefix.base_offset
    }

    /// Offset after the last visible record.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.prefix.end_offset()
    }

    /// True if record `index` of the batch has no offset.
    #[must_use]
    pub fn is_suppressed(&self, index: u32) -> bool {
        is_set(self.bitmap(), index)
    }

    fn bitmap(&self) -> &[u8] {
        &self.encoded_prefix[STORED_PREFIX_LEN..][..self.prefix.bitmap_len()]
    }

    /// Who published the batch.
    #[must_use]
    pub fn origin(&self) -> Origin<'_> {
        let bytes = &self.encoded_prefix;
        let (principal, client_id) =
            bytes[STORED_PREFIX_LEN + self.prefix.bitmap_len()..].split_at(name_lengths(bytes).0);
        Origin { principal, client_id, received: LogTime(i64_at(bytes, 56)), leader: NodeId(u64_at(bytes, 64)) }
    }

    /// The origin of the record at `offset`, or `None` if this batch does not hold it.
    #[must_use]
    pub fn publication(&self, offset: Offset) -> Option<Publication> {
        let nth = usize::try_from(offset.0.checked_sub(self.prefix.base_offset.0)?).ok()?;
        // A suppressed record has a sequence number, but no offset.
        let index = (0..self.prefix.count).filter(|index| !self.is_suppressed(*index)).nth(nth)?;
        let (origin, identity) = (self.origin(), self.batch.header().identity);
        let mut publication = Publication {
            principal: String::from_utf8_lossy(origin.principal).into_owned(),
            client_id: String::from_utf8_lossy(origin.client_id).into_owned(),
            received_at_us: origin.received.0,
            log_time_us: self.prefix.log_time.0,
            leader_epoch: self.prefix.epoch.0,
            leader_node: origin.leader.0,
            ..Publication::default()
        };
        if identity.producer != ProducerId::NONE {
            publication.producer_id = Bytes::copy_from_slice(&identity.producer.to_bytes());
            publication.producer_epoch = identity.epoch.0;
            publication.sequence = identity.base_sequence.0.saturating_add(index.into());
        }
        Some(publication)
    }

    /// Decompresses the batch and iterates over its visible records with their offsets.
    ///
    /// # Errors
    /// The records section does not decompress to its declared size.
    pub fn records(&self) -> Result<StoredRecords, BadBatch> {
        Ok(StoredRecords {
            records: self.batch.records()?,
            bitmap: self.encoded_prefix.slice_ref(self.bitmap()),
            offset: self.prefix.base_offset,
        })
    }
}

/// Decoding iterator over the visible records of a stored batch. Ends after the first error.
#[derive(Clone, Debug)]
pub struct StoredRecords {
    records: Records,
    bitmap: Bytes,
    offset: Offset,
}

impl Iterator for StoredRecords {
    type Item = Result<(Offset, Record), BadBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        while is_set(&self.bitmap, self.records.position()) {
            self.records.skip_record();
        }
        let offset = self.offset;
        let record = self.records.next()?;
        self.offset = offset.next();
        Some(record.map(|record| (offset, record)))
    }
}
