//! [`Record`]: the unit that an application publishes.

use bytes::Bytes;
use quorate_proto::batch;
use quorate_proto::time::LogTime;

pub use quorate_proto::batch::Priority;

/// Name of the header that carries a record's source position.
pub const POSITION_HEADER: &str = "quorate-position";

/// A record to publish, like Kafka's `ProducerRecord`. Cloning is cheap: the keys and the value are shared [`Bytes`].
///
/// ```
/// # use quorate_client::Record;
/// let record = Record::new("10 pieces at 42.00").key("order-7").idempotency_key("order-7:1").header("source", "gw-3");
/// assert_eq!(record.value(), "10 pieces at 42.00".as_bytes());
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record {
    pub(crate) content: batch::Record,
    pub(crate) priority: Priority,
}

impl Record {
    /// Creates a record with this value and no keys.
    #[must_use]
    pub fn new(value: impl Into<Bytes>) -> Self {
        let content = batch::Record { value: value.into(), ..batch::Record::default() };
        Self { content, priority: Priority::Normal }
    }

    /// Creates a record whose value is null, which Kafka clients distinguish from empty.
    #[must_use]
    pub fn null() -> Self {
        Self { content: batch::Record { value_is_null: true, ..batch::Record::default() }, priority: Priority::Normal }
    }

    /// Sets the record key (at most 64 KiB). Records with the same key go to the same partition and stay in order.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.content.key = Some(key.into());
        self
    }

    /// Sets the idempotency key (1 byte to 64 KiB). A second record with this key in the same partition, within the key
    /// window of 24 h, is dropped and gets the result of the first (protocol I7). `send` refuses an empty key with
    /// `INVALID_ARGUMENT`.
    #[must_use]
    pub fn idempotency_key(mut self, key: impl Into<Bytes>) -> Self {
        self.content.idempotency_key = Some(key.into());
        self
    }

    /// Sets when the idempotency key was created. A key older than the key window is refused with `KEY_TOO_OLD`, so a
    /// very late retry cannot create a duplicate.
    ///
    /// The time must not be later than the first `send`. If it is eight hours ahead, a retry is accepted as new for
    /// eight hours after the key leaves the window. The producer logs a warning for a time in the future.
    #[must_use]
    pub fn key_created_at(mut self, at: LogTime) -> Self {
        self.content.key_created_at = at;
        self
    }

    /// Sets an expiry time. The record is refused with `EXPIRED` if it would be appended at a later log time.
    #[must_use]
    pub fn not_after(mut self, at: LogTime) -> Self {
        self.content.not_after = at;
        self
    }

    /// Adds a header. Headers are not part of the payload hash that distinguishes a duplicate from a key conflict.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        let header = quorate_proto::v1::Header { name: name.into(), value: value.into(), is_null: false };
        self.content.headers.push(header);
        self
    }

    /// Adds a header whose value is null.
    #[must_use]
    pub fn null_header(mut self, name: impl Into<String>) -> Self {
        self.content.headers.push(quorate_proto::v1::Header { name: name.into(), value: Bytes::new(), is_null: true });
        self
    }

    /// Sets the record's position in the application's source, such as a line or row number. Positions must increase in
    /// send order. A restarted named producer uses them to skip committed records
    /// ([`super::SourceProgress::contains`]). Consumers see the position in the `quorate-position` header.
    #[must_use]
    pub fn position(mut self, position: u64) -> Self {
        self.content.headers.retain(|header| header.name != POSITION_HEADER);
        self.header(POSITION_HEADER, position.to_string())
    }

    /// Returns true if the partition can refuse this record alone, for its idempotency key or its expiry time.
    pub(crate) fn may_be_refused(&self) -> bool {
        self.content.idempotency_key.is_some() || self.content.not_after != LogTime::ZERO
    }

    /// Returns the position set by [`Self::position`].
    pub(crate) fn source_position(&self) -> Option<u64> {
        let found = self.content.headers.iter().find(|header| header.name == POSITION_HEADER)?;
        parse_position(&found.value)
    }

    /// Sets the admission priority on an overloaded node. Priority never reorders records: a core record waits behind
    /// an earlier low-priority record for the same partition. Use a separate producer for records that must not wait.
    #[must_use]
    pub fn priority(mut self, priority: Priority) -> Self {
        self.priority = priority;
        self
    }

    /// Sets the application's timestamp, in microseconds since the Unix epoch. Defaults to the client's wall clock.
    #[must_use]
    pub fn timestamp(mut self, at: LogTime) -> Self {
        self.content.timestamp = batch::ClientTime(at.0);
        self
    }

    /// Returns the value.
    #[must_use]
    pub fn value(&self) -> &Bytes {
        &self.content.value
    }

    /// Returns the record key.
    #[must_use]
    pub fn record_key(&self) -> Option<&Bytes> {
        self.content.key.as_ref()
    }

    /// Returns the record's size in a batch and in the producer's buffer, in bytes. May overestimate by a few bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.content.size_bound()
    }
}

/// Parses the value of a position header.
pub(crate) fn parse_position(header: &[u8]) -> Option<u64> {
    std::str::from_utf8(header).ok()?.parse().ok()
}
