//! The settings of a group consumer.

use std::time::Duration;

use quorate_proto::groups::{check_member_name, ACKED_RANGES_MAX, REVOKE_TIMEOUT, REVOKE_TIMEOUT_MAX};
use quorate_proto::refusal::{Reason, Refusal};

use crate::core::start_at::StartAt;

/// The lowest `buffer_bytes`.
const BUFFER_BYTES_MIN: usize = 64 << 10;
/// The lowest `revoke_timeout`.
const REVOKE_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// The longest delay before a redelivery. It fits into `Nack.delay_ms`.
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The settings of a group consumer. The methods of `GroupConsumerBuilder` describe them in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// Identifies the member to operators.
    pub member_name: String,
    /// Where to start in a partition in which the group has no offset; `None` = report `NO_OFFSET`.
    pub start_at: Option<StartAt>,
    /// Where to continue if retention has deleted the next record; `None` = report `OFFSET_OUT_OF_RANGE`.
    pub on_out_of_range: Option<StartAt>,
    /// A record is dead-lettered after this many deliveries.
    pub max_deliveries: u32,
    /// A delivery is reported as slow after this time.
    pub max_processing: Duration,
    /// The most deliveries per partition that the application may have at once.
    pub max_unacked: usize,
    /// How long the member may take to release a revoked partition.
    pub revoke_timeout: Duration,
    /// The default delay before the second delivery. It doubles with each further one.
    pub retry_initial: Duration,
    /// The longest default delay before a redelivery.
    pub retry_max: Duration,
    /// Memory for all partitions, in bytes: one half for prefetched records, the other for held-back ones.
    pub buffer_bytes: usize,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            member_name: "consumer".to_owned(),
            start_at: None,
            on_out_of_range: None,
            max_deliveries: 8,
            max_processing: Duration::from_secs(60),
            max_unacked: 1_024,
            revoke_timeout: REVOKE_TIMEOUT,
            retry_initial: Duration::from_secs(1),
            retry_max: Duration::from_secs(300),
            buffer_bytes: 64 << 20,
        }
    }
}

impl GroupConfig {
    /// Checks the ranges of the settings.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, naming the setting.
    pub fn validate(&self) -> Result<(), Refusal> {
        check_member_name(&self.member_name)?;
        let revoke_timeouts = REVOKE_TIMEOUT_MIN..=REVOKE_TIMEOUT_MAX;
        let rules = [
            ("max_deliveries", self.max_deliveries >= 1, "at least 1"),
            ("max_processing", !self.max_processing.is_zero(), "more than zero"),
            ("max_unacked", (1..=ACKED_RANGES_MAX).contains(&self.max_unacked), "1 to 10 000"),
            ("revoke_timeout", revoke_timeouts.contains(&self.revoke_timeout), "100 ms to 5 min"),
            ("retry_backoff", self.retry_initial <= self.retry_max, "a maximum that is not below the initial delay"),
            ("retry_backoff", self.retry_max <= RETRY_DELAY_MAX, "at most 30 days"),
            ("buffer_bytes", self.buffer_bytes >= BUFFER_BYTES_MIN, "at least 64 KiB"),
        ];
        match rules.into_iter().find(|(_, is_valid, _)| !is_valid) {
            Some((name, _, range)) => {
                Err(Refusal::new(Reason::InvalidArgument, "the setting is out of range", name, format!("use {range}")))
            }
            None => Ok(()),
        }
    }

    /// The default delay after delivery number `attempt`, counted from 1, has failed.
    pub(super) fn retry_delay(&self, attempt: u32) -> Duration {
        self.retry_initial.saturating_mul(1 << attempt.saturating_sub(1).min(31)).min(self.retry_max)
    }
}
