//! Truncated BLAKE3 hashes that stand in a batch's table, outside the compressed part.

mod many;

use std::fmt;

use crate::ids::{ProducerId, TopicId};
use many::{one, Many};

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
    KeyHash::cut(one(&[idempotency_key]))
}

/// Hash of a record key. Never [`RecordKeyHash::NONE`].
#[must_use]
pub fn record_key_hash(record_key: &[u8]) -> RecordKeyHash {
    RecordKeyHash::cut(one(&[record_key]))
}

/// Hash over record key and payload, never headers, times or codec (I7). Never [`PayloadHash::NONE`].
/// Input: the key's length as u64 little-endian (all ones = no key), the key, the payload.
#[must_use]
pub fn payload_hash(record_key: Option<&[u8]>, payload: &[u8]) -> PayloadHash {
    PayloadHash::cut(of_payload(record_key, payload, one))
}

fn of_payload<T>(record_key: Option<&[u8]>, payload: &[u8], hash: impl FnOnce(&[&[u8]]) -> T) -> T {
    let length = record_key.map_or(u64::MAX, |key| key.len() as u64);
    hash(&[&length.to_le_bytes(), record_key.unwrap_or_default(), payload])
}

/// The three hashes of many records, in less time than one after the other.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordHashes {
    /// Whether each has an idempotency key, and a record key.
    has: Vec<(bool, bool)>,
    keys: Many,
    record_keys: Many,
    payloads: Many,
}

impl RecordHashes {
    /// One more record.
    pub(crate) fn push(&mut self, idempotency_key: Option<&[u8]>, record_key: Option<&[u8]>, payload: &[u8]) {
        self.has.push((idempotency_key.is_some(), record_key.is_some()));
        if let Some(key) = record_key {
            self.record_keys.push(&[key]);
        }
        if let Some(key) = idempotency_key {
            self.keys.push(&[key]);
            // Only needed to tell a repeated key from a conflict.
            of_payload(record_key, payload, |parts| self.payloads.push(parts));
        }
    }

    /// In the order given; "none" for what a record does not have.
    pub(crate) fn finish(self) -> impl Iterator<Item = (KeyHash, RecordKeyHash, PayloadHash)> {
        let mut keyed = self.keys.finish().map(KeyHash::cut).zip(self.payloads.finish().map(PayloadHash::cut));
        let mut record_keys = self.record_keys.finish().map(RecordKeyHash::cut);
        self.has.into_iter().map(move |(has_key, has_record_key)| {
            let (key, payload) = if has_key { keyed.next() } else { None }.unwrap_or_default();
            (key, if has_record_key { record_keys.next() } else { None }.unwrap_or_default(), payload)
        })
    }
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
