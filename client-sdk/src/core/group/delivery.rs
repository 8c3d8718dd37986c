//! A record on its way from the log to its acknowledgement.

use quorate_proto::ids::GroupEpoch;
use quorate_proto::v1;

use crate::core::consumer_record::ConsumerRecord;

/// A record that has been read and is not yet acknowledged.
#[derive(Debug)]
pub(super) struct Unacked {
    pub record: ConsumerRecord,
    /// The number of deliveries so far, by all owners.
    pub attempts: u32,
    /// `attempts` already includes the next delivery.
    pub is_counted: bool,
    /// The latest failures, oldest first.
    pub failures: Vec<v1::Failure>,
    /// A delivery has failed, so the record holds back its key until it is acknowledged.
    pub has_failed: bool,
    /// The record occupies one of the partition's `Progress.retries`.
    pub has_retry: bool,
    /// The record is in `Progress.requeued`.
    pub is_requeued: bool,
}

impl Unacked {
    pub fn new(record: ConsumerRecord, attempts: u32, is_requeued: bool) -> Self {
        let failures = Vec::new();
        Self { record, attempts, is_counted: false, failures, has_failed: false, has_retry: false, is_requeued }
    }
}

/// A record that the application has. Return it to the core with `ack`, `nack`, `dead_letter` or `abandon`.
#[derive(Debug)]
pub struct Delivery {
    pub(super) unacked: Unacked,
    pub(super) epoch: GroupEpoch,
    /// The number of seeks in this claim before the delivery.
    pub(super) seeks: u64,
}

impl Delivery {
    /// The record.
    #[must_use]
    pub fn record(&self) -> &ConsumerRecord {
        &self.unacked.record
    }

    /// The number of this delivery, from 1.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.unacked.attempts
    }

    /// The epoch of the grant under which the record was delivered (protocol G1).
    #[must_use]
    pub fn epoch(&self) -> GroupEpoch {
        self.epoch
    }
}
