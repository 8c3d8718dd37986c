//! A mutator for protobuf that needs no schema. Inserting a byte into a nested message invalidates every enclosing
//! length, so libFuzzer's own mutations rarely get past the decoder. Other inputs are left to libFuzzer.

use prost::encoding::{decode_varint, encode_varint};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

/// How many bytes one mutation may add to a string of bytes.
const GROWTH_MAX: usize = 64;
/// New fields get a number up to this. It covers nearly all fields of Quorate's messages.
const FIELD_NUMBER_MAX: u64 = 32;
const BOUNDARIES: [u64; 8] = [0, 1, 1 << 16, u32::MAX as u64, 1 << 32, i64::MAX as u64, 1 << 63, u64::MAX];

#[derive(Clone)]
enum Value {
    Varint(u64),
    Fixed(Vec<u8>),
    Delimited(Vec<u8>),
}

/// A key, which holds the field number and the wire type, and its value.
type Field = (u64, Value);

/// Mutates the first `size` bytes of `buffer`, and returns their new number, which is at most `max_size`.
pub fn mutate(buffer: &mut [u8], size: usize, max_size: usize, seed: u32) -> usize {
    let random = &mut SmallRng::seed_from_u64(seed.into());
    match mutate_message(&buffer[..size], random).filter(|mutated| mutated.len() <= max_size) {
        Some(mutated) => {
            buffer[..mutated.len()].copy_from_slice(&mutated);
            mutated.len()
        }
        None => libfuzzer_sys::fuzzer_mutate(buffer, size, max_size),
    }
}

/// `None` if the caller should mutate the bytes instead: they are not a message, or it is time for a malformed one.
fn mutate_message(bytes: &[u8], random: &mut SmallRng) -> Option<Vec<u8>> {
    let mut fields = random.random_ratio(19, 20).then(|| decode(bytes))?.filter(|fields| !fields.is_empty())?;
    let (at, other) = (random.random_range(0..fields.len()), random.random_range(0..fields.len()));
    let new_key = random.random_range(1..=FIELD_NUMBER_MAX) << 3;
    match random.random_range(0..25) {
        0 => drop(fields.remove(at)),
        1 => fields.insert(other, fields[at].clone()),
        2 => fields.swap(at, other),
        3 => fields.push((new_key, Value::Varint(mutate_number(0, random)))),
        4 => fields.push((new_key | (fields[at].0 & 7), fields[at].1.clone())),
        _ => match &mut fields[at].1 {
            Value::Varint(number) => *number = mutate_number(*number, random),
            Value::Fixed(bytes) => random.fill(&mut bytes[..]),
            Value::Delimited(bytes) => *bytes = mutate_message(bytes, random).unwrap_or_else(|| mutate_bytes(bytes)),
        },
    }
    Some(encode(&fields))
}

fn mutate_number(number: u64, random: &mut SmallRng) -> u64 {
    let near = match random.random_range(0..4) {
        0 => *BOUNDARIES.choose(random).expect("the list is not empty"),
        1 => random.random::<u64>() >> random.random_range(0..64),
        _ => number,
    };
    near.wrapping_add_signed(random.random_range(-2..=2))
}

fn mutate_bytes(bytes: &[u8]) -> Vec<u8> {
    let (mut buffer, max_size) = (bytes.to_vec(), bytes.len() + GROWTH_MAX);
    buffer.resize(max_size, 0);
    let size = libfuzzer_sys::fuzzer_mutate(&mut buffer, bytes.len(), max_size);
    buffer.truncate(size);
    buffer
}

fn decode(mut bytes: &[u8]) -> Option<Vec<Field>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let key = decode_varint(&mut bytes).ok().filter(|key| key >> 3 != 0)?;
        let value = match key & 7 {
            0 => Value::Varint(decode_varint(&mut bytes).ok()?),
            1 => Value::Fixed(bytes.split_off(..8)?.to_vec()),
            5 => Value::Fixed(bytes.split_off(..4)?.to_vec()),
            2 => {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                Value::Delimited(bytes.split_off(..length)?.to_vec())
            }
            _ => return None,
        };
        fields.push((key, value));
    }
    Some(fields)
}

fn encode(fields: &[Field]) -> Vec<u8> {
    let mut out = Vec::new();
    for (key, value) in fields {
        encode_varint(*key, &mut out);
        match value {
            Value::Varint(number) => encode_varint(*number, &mut out),
            Value::Fixed(bytes) => out.extend_from_slice(bytes),
            Value::Delimited(bytes) => {
                encode_varint(bytes.len() as u64, &mut out);
                out.extend_from_slice(bytes);
            }
        }
    }
    out
}
