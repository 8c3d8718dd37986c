//! The batches that a leader has proposed but not applied yet, per producer (protocol I6).

use std::collections::BTreeMap;

use quorate_proto::batch::BatchHeader;
use quorate_proto::ids::{ProducerEpoch, ProducerId, Sequence};
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Receipt;

use super::Owner;

/// What to do with a batch that arrived at the leader.
#[derive(Clone, Debug, PartialEq)]
pub enum Admission {
    /// Propose it, and track it with [`InFlight::add`].
    Append,
    /// It is a duplicate, and this is the first result. Only the serving leader may send it (W3).
    Duplicate(Receipt),
    /// Do not propose it.
    Refuse(Refusal),
}

/// Producers with batches that are admitted but not applied. The owner adds each admitted batch, removes it once it is
/// applied, and clears everything when its leadership ends.
#[derive(Clone, Debug, Default)]
pub struct InFlight {
    producers: BTreeMap<ProducerId, InFlightProducer>,
}

#[derive(Clone, Debug)]
pub(in crate::partition) struct InFlightProducer {
    pub(in crate::partition) epoch: ProducerEpoch,
    pub(in crate::partition) next: Sequence,
    /// The principal that sent these batches.
    pub(in crate::partition) sender: Owner,
    batches: u32,
}

impl InFlight {
    /// An empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A batch of `principal` was admitted.
    pub fn add(&mut self, header: &BatchHeader, principal: &[u8]) {
        let id = &header.identity;
        if id.producer == ProducerId::NONE {
            return;
        }
        let end = header.end_sequence();
        let first = || InFlightProducer { epoch: id.epoch, next: end, sender: Owner::of(principal), batches: 0 };
        let entry = self.producers.entry(id.producer).or_insert_with(first);
        if id.epoch > entry.epoch {
            (entry.epoch, entry.next) = (id.epoch, end);
        } else if id.epoch == entry.epoch {
            entry.next = entry.next.max(end);
        }
        entry.batches += 1;
    }

    /// An added batch was applied, or was abandoned before it was proposed.
    pub fn remove(&mut self, header: &BatchHeader) {
        if let Some(entry) = self.producers.get_mut(&header.identity.producer) {
            entry.batches -= 1;
            if entry.batches == 0 {
                self.producers.remove(&header.identity.producer);
            }
        }
    }

    /// Removes everything, because the leadership has ended.
    pub fn clear(&mut self) {
        self.producers.clear();
    }

    /// True if no batch is in flight.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    pub(in crate::partition) fn get(&self, producer: ProducerId) -> Option<&InFlightProducer> {
        self.producers.get(&producer)
    }
}
