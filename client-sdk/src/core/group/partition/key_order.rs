//! The order in which the records of one key may be handed out.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::ids::Offset;

use crate::core::consumer_record::ConsumerRecord;

#[derive(Debug, Default)]
struct Queue {
    offsets: BTreeSet<Offset>,
    /// The queued record that the application has. It need not be the first, because an earlier one can fail later.
    outstanding: Option<Offset>,
}

/// For each key, the records that hold back later ones. A record without a key is never queued.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    queues: BTreeMap<Bytes, Queue>,
}

impl KeyOrder {
    /// Whether no other record holds this one back.
    pub fn permits(&self, record: &ConsumerRecord) -> bool {
        record.key.as_ref().and_then(|key| self.queues.get(key)).is_none_or(|queue| {
            queue.outstanding.is_none() && queue.offsets.first().is_none_or(|first| *first >= record.offset)
        })
    }

    /// Makes the record hold back its key. Returns the key's first record, which may now be permitted.
    pub fn insert(&mut self, record: &ConsumerRecord, is_outstanding: bool) -> Option<Offset> {
        let key = record.key.as_ref()?;
        let queue = match self.queues.get_mut(key) {
            Some(queue) => queue,
            // Copy the key, so that it does not keep a fetch response in memory.
            None => self.queues.entry(Bytes::copy_from_slice(key)).or_default(),
        };
        queue.offsets.insert(record.offset);
        if is_outstanding {
            queue.outstanding = Some(record.offset);
        } else {
            queue.outstanding.take_if(|offset| *offset == record.offset);
        }
        queue.offsets.first().copied()
    }

    /// Reverses [`Self::insert`]. Returns the key's first record, which may now be permitted.
    pub fn remove(&mut self, record: &ConsumerRecord) -> Option<Offset> {
        let key = record.key.as_ref()?;
        let queue = self.queues.get_mut(key)?;
        queue.offsets.remove(&record.offset);
        queue.outstanding.take_if(|offset| *offset == record.offset);
        let first = queue.offsets.first().copied();
        if first.is_none() {
            self.queues.remove(key);
        }
        first
    }
}
