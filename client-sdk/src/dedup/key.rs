//! The identity under which a record is marked.

use quorate_proto::ids::TopicId;

use crate::core::consumer_record::ConsumerRecord;
use crate::net::Delivery;

/// Identifies a message: a 256-bit hash that is the same in every process and version, so it can be stored.
///
/// It does not include the consumer group. Give each group its own store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DedupKey([u8; 32]);

impl DedupKey {
    /// The key of a record: its topic's origin ID, its partition, and its idempotency key or else its offset.
    ///
    /// The idempotency key also identifies a copy that was published after the key window. As in the log, equal
    /// idempotency keys in different topics or partitions belong to different messages.
    #[must_use]
    pub fn of(origin_id: TopicId, record: &ConsumerRecord) -> Self {
        let origin = origin_id.to_bytes();
        let partition = record.partition.get().to_be_bytes();
        match &record.idempotency_key {
            Some(key) => Self::hash(&[b"k", &origin, &partition, key]),
            None => Self::hash(&[b"o", &origin, &partition, &record.offset.get().to_be_bytes()]),
        }
    }

    /// A key from the application's own identifier, such as a payment ID that can arrive on several topics.
    #[must_use]
    pub fn custom(id: impl AsRef<[u8]>) -> Self {
        Self::hash(&[b"c", id.as_ref()])
    }

    /// The hash, for example as the primary key of an inbox table.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Only the last part may vary in length, which keeps the concatenation unambiguous.
    fn hash(parts: &[&[u8]]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for part in parts {
            hasher.update(part);
        }
        Self(hasher.finalize().into())
    }
}

impl From<&Delivery> for DedupKey {
    fn from(delivery: &Delivery) -> Self {
        Self::of(delivery.origin_id(), delivery)
    }
}
