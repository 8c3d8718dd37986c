//! What recovery cut off the end of a log file: a write that a dying process left half done, or records that were
//! flushed (B2)?
//!
//! A process dies between or within writes. On the same boot of the host the page cache loses nothing, so what is left
//! of its last write is a *beginning* of it, and that write was never acknowledged. Everything else was damaged: a record
//! of this file stands behind the cut, or (where files are not recycled) what was cut off does not begin as a record does
//! or is a whole one.
//!
//! A record of raft-engine 0.4 (`log_batch.rs`): u64 big endian (length << 8 | compression), u64 big endian offset of the
//! footer, entries, footer, and the CRC32 of the footer, little endian, XOR the file's number.

use std::path::Path;

/// Header of a record.
pub(super) const HEADER: usize = 16;
/// Its checksum.
pub(super) const CHECKSUM: usize = 4;
/// No record is longer: a flush takes 4 MiB of payload, or one larger write, such as a machine's whole state, which snapshots bound
/// to 256 MiB.
const RECORD_MAX: u64 = 512 << 20;
/// While records are looked for in what was cut off, so many times its length is read at most.
const READ_TIMES: usize = 16;

/// A log file's number, by which its records are signed: `0000000000000003.raftlog` is 3.
pub(super) fn number_of(file: &Path) -> u32 {
    let stem = file.file_stem().and_then(|stem| stem.to_str());
    let number: u64 = stem.and_then(|stem| stem.parse().ok()).unwrap_or_default();
    // As raft-engine does it: the lower half.
    #[allow(clippy::cast_possible_truncation)]
    {
        number as u32
    }
}

/// A record's length and the offset of its footer, if the bytes can be its header.
pub(super) fn header(bytes: &[u8]) -> Option<(usize, usize)> {
    let head: &[u8; HEADER] = bytes.first_chunk()?;
    let (length, footer) = head.split_at(8);
    let length = u64::from_be_bytes(length.try_into().ok()?);
    let footer = u64::from_be_bytes(footer.try_into().ok()?);
    let (compression, length) = (length & 0xff, length >> 8);
    let shortest = footer.checked_add(CHECKSUM as u64)?;
    let plausible = compression <= 1 && footer >= HEADER as u64 && length > shortest && length <= RECORD_MAX;
    plausible.then_some((usize::try_from(length).ok()?, usize::try_from(footer).ok()?))
}

/// The number of the file into which the whole record was written with which the bytes begin. Bytes that are no whole record yield
/// some number or other.
pub(super) fn written_into(bytes: &[u8]) -> Option<u32> {
    let (length, footer) = header(bytes)?;
    let footer = bytes.get(footer..length)?;
    let (content, checksum) = footer.split_at(footer.len() - CHECKSUM);
    Some(u32::from_le_bytes(checksum.try_into().ok()?) ^ crc32fast::hash(content))
}

/// The bytes begin with a whole record that was written into the file of this number.
pub(super) fn whole_record(bytes: &[u8], file: u32) -> bool {
    written_into(bytes) == Some(file)
}

/// What stands behind the end of a file that is used again is from before: the end of some old record, or whole old ones.
pub(super) fn from_before(rest: &[u8], file: u32) -> bool {
    header(rest).is_none() || written_into(rest).is_some_and(|older| (1..file).contains(&older))
}

/// A footer can begin like this: the number of its items, not zero, then the first one's group and kind.
fn names_items(footer: &[u8]) -> bool {
    let mut rest = footer;
    let count = prost::encoding::decode_varint(&mut rest);
    let group = prost::encoding::decode_varint(&mut rest);
    count.is_ok_and(|count| count > 0) && group.is_ok() && matches!(rest.first(), Some(1..=3))
}

/// Both checksums of a record, which is as long as its header says.
pub(super) fn sound(record: &[u8], file: u32) -> bool {
    let Some((_, footer)) = header(record) else { return false };
    let entries = &record[HEADER..footer];
    let entries_sound = match entries.len().checked_sub(CHECKSUM) {
        None => entries.is_empty(),
        Some(end) => {
            let stored = u32::from_le_bytes(entries[end..].try_into().unwrap_or_default());
            crc32fast::hash(&entries[..end]) == stored
        }
    };
    entries_sound && whole_record(record, file)
}

/// Whether a record of the file of this number stands somewhere behind the first byte. Payloads can be full of what looks like a header, and
/// each costs a checksum: `None` if it takes too long to tell.
pub(super) fn record_behind(cut: &[u8], file: u32) -> Option<bool> {
    let (mut at, mut left) = (0, cut.len().saturating_mul(READ_TIMES));
    while at < cut.len() {
        let rest = &cut[at..];
        let (length, footer) = header(rest).unwrap_or_default();
        if names_items(rest.get(footer..length).unwrap_or_default()) {
            left = left.checked_sub(length - footer)?;
            match written_into(rest) {
                Some(number) if number == file && at > 0 => return Some(true),
                // Nothing was written into an old record that is whole: its payloads need no look.
                Some(older) if (1..file).contains(&older) => {
                    left = left.checked_sub(length)?;
                    if sound(&rest[..length], older) {
                        at += length;
                        continue;
                    }
                }
                _ => {}
            }
        }
        at += 1;
    }
    Some(false)
}

