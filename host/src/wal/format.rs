//! Parses raft-engine's record format, to decide whether a truncated tail contained flushed records (protocol B2).
//!
//! If a process dies without a reboot, the page cache loses nothing. The tail is then a *prefix* of its last write,
//! which was never acknowledged. Anything else is damage: a record of this file follows the invalid bytes or, without
//! recycling, the tail has no valid record header or has the length of a complete record.
//!
//! A record of raft-engine 0.4 (`log_batch`) consists of `length << 8 | compression` (u64, big-endian), the footer's
//! offset (u64, big-endian), the entries, the footer, and the footer's CRC-32 XOR the file number (little-endian).

use std::path::Path;

/// Length of a record header, in bytes.
pub(super) const HEADER: usize = 16;
/// Length of a checksum, in bytes.
pub(super) const CHECKSUM: usize = 4;
/// Upper bound of a record's length. A group commit holds 4 MiB or one larger write, such as a snapshot of up to
/// 256 MiB.
const RECORD_MAX: u64 = 512 << 20;
/// A search for records checksums at most this multiple of the searched length.
const SEARCH_BUDGET_FACTOR: usize = 16;

/// The sequence number of a log file, which signs its records. For `0000000000000003.raftlog` it is 3.
pub(super) fn file_number(file: &Path) -> u32 {
    let stem = file.file_stem().and_then(|stem| stem.to_str());
    let number: u64 = stem.and_then(|stem| stem.parse().ok()).unwrap_or_default();
    // raft-engine also uses only the low 32 bits.
    #[allow(clippy::cast_possible_truncation)]
    {
        number as u32
    }
}

/// Parses a plausible record header into the record's length and its footer's offset.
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

/// The number of the file that the leading record was written to. The result is arbitrary if its footer is corrupt.
pub(super) fn signed_file_number(bytes: &[u8]) -> Option<u32> {
    let (length, footer) = header(bytes)?;
    let footer = bytes.get(footer..length)?;
    let (content, checksum) = footer.split_at(footer.len() - CHECKSUM);
    Some(u32::from_le_bytes(checksum.try_into().ok()?) ^ crc32fast::hash(content))
}

/// Whether `bytes` starts with a record whose footer is valid and signed with `file`.
pub(super) fn has_valid_footer(bytes: &[u8], file: u32) -> bool {
    signed_file_number(bytes) == Some(file)
}

/// Whether the tail of a recycled file is stale content: the remainder of an old record, or complete old records.
pub(super) fn is_stale_content(rest: &[u8], file: u32) -> bool {
    header(rest).is_none() || signed_file_number(rest).is_some_and(|older| (1..file).contains(&older))
}

/// Whether the bytes can start a footer: a non-zero item count, then the first item's group and type.
fn is_plausible_footer(footer: &[u8]) -> bool {
    let mut rest = footer;
    let count = prost::encoding::decode_varint(&mut rest);
    let group = prost::encoding::decode_varint(&mut rest);
    count.is_ok_and(|count| count > 0) && group.is_ok() && matches!(rest.first(), Some(1..=3))
}

/// Verifies both checksums of a record. `record` must have the length that its header states.
pub(super) fn is_valid_record(record: &[u8], file: u32) -> bool {
    let Some((_, footer)) = header(record) else { return false };
    let entries = &record[HEADER..footer];
    let entries_valid = match entries.len().checked_sub(CHECKSUM) {
        None => entries.is_empty(),
        Some(end) => {
            let stored = u32::from_le_bytes(entries[end..].try_into().unwrap_or_default());
            crc32fast::hash(&entries[..end]) == stored
        }
    };
    entries_valid && has_valid_footer(record, file)
}

