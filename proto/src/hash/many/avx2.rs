//! The compression function of BLAKE3 (O'Connor et al., *BLAKE3: one function, fast everywhere*, 2020, 2.2 and 2.4) for eight inputs of
//! one chunk. A vector holds the same word of each.
//!
//! The one `unsafe` here calls code for AVX2 after the processor said that it has it. No pointer is used.

use std::arch::x86_64::{
    __m256i as Words, _mm256_add_epi32 as add, _mm256_blendv_epi8, _mm256_extract_epi32 as lane, _mm256_set1_epi32,
    _mm256_setr_epi32, _mm256_slli_epi32, _mm256_srli_epi32, _mm256_xor_si256 as xor,
};
use std::array::from_fn;

use blake3::BLOCK_LEN;

use super::{Input, LANES};

const IV: [u32; 8] =
    [0x6a09_e667, 0xbb67_ae85, 0x3c6e_f372, 0xa54f_f53a, 0x510e_527f, 0x9b05_688c, 0x1f83_d9ab, 0x5be0_cd19];
const ROUNDS: usize = 7;
const CHUNK_START: i32 = 1;
const CHUNK_END: i32 = 2;
const ROOT: i32 = 8;

/// The first 16 bytes of each input's hash. `None`: this processor cannot.
#[allow(unsafe_code, reason = "what the processor can is known at run time only")]
pub(super) fn side_by_side(inputs: &[Input], bytes: &[u8]) -> Option<[u128; LANES]> {
    // SAFETY: all that `hash` asks of its caller is a processor with AVX2.
    is_x86_feature_detected!("avx2").then(|| unsafe { hash(inputs, bytes) })
}

#[target_feature(enable = "avx2")]
fn hash(inputs: &[Input], bytes: &[u8]) -> [u128; LANES] {
    let iv = IV.map(|word| _mm256_set1_epi32(word.cast_signed()));
    let (mut chain, zero) = (iv, _mm256_set1_epi32(0));
    for number in 0..inputs.iter().map(Input::blocks).max().unwrap_or(0) {
        let mut blocks = [&[0; BLOCK_LEN]; LANES];
        let [mut lengths, mut flags, mut at_work] = [[0; LANES]; 3];
        for (n, input) in inputs.iter().enumerate().filter(|(_, input)| number < input.blocks()) {
            let done = number * BLOCK_LEN;
            blocks[n] = bytes[input.start + done..].first_chunk().expect("inputs are filled up to whole blocks");
            lengths[n] = i32::from((input.len - done).min(BLOCK_LEN) as u8);
            let (first, last) = (number == 0, number + 1 == input.blocks());
            flags[n] = i32::from(first) * CHUNK_START + i32::from(last) * (CHUNK_END | ROOT);
            at_work[n] = -1;
        }
        let mut message = [zero; 16];
        for (n, word) in message.iter_mut().enumerate() {
            *word = vector(&|lane| i32::from_le_bytes(blocks[lane].as_chunks().0[n]));
        }
        let (lengths, flags) = (vector(&|lane| lengths[lane]), vector(&|lane| flags[lane]));
        let [a, b, c, d, e, f, g, h] = chain;
        let state = rounds([a, b, c, d, e, f, g, h, iv[0], iv[1], iv[2], iv[3], zero, zero, lengths, flags], message);
        for (n, word) in chain.iter_mut().enumerate() {
            *word = _mm256_blendv_epi8(*word, xor(state[n], state[n + 8]), vector(&|lane| at_work[lane]));
        }
    }
    let words = [lanes(chain[3]), lanes(chain[2]), lanes(chain[1]), lanes(chain[0])];
    from_fn(|n| words.iter().fold(0, |hash, word| hash << 32 | u128::from(word[n].cast_unsigned())))
}

#[inline]
#[target_feature(enable = "avx2")]
fn rounds(mut v: [Words; 16], mut m: [Words; 16]) -> [Words; 16] {
    for _ in 0..ROUNDS {
        [v[0], v[4], v[8], v[12]] = mix([v[0], v[4], v[8], v[12]], m[0], m[1]);
        [v[1], v[5], v[9], v[13]] = mix([v[1], v[5], v[9], v[13]], m[2], m[3]);
        [v[2], v[6], v[10], v[14]] = mix([v[2], v[6], v[10], v[14]], m[4], m[5]);
        [v[3], v[7], v[11], v[15]] = mix([v[3], v[7], v[11], v[15]], m[6], m[7]);
        [v[0], v[5], v[10], v[15]] = mix([v[0], v[5], v[10], v[15]], m[8], m[9]);
        [v[1], v[6], v[11], v[12]] = mix([v[1], v[6], v[11], v[12]], m[10], m[11]);
        [v[2], v[7], v[8], v[13]] = mix([v[2], v[7], v[8], v[13]], m[12], m[13]);
        [v[3], v[4], v[9], v[14]] = mix([v[3], v[4], v[9], v[14]], m[14], m[15]);
        m = [m[2], m[6], m[3], m[10], m[7], m[0], m[4], m[13], m[1], m[11], m[12], m[5], m[9], m[14], m[15], m[8]];
    }
    v
}

/// The quarter-round G.
#[inline]
#[target_feature(enable = "avx2")]
fn mix([a, b, c, d]: [Words; 4], first: Words, second: Words) -> [Words; 4] {
    let a = add(add(a, first), b);
    let d = rotated::<16, 16>(xor(d, a));
    let c = add(c, d);
    let b = rotated::<12, 20>(xor(b, c));
    let a = add(add(a, second), b);
    let d = rotated::<8, 24>(xor(d, a));
    let c = add(c, d);
    [a, rotated::<7, 25>(xor(b, c)), c, d]
}

#[inline]
#[target_feature(enable = "avx2")]
fn rotated<const RIGHT: i32, const LEFT: i32>(words: Words) -> Words {
    xor(_mm256_srli_epi32::<RIGHT>(words), _mm256_slli_epi32::<LEFT>(words))
}

#[inline]
#[target_feature(enable = "avx2")]
fn vector(of: &impl Fn(usize) -> i32) -> Words {
    _mm256_setr_epi32(of(0), of(1), of(2), of(3), of(4), of(5), of(6), of(7))
}

#[inline]
#[target_feature(enable = "avx2")]
fn lanes(w: Words) -> [i32; LANES] {
    [lane::<0>(w), lane::<1>(w), lane::<2>(w), lane::<3>(w), lane::<4>(w), lane::<5>(w), lane::<6>(w), lane::<7>(w)]
}