/// The bytes up to the last one that is not zero.
pub(super) fn written(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.iter().rposition(|&byte| byte != 0).map_or(0, |at| at + 1)]
}

/// True if flushed records were lost with `rest`, the bytes from the end of the valid part to the end of the file.
pub(super) fn lost_records(rest: &[u8], file: u32, recycled: bool) -> bool {
    let cut = written(rest);
    if !recycled {
        match header(cut) {
            None if cut.len() >= HEADER => return true,
            Some((length, _)) if rest.len() >= length && cut.len() + CHECKSUM >= length => return true,
            _ => {}
        }
    }
    // A checksum may end in zeros.
    record_behind(&rest[..rest.len().min(cut.len() + CHECKSUM)], file).unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One, of group 7, a pair.
    const ITEMS: &[u8] = b"\x01\x07\x03 and so on";

    fn record(entries: usize, items: &[u8], file: u32) -> Vec<u8> {
        let length = (HEADER + entries + items.len() + CHECKSUM) as u64;
        let mut bytes = (length << 8).to_be_bytes().to_vec();
        bytes.extend(((HEADER + entries) as u64).to_be_bytes());
        bytes.extend(vec![0xab; entries]);
        bytes.extend(items);
        bytes.extend((crc32fast::hash(items) ^ file).to_le_bytes());
        bytes
    }

    #[test]
    fn the_beginning_of_a_write_is_no_loss() {
        let last = record(100, ITEMS, 3);
        assert!(whole_record(&last, 3) && !whole_record(&last, 2));
        for length in [1, 15, 16, 17, 60, last.len() - CHECKSUM - 1] {
            assert!(!lost_records(&last[..length], 3, false), "cut after {length}");
            assert!(!lost_records(&last[..length], 3, true));
        }
    }

    #[test]
    fn a_record_behind_the_cut_was_flushed() {
        let mut two = record(100, ITEMS, 3);
        two.extend(record(9, ITEMS, 3));
        two[2] ^= 0xff;
        assert!(lost_records(&two, 3, true));
        assert!(lost_records(&two, 3, false));
        assert!(!lost_records(&two, 4, true), "what a recycled file held before is no loss");
    }

    #[test]
    fn so_was_one_whose_checksum_ends_in_zeros() {
        let file = crc32fast::hash(ITEMS) ^ 1;
        let rest = [vec![0xff; 50], record(9, ITEMS, file), vec![0; 100]].concat();
        assert!(lost_records(&rest, file, true));
    }

    #[test]
    fn where_files_are_not_recycled_a_damaged_last_record_is_a_loss_too() {
        let mut last = record(100, ITEMS, 3);
        last[118] ^= 1;
        assert!(lost_records(&last, 3, false));
        let mut headless = record(100, ITEMS, 3);
        headless[3] ^= 0xff;
        assert!(lost_records(&headless, 3, false));
    }

    #[test]
    fn what_a_file_held_before_it_was_used_again_is_no_torn_write() {
        let old = [record(100, ITEMS, 3), record(9, ITEMS, 3)].concat();
        assert!(from_before(&old, 8), "it ends where an old record begins");
        assert!(from_before(&old[50..], 8), "or within one");
        assert!(!from_before(&record(100, ITEMS, 8)[..60], 8), "the beginning of a new one");
        assert!(!from_before(&record(100, ITEMS, 8), 8));
    }

    #[test]
    fn payloads_that_look_like_headers_do_not_keep_a_node_from_starting() {
        // Each announces a record of 198 401 bytes whose footer begins with three items, the first one of group 7.
        let announced = [0x0000_0000_0307_0100_u64, 20].map(u64::to_be_bytes).concat();
        assert_eq!(header(&announced), Some((0x0003_0701, 20)));
        let payload = announced.repeat(1 << 16);
        assert_eq!(record_behind(&payload, 3), None, "nobody would wait for the answer");
        assert!(lost_records(&payload, 3, true));
        assert_eq!(record_behind(&announced.repeat(1 << 12), 3), Some(false), "none of them fits");

        let mut old = record(payload.len() + CHECKSUM, ITEMS, 3);
        let entries = [&payload[..], &crc32fast::hash(&payload).to_le_bytes()].concat();
        old[HEADER..][..entries.len()].copy_from_slice(&entries);
        assert_eq!(record_behind(&old, 8), Some(false), "nor do they make it suspect when their file is used again");
        assert_eq!(record_behind(&[old, record(9, ITEMS, 8)].concat(), 8), Some(true));
    }
}