/// Whether a record signed with `file` starts anywhere after the first byte. Payloads can contain many false headers,
/// and each costs a checksum. Returns `None` if the search exceeds its budget.
pub(super) fn find_later_record(cut: &[u8], file: u32) -> Option<bool> {
    let (mut at, mut left) = (0, cut.len().saturating_mul(SEARCH_BUDGET_FACTOR));
    while at < cut.len() {
        let rest = &cut[at..];
        let (length, footer) = header(rest).unwrap_or_default();
        if is_plausible_footer(rest.get(footer..length).unwrap_or_default()) {
            left = left.checked_sub(length - footer)?;
            match signed_file_number(rest) {
                Some(number) if number == file && at > 0 => return Some(true),
                // An intact old record was not overwritten, so skip its payloads.
                Some(older) if (1..file).contains(&older) => {
                    left = left.checked_sub(length)?;
                    if is_valid_record(&rest[..length], older) {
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

/// Strips trailing zeros.
pub(super) fn trim_zeros(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.iter().rposition(|&byte| byte != 0).map_or(0, |at| at + 1)]
}

/// Whether truncating `rest`, the bytes after the valid prefix of a file, loses flushed records.
pub(super) fn lost_records(rest: &[u8], file: u32, recycled: bool) -> bool {
    let cut = trim_zeros(rest);
    if !recycled {
        match header(cut) {
            None if cut.len() >= HEADER => return true,
            Some((length, _)) if rest.len() >= length && cut.len() + CHECKSUM >= length => return true,
            _ => {}
        }
    }
    // A checksum may end in zeros.
    find_later_record(&rest[..rest.len().min(cut.len() + CHECKSUM)], file).unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A footer with one item: a key-value pair of group 7.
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
    fn a_prefix_of_the_last_write_is_not_a_loss() {
        let last = record(100, ITEMS, 3);
        assert!(has_valid_footer(&last, 3) && !has_valid_footer(&last, 2));
        for length in [1, 15, 16, 17, 60, last.len() - CHECKSUM - 1] {
            assert!(!lost_records(&last[..length], 3, false), "cut after {length}");
            assert!(!lost_records(&last[..length], 3, true));
        }
    }

    #[test]
    fn a_valid_record_after_the_damage_is_a_loss() {
        let mut two = record(100, ITEMS, 3);
        two.extend(record(9, ITEMS, 3));
        two[2] ^= 0xff;
        assert!(lost_records(&two, 3, true));
        assert!(lost_records(&two, 3, false));
        assert!(!lost_records(&two, 4, true), "stale records of a recycled file are not a loss");
    }

    #[test]
    fn a_later_record_is_found_even_if_its_checksum_ends_in_zeros() {
        let file = crc32fast::hash(ITEMS) ^ 1;
        let rest = [vec![0xff; 50], record(9, ITEMS, file), vec![0; 100]].concat();
        assert!(lost_records(&rest, file, true));
    }

    #[test]
    fn without_recycling_a_damaged_last_record_is_a_loss() {
        let mut last = record(100, ITEMS, 3);
        last[118] ^= 1;
        assert!(lost_records(&last, 3, false));
        let mut headless = record(100, ITEMS, 3);
        headless[3] ^= 0xff;
        assert!(lost_records(&headless, 3, false));
    }

    #[test]
    fn stale_content_of_a_recycled_file_is_not_a_torn_write() {
        let old = [record(100, ITEMS, 3), record(9, ITEMS, 3)].concat();
        assert!(is_stale_content(&old, 8), "starts at an old record");
        assert!(is_stale_content(&old[50..], 8), "starts within an old record");
        assert!(!is_stale_content(&record(100, ITEMS, 8)[..60], 8), "prefix of a new record");
        assert!(!is_stale_content(&record(100, ITEMS, 8), 8));
    }

    #[test]
    fn payloads_that_look_like_headers_do_not_keep_a_node_from_starting() {
        // Each 16 bytes look like the header of a 198 401-byte record whose footer has three items, the first of group
        // 7.
        let announced = [0x0000_0000_0307_0100_u64, 20].map(u64::to_be_bytes).concat();
        assert_eq!(header(&announced), Some((0x0003_0701, 20)));
        let payload = announced.repeat(1 << 16);
        assert_eq!(find_later_record(&payload, 3), None, "the search budget is exceeded");
        assert!(lost_records(&payload, 3, true));
        assert_eq!(find_later_record(&announced.repeat(1 << 12), 3), Some(false), "none of them fits");

        let mut old = record(payload.len() + CHECKSUM, ITEMS, 3);
        let entries = [&payload[..], &crc32fast::hash(&payload).to_le_bytes()].concat();
        old[HEADER..][..entries.len()].copy_from_slice(&entries);
        assert_eq!(find_later_record(&old, 8), Some(false), "payloads of intact old records are skipped");
        assert_eq!(find_later_record(&[old, record(9, ITEMS, 8)].concat(), 8), Some(true));
    }
}
