//! Truncated BLAKE3 hashes that stand in a batch's table, outside the compressed part.

use std::fmt;

use crate::ids::{ProducerId, TopicId};

macro_rules! hash {
    ($(#[$doc:meta])* $name:ident($inner:ty), $width:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl $name {
            /// "None".
            pub const NONE: Self = Self(0);

            /// The first of a hash's first 16 bytes.
            fn cut(hash: u128) -> Self {
                Self((hash as $inner).max(1))
            }

            /// True for [`Self::NONE`].
            #[must_use]
            pub const fn is_none(self) -> bool {
                self.0 == 0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!("{:0", $width, "x}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:0", $width, "x})"), self.0)
            }
        }
    };
}

hash! {
    /// Idempotency key: the first 16 bytes of its BLAKE3 hash, little-endian. Identity in the key window (I7).
    KeyHash(u128), "32"
}
hash! {
    /// Record key: the first 8 bytes of its BLAKE3 hash, little-endian.
    RecordKeyHash(u64), "16"
}
hash! {
    /// Record key and payload: tells a repetition from a conflict (I7).
    PayloadHash(u64), "16"
}

/// Hash of an idempotency key. Never [`KeyHash::NONE`].
#[must_use]
pub fn key_hash(idempotency_key: &[u8]) -> KeyHash {
    KeyHash::cut(blake3_128(&[idempotency_key]))
}

/// Hash of a record key. Never [`RecordKeyHash::NONE`].
#[must_use]
pub fn record_key_hash(record_key: &[u8]) -> RecordKeyHash {
    RecordKeyHash::cut(blake3_128(&[record_key]))
}

/// Hash over record key and payload, never headers, times or codec (I7). Never [`PayloadHash::NONE`].
/// Input: the key's length as u64 little-endian (all ones = no key), the key, the payload.
#[must_use]
pub fn payload_hash(record_key: Option<&[u8]>, payload: &[u8]) -> PayloadHash {
    let length = record_key.map_or(u64::MAX, |key| key.len() as u64);
    PayloadHash::cut(blake3_128(&[&length.to_le_bytes(), record_key.unwrap_or_default(), payload]))
}

/// The first 16 bytes of the BLAKE3 hash of the concatenated `parts`, as a little-endian number.
fn blake3_128(parts: &[&[u8]]) -> u128 {
    let hash = match parts {
        // The one-shot function is faster than a `Hasher` for short keys.
        [part] => blake3::hash(part),
        _ => parts.iter().fold(&mut blake3::Hasher::new(), |hasher, part| hasher.update(part)).finalize(),
    };
    crate::le::u128_at(hash.as_bytes(), 0)
}

/// Id of a topic's producer with this name, in no run yet. Input: `quorate.producer`, the topic's id, the name.
/// The last 12 of the hash's first 16 bytes, big-endian. Never [`ProducerId::NONE`].
#[must_use]
pub fn named_producer(topic: TopicId, name: &str) -> ProducerId {
    let mut hasher = blake3::Hasher::new();
    hasher.update(b"quorate.producer").update(&topic.to_bytes()).update(name.as_bytes());
    let id = ProducerId(u128::from_be_bytes(crate::le::array(hasher.finalize().as_bytes(), 0))).any_run();
    ProducerId(id.0.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_the_key_ends_is_part_of_the_payload_hash() {
        assert_ne!(payload_hash(Some(b"ab"), b"c"), payload_hash(Some(b"a"), b"bc"));
        assert_ne!(payload_hash(None, b"x"), payload_hash(Some(b""), b"x"));
    }

    #[test]
    fn a_name_stands_for_one_producer_of_one_topic() {
        let id = named_producer(TopicId(9), "gw-3");
        assert_eq!(id, named_producer(TopicId(9), "gw-3"));
        assert_eq!(id, id.any_run());
        assert!(id != named_producer(TopicId(9), "gw-4") && id != named_producer(TopicId(8), "gw-3"));
    }

    #[test]
    fn hashes_are_what_the_documentation_says() {
        // BLAKE3 of the empty input begins af1349b9f5f9a1a6a0404dea36dcc949.
        assert_eq!(
            key_hash(b"").0,
            u128::from_le_bytes(*b"\xaf\x13\x49\xb9\xf5\xf9\xa1\xa6\xa0\x40\x4d\xea\x36\xdc\xc9\x49")
        );
        assert_eq!(record_key_hash(b"").0, u64::from_le_bytes(*b"\xaf\x13\x49\xb9\xf5\xf9\xa1\xa6"));
    }
}
