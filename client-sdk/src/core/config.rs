//! Producer settings, with their defaults and allowed ranges.

use std::time::Duration;

use quorate_proto::refusal::{Reason, Refusal};

/// What the producer does with later records after it abandons one. A record is abandoned when its delivery timeout
/// expires, its retries are exhausted, or its whole batch is refused.
///
/// An error from `send` itself halts nothing, because it reaches the caller before the next record is sent. For the
/// refusal of a single record, see [`OnRefusal`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnGap {
    /// Fail later records with the same record key, without sending them, until `release_key` is called. Records
    /// without a key are not affected. Above 2²² halted keys, the whole producer halts until `release_all`.
    #[default]
    HaltKey,
    /// Fail all later records, without sending them, until `release_all` is called.
    HaltProducer,
    /// Keep sending later records. The log may then lack the abandoned record.
    Continue,
}

/// What happens to later records after the partition refuses a single one, with `KEY_CONFLICT`, `KEY_VOID`,
/// `KEY_TOO_OLD` or `EXPIRED`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnRefusal {
    /// They are published.
    #[default]
    Continue,
    /// Those with the same record key fail with `REFUSED_UNSAFE`, even in the same batch, until `release_key` is
    /// called. A batch with an idempotency key or an expiry time is answered before the partition gets the next one.
    HaltKey,
}

/// Producer settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerConfig {
    /// Maximum time from `send` to the record's outcome, like Kafka's `delivery.timeout.ms`. Default 15 s; range 10 ms
    /// to 5 min. The maximum is below the 10 min for which a partition always keeps producer state (protocol I5).
    pub delivery_timeout: Duration,
    /// Maximum number of records that are queued or in flight. Default 65 536; at least 1.
    pub max_buffered_records: u32,
    /// Maximum total size of those records, like Kafka's `buffer.memory`. Default 32 MiB; range 1.25 MiB to 1 GiB, so
    /// that any single record fits.
    pub max_buffered_bytes: u32,
    /// A partition is stuck once it has left records unacknowledged for this long. If its share of the buffer is full
    /// too, `send` refuses its records instead of waiting. Default 3 s, which is longer than a failover.
    pub stuck_after: Duration,
    /// Maximum batch size, like Kafka's `batch.size`. Default 256 KiB; range 1 KiB to 1 MiB. A larger record is sent in
    /// a batch of its own.
    pub batch_bytes: u32,
    /// Maximum number of batches in flight per partition. Default 4; range 1 to 32. A partition keeps the results of a
    /// producer's last 64 batches (protocol I2).
    pub max_in_flight_batches: u8,
    /// What happens to later records after one is abandoned. Default [`OnGap::HaltKey`].
    pub on_gap: OnGap,
    /// What happens to later records after a single one is refused. Default [`OnRefusal::Continue`].
    pub on_refusal: OnRefusal,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        Self {
            delivery_timeout: Duration::from_secs(15),
            max_buffered_records: 65_536,
            max_buffered_bytes: 32 << 20,
            stuck_after: Duration::from_secs(3),
            batch_bytes: 256 << 10,
            max_in_flight_batches: 4,
            on_gap: OnGap::HaltKey,
            on_refusal: OnRefusal::Continue,
        }
    }
}

impl ProducerConfig {
    /// Checks that every setting is in its documented range.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, with the setting, its value and the allowed range.
    pub fn validate(&self) -> Result<(), Refusal> {
        let check_range = |name: &str, value: u128, min: u128, max: u128, unit: &str| {
            if (min..=max).contains(&value) {
                return Ok(());
            }
            Err(Refusal::new(
                Reason::InvalidArgument,
                format!("producer setting {name} is out of range"),
                format!("{name} = {value}{unit}, allowed {min} to {max}{unit}"),
                "choose a value in the allowed range",
            ))
        };
        check_range("delivery_timeout", self.delivery_timeout.as_millis(), 10, 300_000, " ms")?;
        check_range("max_buffered_records", self.max_buffered_records.into(), 1, u32::MAX.into(), "")?;
        check_range("max_buffered_bytes", self.max_buffered_bytes.into(), 5 << 18, 1 << 30, " bytes")?;
        check_range("batch_bytes", self.batch_bytes.into(), 1 << 10, 1 << 20, " bytes")?;
        check_range("max_in_flight_batches", self.max_in_flight_batches.into(), 1, 32, "")
    }
}
