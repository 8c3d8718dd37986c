//! The format of one applied entry in a segment. Little endian.
//!
//! ```text
//!  0  u32  magic "QEN1"
//!  4  u32  CRC32C over bytes 8..64
//!  8  u32  length of what follows the header (table + batches)
//! 12  u32  number of batches
//! 16  u64  Raft index
//! 24  u64  Raft term
//! 32  i64  log time, µs
//! 40  u64  offset before the entry's first record
//! 48  u64  offset after its last record
//! 56  u32  CRC32C over what follows the header
//! 60  u32  reserved, 0
//! 64  per batch, 24 bytes: u32 length, u32 reserved, u64 base offset, u64 end offset
//!     then the stored batches, each as the prefix from apply followed by the batch as published
//! ```
//! The header and the body have separate checksums, so that an index can be built from the headers alone.

use quorate_node_core::node::effect::AppliedEntry;
use quorate_proto::ids::Offset;
use quorate_proto::time::LogTime;

/// The length of an entry's header.
pub(crate) const HEADER_LEN: usize = 64;
/// Length of one row of the table.
pub(crate) const ROW_LEN: usize = 24;
const MAGIC: u32 = u32::from_le_bytes(*b"QEN1");
/// A larger body length means damage. A batch is at most 3 MiB, and an entry is little more.
pub(crate) const MAX_BODY: u32 = 16 << 20;

/// A decoded entry header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub body: u32,
    pub batches: u32,
    pub index: u64,
    pub time: LogTime,
    pub base: u64,
    pub end: u64,
    pub body_crc: u32,
}

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub length: u32,
    pub base: u64,
    pub end: u64,
}

/// Encodes the header and batch table of `entry`. The batches follow unchanged. `next` is the offset before the entry.
pub(crate) fn encode_head(entry: &AppliedEntry, next: Offset) -> Vec<u8> {
    let table = entry.batches.len() * ROW_LEN;
    let mut head = vec![0_u8; HEADER_LEN + table];
    let mut crc = 0;
    let mut length = table;
    for (i, batch) in entry.batches.iter().enumerate() {
        let row = &mut head[HEADER_LEN + i * ROW_LEN..HEADER_LEN + (i + 1) * ROW_LEN];
        let size = batch.prefix.len() + batch.body.len();
        length += size;
        row[0..4].copy_from_slice(&to_u32(size).to_le_bytes());
        row[8..16].copy_from_slice(&batch.base_offset.get().to_le_bytes());
        row[16..24].copy_from_slice(&batch.end_offset.get().to_le_bytes());
    }
    crc = crc32c::crc32c_append(crc, &head[HEADER_LEN..]);
    for batch in &entry.batches {
        crc = crc32c::crc32c_append(crc, &batch.prefix);
        crc = crc32c::crc32c_append(crc, &batch.body);
    }
    let end = entry.batches.last().map_or(next, |b| b.end_offset);
    head[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    head[8..12].copy_from_slice(&to_u32(length).to_le_bytes());
    head[12..16].copy_from_slice(&to_u32(entry.batches.len()).to_le_bytes());
    head[16..24].copy_from_slice(&entry.index.get().to_le_bytes());
    head[24..32].copy_from_slice(&entry.term.get().to_le_bytes());
    head[32..40].copy_from_slice(&entry.log_time.0.to_le_bytes());
    head[40..48].copy_from_slice(&next.get().to_le_bytes());
    head[48..56].copy_from_slice(&end.get().to_le_bytes());
    head[56..60].copy_from_slice(&crc.to_le_bytes());
    let crc = crc32c::crc32c(&head[8..HEADER_LEN]);
    head[4..8].copy_from_slice(&crc.to_le_bytes());
    head
}

/// Bytes that `entry` takes in a segment.
pub(crate) fn length(entry: &AppliedEntry) -> u64 {
    let batches: usize = entry.batches.iter().map(|batch| ROW_LEN + batch.prefix.len() + batch.body.len()).sum();
    (HEADER_LEN + batches) as u64
}

/// Decodes and verifies a header. The error describes the damage.
pub(crate) fn decode_header(bytes: &[u8]) -> Result<Header, &'static str> {
    let bytes = bytes.get(..HEADER_LEN).ok_or("an entry header is truncated")?;
    if u32_at(bytes, 0) != MAGIC {
        return Err("no entry begins here");
    }
    if crc32c::crc32c(&bytes[8..HEADER_LEN]) != u32_at(bytes, 4) {
        return Err("an entry header fails its checksum");
    }
    let header = Header {
        body: u32_at(bytes, 8),
        batches: u32_at(bytes, 12),
        index: u64_at(bytes, 16),
        time: LogTime(i64::from_le_bytes(bytes[32..40].try_into().expect("8 bytes"))),
        base: u64_at(bytes, 40),
        end: u64_at(bytes, 48),
        body_crc: u32_at(bytes, 56),
    };
    if header.body > MAX_BODY || u64::from(header.batches) * ROW_LEN as u64 > u64::from(header.body) {
        return Err("an entry header has impossible lengths");
    }
    Ok(header)
}

/// Verifies a body against its header, and returns its batch table.
pub(crate) fn decode_table(header: &Header, body: &[u8]) -> Result<Vec<Row>, &'static str> {
    if body.len() != header.body as usize || crc32c::crc32c(body) != header.body_crc {
        return Err("an entry fails its checksum");
    }
    let table = header.batches as usize * ROW_LEN;
    let rows: Vec<Row> = body[..table]
        .chunks_exact(ROW_LEN)
        .map(|row| Row { length: u32_at(row, 0), base: u64_at(row, 8), end: u64_at(row, 16) })
        .collect();
    let total: u64 = rows.iter().map(|r| u64::from(r.length)).sum();
    if total + table as u64 == u64::from(header.body) {
        Ok(rows)
    } else {
        Err("an entry's batch table does not match its length")
    }
}

fn to_u32(length: usize) -> u32 {
    u32::try_from(length).expect("entries are far below 4 GiB: the replica bounds them")
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}
