//! The hashes in a batch's descriptor table, the checksums in a partition's digest, and the IDs of named producers.
//!
//! A hash that identifies something is truncated BLAKE3, because a client may search for collisions. A hash that only
//! detects accidents is XXH3, which is ten times as fast for a kilobyte.

use std::fmt;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, Xxh3Default};

use crate::ids::{ProducerId, TopicId};

macro_rules! hash {
    ($(#[$doc:meta])* $name:ident($inner:ty), $width:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl $name {
            /// The value for an absent key. No input hashes to it.
            pub const NONE: Self = Self(0);

            /// Truncates a hash, mapping 0 to 1.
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
    /// The first 16 bytes of an idempotency key's BLAKE3 hash, little-endian. It identifies the key in the key window
    /// (protocol I7).
    KeyHash(u128), "32"
}
hash! {
    /// The first 8 bytes of a record key's BLAKE3 hash, little-endian.
    RecordKeyHash(u64), "16"
}
hash! {
    /// Hash of a record's key and payload. It distinguishes a duplicate from a conflict (I7).
    PayloadHash(u64), "16"
}

/// Hash of an idempotency key. Never [`KeyHash::NONE`].
#[must_use]
pub fn key_hash(idempotency_key: &[u8]) -> KeyHash {
    KeyHash::cut(blake3_128(idempotency_key))
}

/// Hash of a record key. Never [`RecordKeyHash::NONE`].
#[must_use]
pub fn record_key_hash(record_key: &[u8]) -> RecordKeyHash {
    RecordKeyHash::cut(blake3_128(record_key))
}

/// Hash of the record key and payload, excluding headers and timestamps (I7). Never [`PayloadHash::NONE`].
///
/// It is XXH3-64 of the payload. The seed is XXH3-64 of the key, or 0 if there is no key.
#[must_use]
pub fn payload_hash(record_key: Option<&[u8]>, payload: &[u8]) -> PayloadHash {
    PayloadHash::cut(xxh3_64_with_seed(payload, record_key.map_or(0, xxh3_64)).into())
}

/// XXH3-128 of the concatenated `parts`, little-endian.
#[must_use]
pub fn checksum_128(parts: &[&[u8]]) -> [u8; 16] {
    let mut hasher = Xxh3Default::new();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.digest128().to_le_bytes()
}

/// The first 16 bytes of the BLAKE3 hash, as a little-endian number.
fn blake3_128(bytes: &[u8]) -> u128 {
    crate::le::u128_at(blake3::hash(bytes).as_bytes(), 0)
}

/// The ID of the producer with this name in a topic, with session number 0. Never [`ProducerId::NONE`].
///
/// It consists of bytes 4..16, big-endian, of the BLAKE3 hash of `quorate.producer`, the topic ID and the name.
#[must_use]
pub fn named_producer(topic: TopicId, name: &str) -> ProducerId {
    let mut hasher = blake3::Hasher::new();
    hasher.update(b"quorate.producer").update(&topic.to_bytes()).update(name.as_bytes());
    let id = ProducerId(u128::from_be_bytes(crate::le::array(hasher.finalize().as_bytes(), 0))).without_session();
    ProducerId(id.0.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_payload_hash_covers_the_key_boundary() {
        assert_ne!(payload_hash(Some(b"ab"), b"c"), payload_hash(Some(b"a"), b"bc"));
        assert_ne!(payload_hash(None, b"x"), payload_hash(Some(b""), b"x"));
    }

    #[test]
    fn a_named_producer_id_depends_on_topic_and_name() {
        let id = named_producer(TopicId(9), "gw-3");
        assert_eq!(id, named_producer(TopicId(9), "gw-3"));
        assert_eq!(id, id.without_session());
        assert!(id != named_producer(TopicId(9), "gw-4") && id != named_producer(TopicId(8), "gw-3"));
    }

    #[test]
    fn hashes_match_the_documented_format() {
        // BLAKE3 of the empty input begins af1349b9f5f9a1a6a0404dea36dcc949.
        assert_eq!(
            key_hash(b"").0,
            u128::from_le_bytes(*b"\xaf\x13\x49\xb9\xf5\xf9\xa1\xa6\xa0\x40\x4d\xea\x36\xdc\xc9\x49")
        );
        assert_eq!(record_key_hash(b"").0, u64::from_le_bytes(*b"\xaf\x13\x49\xb9\xf5\xf9\xa1\xa6"));
        assert_eq!(payload_hash(None, b"").0, 0x2d06_8005_38d3_94c2, "XXH3-64 of the empty input");
    }
}
