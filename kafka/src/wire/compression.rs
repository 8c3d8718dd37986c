//! Decompresses the records of a Kafka batch, with bounded memory and time.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use quorate_proto::limits::UNCOMPRESSED_MAX;

/// Java clients wrap Snappy blocks in the framing of the xerial library: this marker, and two 32-bit versions.
const XERIAL_MARKER: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_LEN: usize = 16;
/// Limits the window of a Zstandard frame to 8 MiB, which levels up to 19 stay within.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// The result of decompression.
pub(super) struct Expanded {
    /// `None` if the records are larger than any batch may be.
    pub records: Option<Bytes>,
    /// The uncompressed size. Counting stops once it exceeds the limit.
    pub size: usize,
}

/// Decompresses with the codec in the low bits of a batch's attributes.
pub(super) fn decompress(codec: i16, input: &[u8], limit: usize) -> io::Result<Expanded> {
    match codec {
        1 => read_stream(flate2::bufread::MultiGzDecoder::new(input), limit),
        2 => snappy(input),
        3 => read_stream(lz4_flex::frame::FrameDecoder::new(input), limit),
        4 => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
            decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
            read_stream(decoder, limit)
        }
        _ => Err(io::Error::other("unknown codec")),
    }
}

fn read_stream(decoder: impl Read, limit: usize) -> io::Result<Expanded> {
    let mut decoder = decoder.take(limit as u64 + 1);
    let mut records = Vec::new();
    let kept = decoder.by_ref().take(UNCOMPRESSED_MAX as u64).read_to_end(&mut records)?;
    // Measure the rest without keeping it, to tell a batch that is merely too large from a bomb.
    let rest = if kept == UNCOMPRESSED_MAX { io::copy(&mut decoder, &mut io::sink())? as usize } else { 0 };
    Ok(Expanded { records: (rest == 0).then(|| records.into()), size: kept + rest })
}

/// Snappy blocks state their uncompressed size, so nothing is decompressed only to be measured.
fn snappy(input: &[u8]) -> io::Result<Expanded> {
    let (mut records, mut size) = (Vec::new(), 0);
    let mut append = |block: &[u8]| {
        let start = size;
        size += snap::raw::decompress_len(block)?;
        if size <= UNCOMPRESSED_MAX {
            records.resize(size, 0);
            snap::raw::Decoder::new().decompress(block, &mut records[start..])?;
        }
        io::Result::Ok(())
    };
    match input.get(XERIAL_HEADER_LEN..).filter(|_| input.starts_with(XERIAL_MARKER)) {
        None => append(input)?,
        Some(mut blocks) => {
            while !blocks.is_empty() {
                let length = blocks.try_get_u32()? as usize;
                let (block, rest) = blocks.split_at_checked(length).ok_or(io::ErrorKind::UnexpectedEof)?;
                append(block)?;
                blocks = rest;
            }
        }
    }
    Ok(Expanded { records: (size <= UNCOMPRESSED_MAX).then(|| records.into()), size })
}
