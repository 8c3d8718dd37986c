//! Recomputes the checksums of mutated inputs. The positions are those of `docs/reference/formats.md`.
//!
//! A checksum field that is zero is left alone, so that the fuzzer also reaches the code for a wrong checksum.

#![allow(clippy::single_range_in_vec_init)] // The arrays are lists of ranges.

use std::ops::Range;

use quorate_proto::file_header::FILE_HEADER_LEN;

/// Stores the CRC-32C of the `covered` ranges at `field`, if all of them are within `bytes`.
fn seal<const N: usize>(bytes: &mut [u8], field: usize, covered: [Range<usize>; N]) {
    let crc = covered.into_iter().try_fold(0, |crc, range| Some(crc32c::crc32c_append(crc, bytes.get(range)?)));
    if let Some(crc) = crc.filter(|_| u32_at(bytes, field) != 0) {
        bytes[field..field + 4].copy_from_slice(&crc.to_le_bytes());
    }
}

/// Zero if the field is beyond the end.
fn u32_at(bytes: &[u8], at: usize) -> usize {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |field| u32::from_le_bytes(*field) as usize)
}

/// Repairs items that follow each other from `start` on. `item` repairs the first one, and returns its length.
fn sequence(bytes: &mut [u8], mut start: usize, item: impl Fn(&mut [u8]) -> usize) {
    while start < bytes.len() {
        match item(&mut bytes[start..]) {
            0 => return,
            length => start += length,
        }
    }
}

/// Repairs consecutive record batches, which may be stored batches.
pub fn batches(bytes: &mut [u8]) {
    // A batch and the prefix of a stored batch have their checksum and their length at the same positions.
    sequence(bytes, 0, |part| {
        let length = u32_at(part, 12);
        seal(part, 8, [12..length]);
        length
    });
}

/// Repairs a Raft entry of a partition, and its batches.
pub fn entry(bytes: &mut [u8]) {
    let metadata_end = 32 + u32_at(bytes, 24);
    seal(bytes, 4, [0..4, 8..metadata_end]);
    batches(bytes.get_mut(metadata_end..).unwrap_or_default());
}

/// Repairs consecutive key runs.
pub fn key_runs(bytes: &mut [u8]) {
    sequence(bytes, 0, |run| {
        let length = 40 + 32 * u32_at(run, 12);
        seal(run, 8, [12..length]);
        length
    });
}

fn file_header(bytes: &mut [u8]) {
    seal(bytes, 12, [16..FILE_HEADER_LEN, 0..12]);
}

/// Repairs a key file.
pub fn key_file(bytes: &mut [u8]) {
    file_header(bytes);
    sequence(bytes, FILE_HEADER_LEN, |frame| {
        let end = 8 + u32_at(frame, 0);
        key_runs(frame.get_mut(8..end).unwrap_or_default());
        seal(frame, 4, [8..end]);
        end
    });
}

/// Repairs a segment, and its batches.
pub fn segment(bytes: &mut [u8]) {
    file_header(bytes);
    sequence(bytes, FILE_HEADER_LEN, |frame| {
        let (table_end, end) = (64 + 24 * u32_at(frame, 12), 64 + u32_at(frame, 8));
        batches(frame.get_mut(table_end..end).unwrap_or_default());
        seal(frame, 56, [64..end]);
        seal(frame, 4, [8..64]);
        end
    });
}

/// Repairs a segment's index.
pub fn segment_index(bytes: &mut [u8]) {
    file_header(bytes);
    seal(bytes, 44, [32..44, 48..bytes.len()]);
}

/// Repairs an observer's snapshot file.
pub fn directory_snapshot(bytes: &mut [u8]) {
    file_header(bytes);
    seal(bytes, 56, [32..56, 60..bytes.len()]);
}

/// A repaired copy of `bytes`.
pub fn copy(bytes: &[u8], repair: fn(&mut [u8])) -> bytes::Bytes {
    let mut copy = bytes.to_vec();
    repair(&mut copy);
    copy.into()
}
