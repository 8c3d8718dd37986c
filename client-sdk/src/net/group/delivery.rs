//! [`Delivery`].

use std::fmt;

use std::ops::Deref;

use std::sync::Arc;

use std::time::Duration;

use quorate_proto::ids::{GroupEpoch, TopicId};

use quorate_proto::time::BootTime;

use super::commit::CommitFuture;
use super::shared::Shared;
use crate::core::consumer_record::ConsumerRecord;
use crate::core::group::{self, Commit, GroupCore};

/// A record that the application has to process. It dereferences to its [`ConsumerRecord`], and may be moved to another
/// task or thread.
///
/// End it with [`ack`](Self::ack), [`nack`](Self::nack) or [`dead_letter`](Self::dead_letter), in any order relative to
/// other deliveries. If it is dropped instead, the record is delivered again after the retry backoff, and holds back
/// its key as after a nack.
pub struct Delivery {
    /// `None` once it has been returned to the core.
    inner: Option<group::Delivery>,
    shared: Arc<Shared>,
}

impl Delivery {
    pub(super) fn new(inner: group::Delivery, shared: Arc<Shared>) -> Self {
        Self { inner: Some(inner), shared }
    }

    fn inner(&self) -> &group::Delivery {
        self.inner.as_ref().expect("only methods that consume the delivery take it")
    }

    fn finish(mut self, finish: impl FnOnce(&mut GroupCore, BootTime, group::Delivery) -> Commit) -> CommitFuture {
        let inner = self.inner.take().expect("only methods that consume the delivery take it");
        self.shared.commit(|core, now| finish(core, now, inner))
    }

    /// The record.
    #[must_use]
    pub fn record(&self) -> &ConsumerRecord {
        self.inner().record()
    }

    /// The number of this delivery of the record to the group, from 1. Deliveries in the last 100 ms before a crash may
    /// be missing from the count, so 1 does not prove that the record is new.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.inner().attempt()
    }

    /// A fencing token (protocol G1). Every later owner of this partition in this group has a higher one, so a database
    /// can refuse the writes of a member that has been replaced.
    #[must_use]
    pub fn epoch(&self) -> GroupEpoch {
        self.inner().epoch()
    }

    /// The topic's origin ID. Together with the partition and the offset, it identifies the record. A re-created topic
    /// has another one, and a recovered topic has that of its source.
    #[must_use]
    pub fn origin_id(&self) -> TopicId {
        self.shared.origin_id
    }

    /// Restarts the `max_processing` timer, for a delivery that is expected to take long.
    pub fn extend(&self) {
        self.shared.update(|core, now| core.extend(now, self.inner()));
    }

    /// Acknowledges the record. Once that is committed, the group does not receive it again (protocol G2).
    pub fn ack(self) -> CommitFuture {
        self.finish(GroupCore::ack)
    }

    /// Reports a failure. The record is delivered again after `delay` (at most 30 days), or after the retry backoff if
    /// it is `None`. If this was delivery number `max_deliveries`, the record is dead-lettered instead.
    ///
    /// Later records with the same key that have not been handed out are held back until this one is acknowledged or
    /// dead-lettered. `reason` is truncated to 256 bytes, and appears in traces and dead letters.
    ///
    /// A partition stores the failures of at most 255 records. Beyond that, the future fails with `LIMIT_EXCEEDED`, and
    /// this member still retries the record in the order of its key.
    pub fn nack(self, delay: impl Into<Option<Duration>>, reason: impl fmt::Display) -> CommitFuture {
        let (delay, reason) = (delay.into(), reason.to_string());
        self.finish(|core, now, inner| core.nack(now, inner, delay, &reason))
    }

    /// Sends the record to the dead-letter topic `dlq/<group>`, exactly once and without further attempts (protocol
    /// G4). The future completes when that decision is durable. The dead letter is published afterwards, by this member
    /// or by the partition's next owner. After `LIMIT_EXCEEDED`, the record is delivered again as for [`Self::nack`].
    pub fn dead_letter(self, reason: impl fmt::Display) -> CommitFuture {
        let reason = reason.to_string();
        self.finish(|core, now, inner| core.dead_letter(now, inner, &reason))
    }
}

impl Deref for Delivery {
    type Target = ConsumerRecord;

    fn deref(&self) -> &ConsumerRecord {
        self.record()
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Delivery");
        fields.field("record", self.record()).field("attempt", &self.attempt()).field("epoch", &self.epoch()).finish()
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if let Some(inner) = self.inner.take() {
            self.shared.update(|core, now| core.abandon(now, inner));
        }
    }
}
