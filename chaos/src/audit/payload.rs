//! The payload of a load's records: a header that lets the audit identify the record, and incompressible filler.

use bytes::{BufMut, Bytes, BytesMut};

/// The size of the header, and so the smallest payload.
pub const MIN_SIZE: usize = 48;

const MAGIC: u32 = 0x514C_4431; // "QLD1"
/// Follows the last whole word of filler.
const PADDING: u8 = 0x5A;

/// Identifies a record of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayloadHeader {
    /// Distinguishes loads on the same topic.
    pub run: u64,
    /// Number of the record in the run, from 0.
    pub index: u64,
    /// Key number.
    pub key: u32,
    /// Producer number.
    pub producer: u32,
    /// Number of the record within its key, from 0.
    pub key_sequence: u64,
    /// When the record was due, in nanoseconds after the start of the run.
    pub due_ns: u64,
}

impl PayloadHeader {
    /// A record of `size` bytes (at least [`MIN_SIZE`]).
    #[must_use]
    pub fn encode(&self, size: usize) -> Bytes {
        let mut out = BytesMut::with_capacity(size.max(MIN_SIZE));
        out.put_u32(MAGIC);
        out.put_u32(self.producer);
        out.put_u64(self.run);
        out.put_u64(self.index);
        out.put_u64(self.key_sequence);
        out.put_u64(self.due_ns);
        out.put_u32(self.key);
        out.put_u32(u32::try_from(size.max(MIN_SIZE)).unwrap_or(u32::MAX));
        out.resize(size.max(MIN_SIZE), PADDING);
        for (word, filler) in out[MIN_SIZE..].chunks_exact_mut(8).zip(self.filler()) {
            word.copy_from_slice(&filler.to_le_bytes());
        }
        out.freeze()
    }

    /// Reads the header and checks the filler. `None` for anything that [`Self::encode`] did not write.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        if value.len() < MIN_SIZE || be32(value, 0) != MAGIC {
            return None;
        }
        let header = Self {
            producer: be32(value, 4),
            run: be64(value, 8),
            index: be64(value, 16),
            key_sequence: be64(value, 24),
            due_ns: be64(value, 32),
            key: be32(value, 40),
        };
        let words = value[MIN_SIZE..].chunks_exact(8);
        let intact = be32(value, 44) as usize == value.len()
            && words.remainder().iter().all(|byte| *byte == PADDING)
            && words.zip(header.filler()).all(|(word, filler)| word == filler.to_le_bytes());
        intact.then_some(header)
    }

    fn filler(&self) -> impl Iterator<Item = u64> {
        let seed = self.run ^ self.index.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        std::iter::successors(Some(mix(seed)), |word| Some(mix(*word)))
    }
}

/// One step of splitmix64.
fn mix(state: u64) -> u64 {
    let mut z = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

fn be32(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn be64(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> PayloadHeader {
        PayloadHeader { run: 9, index: 77, key: 3, producer: 2, key_sequence: 12, due_ns: 5_000 }
    }

    #[test]
    fn a_header_round_trips_at_every_payload_size() {
        for size in [MIN_SIZE, 49, 200, 1024] {
            let value = header().encode(size);
            assert_eq!(value.len(), size);
            assert_eq!(PayloadHeader::decode(&value), Some(header()));
        }
    }

    #[test]
    fn a_change_of_any_byte_is_detected() {
        let value = header().encode(200);
        for at in 0..value.len() {
            let mut changed = value.to_vec();
            changed[at] ^= 1;
            assert_ne!(PayloadHeader::decode(&changed), Some(header()), "byte {at}");
        }
    }
}
