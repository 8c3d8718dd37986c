//! BLAKE3 of many short inputs. The steps of one hash wait for each other; those of several go side by side (Gueron and Krasnov,
//! *Simultaneous Hashing of Multiple Messages*, 2012). The `blake3` crate does that within one long input only. It hashes here whatever
//! is long, or too few, and everything on other processors; the results are the same.

#[cfg(target_arch = "x86_64")]
mod avx2;

use blake3::{BLOCK_LEN, CHUNK_LEN};

/// Inputs that are hashed side by side.
const LANES: usize = 8;
/// With fewer at work in the mean, one after the other is as fast.
const WORTH: usize = 3;

/// One that waits to be hashed; a chunk at most.
#[derive(Clone, Copy, Debug, Default)]
struct Input {
    /// As how manieth it was given.
    number: usize,
    start: usize,
    len: usize,
}

impl Input {
    fn blocks(&self) -> usize {
        self.len.div_ceil(BLOCK_LEN).max(1)
    }
}

/// Takes inputs, and gives the first 16 bytes of each one's hash, little-endian.
#[derive(Clone, Debug, Default)]
pub(super) struct Many {
    hashes: Vec<u128>,
    waiting: Vec<Input>,
    /// Of those that wait, each filled up with zeros to whole blocks.
    bytes: Vec<u8>,
}

impl Many {
    /// One more input: these parts after each other.
    pub(super) fn push(&mut self, parts: &[&[u8]]) {
        let len = parts.iter().map(|part| part.len()).sum();
        if len > CHUNK_LEN {
            return self.hashes.push(one(parts));
        }
        let input = Input { number: self.hashes.len(), start: self.bytes.len(), len };
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.bytes.resize(input.start + input.blocks() * BLOCK_LEN, 0);
        self.hashes.push(0);
        self.waiting.push(input);
        if self.waiting.len() == LANES {
            self.hash_waiting();
        }
    }

    fn hash_waiting(&mut self) {
        let Some(longest) = self.waiting.iter().map(Input::blocks).max() else { return };
        let worth = self.bytes.len() >= WORTH * longest * BLOCK_LEN;
        let together = if worth { side_by_side(&self.waiting, &self.bytes) } else { None };
        for (lane, input) in self.waiting.drain(..).enumerate() {
            self.hashes[input.number] = match &together {
                Some(hashes) => hashes[lane],
                None => one(&[&self.bytes[input.start..][..input.len]]),
            };
        }
        self.bytes.clear();
    }

    /// In the order given.
    pub(super) fn finish(mut self) -> impl Iterator<Item = u128> {
        self.hash_waiting();
        self.hashes.into_iter()
    }
}

#[cfg(target_arch = "x86_64")]
use avx2::side_by_side;

#[cfg(not(target_arch = "x86_64"))]
fn side_by_side(_: &[Input], _: &[u8]) -> Option<[u128; LANES]> {
    None
}

/// The same for one input.
pub(super) fn one(parts: &[&[u8]]) -> u128 {
    let hash = match parts {
        [whole] => blake3::hash(whole),
        _ => parts.iter().fold(&mut blake3::Hasher::new(), |hasher, part| hasher.update(part)).finalize(),
    };
    crate::le::u128_at(hash.as_bytes(), 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_in_every_lane_has_the_hash_that_the_library_gives() {
        let mut noise = [0; 2 * CHUNK_LEN];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        let lengths = CHUNK_LEN + BLOCK_LEN;
        for (first, step) in (0..lengths).flat_map(|first| [0, 1, 61, 389].map(|step| (first, step))) {
            let inputs = (0..LANES + first % 11).map(|n| &noise[n..][..(first + n * step) % lengths]);
            let mut many = Many::default();
            inputs.clone().for_each(|input| many.push(&<[_; 2]>::from(input.split_at(input.len() / 3))));
            let expected = inputs.map(|input| crate::le::u128_at(blake3::hash(input).as_bytes(), 0));
            assert!(many.finish().eq(expected), "from {first} bytes on, {step} more each");
        }
    }
}
