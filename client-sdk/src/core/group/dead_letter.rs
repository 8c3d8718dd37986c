//! The format of dead letters (protocol G4).
//!
//! A dead letter has the key, value, timestamp and headers of the original record. These headers follow, in this order.
//! All but `dlq.idempotency_key` are UTF-8 text.
//!
//! | header | value |
//! |---|---|
//! | `dlq.group` | The group's name. |
//! | `dlq.topic`, `dlq.topic_id` | The topic as `namespace/name`, and its ID as 32 hexadecimal digits. |
//! | `dlq.partition`, `dlq.offset` | The original's position, in decimal. |
//! | `dlq.attempts` | The number of deliveries, in decimal. |
//! | `dlq.idempotency_key` | The original's idempotency key, if it had one. |
//! | `dlq.failure` | One per failure, oldest first: attempt, log time in µs, member and reason, separated by tabs. |
//! | `dlq.truncated` | `true`, if the original's value and headers were left out to stay within the record limits. |
//!
//! Its own idempotency key is `dlq/<topic ID>/<partition>/<offset>/<dead_letter_id as 16 hexadecimal digits>`.

use std::str::FromStr;

use bytes::Bytes;
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{Offset, PartitionNo, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

use crate::core::consumer_record::ConsumerRecord;
use crate::core::record::Record;

const GROUP: &str = "dlq.group";
const TOPIC: &str = "dlq.topic";
const TOPIC_ID: &str = "dlq.topic_id";
const PARTITION: &str = "dlq.partition";
const OFFSET: &str = "dlq.offset";
const ATTEMPTS: &str = "dlq.attempts";
const IDEMPOTENCY_KEY: &str = "dlq.idempotency_key";
const FAILURE: &str = "dlq.failure";
const TRUNCATED: &str = "dlq.truncated";

/// A failed delivery of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeliveryFailure {
    /// The number of the delivery, from 1.
    pub attempt: u32,
    /// The name of the member that had it.
    pub member: String,
    /// The reason that the member gave.
    pub reason: String,
    /// When it failed.
    pub at: LogTime,
}

impl DeliveryFailure {
    pub(crate) fn new(wire: v1::Failure) -> Self {
        Self { attempt: wire.attempt, member: wire.member, reason: wire.reason, at: LogTime(wire.at_us) }
    }
}

/// A record that a group could not process, with its origin and its failures.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The group.
    pub group: GroupName,
    /// The original's topic, as `namespace/name`.
    pub topic: String,
    /// The ID of that topic.
    pub topic_id: TopicId,
    /// The original's partition.
    pub partition: PartitionNo,
    /// The original's offset.
    pub offset: Offset,
    /// How often the record was delivered.
    pub attempts: u32,
    /// The latest 8 failures, oldest first.
    pub failures: Vec<DeliveryFailure>,
    /// The original's record key.
    pub key: Option<Bytes>,
    /// The original's value; empty if `truncated`.
    pub value: Bytes,
    /// The original's value was null.
    pub value_is_null: bool,
    /// The original's headers; empty if `truncated`.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// The original's idempotency key.
    pub idempotency_key: Option<Bytes>,
    /// The original's timestamp.
    pub timestamp: LogTime,
    /// The value and the headers did not fit into the dead letter.
    pub truncated: bool,
}

impl DeadLetter {
    /// Builds the dead letter of `record`, which was read from `topic` (`namespace/name`).
    #[must_use]
    #[doc(hidden)]
    pub fn new(
        group: GroupName,
        topic: &str,
        topic_id: TopicId,
        record: &ConsumerRecord,
        attempts: u32,
        failures: Vec<v1::Failure>,
    ) -> Self {
        Self {
            group,
            topic: topic.to_owned(),
            topic_id,
            partition: record.partition,
            offset: record.offset,
            attempts,
            failures: failures.into_iter().map(DeliveryFailure::new).collect(),
            key: record.key.clone(),
            value: record.value.clone(),
            value_is_null: record.value_is_null,
            headers: record.headers.clone(),
            idempotency_key: record.idempotency_key.clone(),
            timestamp: record.timestamp,
            truncated: false,
        }
    }

    /// Whether `record`, from a topic with another ID, equals the original, as it does after a recovery (T5).
    #[must_use]
    pub(crate) fn is_copy_of(&self, record: &ConsumerRecord) -> bool {
        (record.offset, record.timestamp, &record.key) == (self.offset, self.timestamp, &self.key)
            && record.idempotency_key == self.idempotency_key
            && (self.truncated || (record.value == self.value && record.headers == self.headers))
    }

    /// The original, as far as the dead letter has it, with this log time. `None` if it is truncated.
    #[cfg_attr(not(feature = "net"), allow(dead_code))]
    pub(crate) fn into_original(self, log_time: LogTime) -> Option<ConsumerRecord> {
        (!self.truncated).then(|| ConsumerRecord {
            partition: self.partition,
            offset: self.offset,
            key: self.key,
            value: self.value,
            value_is_null: self.value_is_null,
            headers: self.headers,
            idempotency_key: self.idempotency_key,
            timestamp: self.timestamp,
            log_time,
            ..ConsumerRecord::default()
        })
    }

    /// The record to publish. Its idempotency key consists of the origin ID of the original's topic, the original's
    /// position, and the committed `Nack.dead_letter_id`. So every owner uses the same one, even after a recovery.
    #[must_use]
    #[doc(hidden)]
    pub fn to_record(&self, origin_id: TopicId, id: u64) -> Record {
        let key = format!("dlq/{origin_id}/{}/{}/{id:016x}", self.partition.get(), self.offset.get());
        Some(self.encode(&key, self.truncated))
            .filter(|record| record.content.check().is_ok())
            .unwrap_or_else(|| self.encode(&key, true))
    }

    fn encode(&self, idempotency_key: &str, truncated: bool) -> Record {
        let (value, headers) = if truncated { (Bytes::new(), &[][..]) } else { (self.value.clone(), &*self.headers) };
        let mut record = Record::new(value).idempotency_key(idempotency_key.to_owned()).timestamp(self.timestamp);
        record.content.key.clone_from(&self.key);
        record.content.value_is_null = self.value_is_null;
        record = headers.iter().fold(record, |record, (name, value)| match value {
            Some(value) => record.header(name, value.clone()),
            None => record.null_header(name),
        });
        record = record
            .header(GROUP, self.group.to_string())
            .header(TOPIC, self.topic.clone())
            .header(TOPIC_ID, self.topic_id.to_string())
            .header(PARTITION, self.partition.get().to_string())
            .header(OFFSET, self.offset.get().to_string())
            .header(ATTEMPTS, self.attempts.to_string());
        if let Some(key) = &self.idempotency_key {
            record = record.header(IDEMPOTENCY_KEY, key.clone());
        }
        for DeliveryFailure { attempt, member, reason, at: LogTime(at_us) } in &self.failures {
            record = record.header(FAILURE, format!("{attempt}\t{at_us}\t{member}\t{reason}"));
        }
        if truncated {
            record = record.header(TRUNCATED, "true");
        }
        record
    }

    /// Decodes a record of a dead-letter topic.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a header is missing or malformed.
    pub fn parse(record: &ConsumerRecord) -> Result<Self, Refusal> {
        let bad = |name: &str| {
            let what = format!("the record is not a dead letter: header `{name}` is missing or malformed");
            let subject = format!("{}, {}", record.partition, record.offset);
            Refusal::new(Reason::InvalidArgument, what, subject, "publish only dead letters to a dead-letter topic")
        };
        // The original may be a dead letter itself, so only the last set of headers counts.
        let start = record.headers.iter().rposition(|(name, _)| name == GROUP).ok_or_else(|| bad(GROUP))?;
        let (original, own) = record.headers.split_at(start);
        let find = |wanted: &str| own.iter().find(|(name, _)| name == wanted).and_then(|(_, value)| value.as_ref());
        let topic_id = parse::<String>(find(TOPIC_ID)).and_then(|hex| TopicId::from_hex(&hex));
        let failures = own.iter().filter(|(name, _)| name == FAILURE).map(|(_, value)| parse_failure(value.as_ref()?));
        Ok(Self {
            group: parse(find(GROUP)).ok_or_else(|| bad(GROUP))?,
            topic: parse(find(TOPIC)).ok_or_else(|| bad(TOPIC))?,
            topic_id: topic_id.ok_or_else(|| bad(TOPIC_ID))?,
            partition: PartitionNo(parse(find(PARTITION)).ok_or_else(|| bad(PARTITION))?),
            offset: Offset(parse(find(OFFSET)).ok_or_else(|| bad(OFFSET))?),
            attempts: parse(find(ATTEMPTS)).ok_or_else(|| bad(ATTEMPTS))?,
            failures: failures.collect::<Option<_>>().ok_or_else(|| bad(FAILURE))?,
            key: record.key.clone(),
            value: record.value.clone(),
            value_is_null: record.value_is_null,
            headers: original.to_vec(),
            idempotency_key: find(IDEMPOTENCY_KEY).cloned(),
            timestamp: record.timestamp,
            truncated: find(TRUNCATED).is_some(),
        })
    }
}

fn parse<T: FromStr>(value: Option<&Bytes>) -> Option<T> {
    std::str::from_utf8(value?).ok()?.parse().ok()
}

fn parse_failure(value: &[u8]) -> Option<DeliveryFailure> {
    // A member's name has no control characters, but a reason may contain tabs.
    let mut fields = std::str::from_utf8(value).ok()?.splitn(4, '\t');
    let (attempt, at_us) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some(DeliveryFailure {
        attempt,
        at: LogTime(at_us),
        member: fields.next()?.to_owned(),
        reason: fields.next()?.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::Term;
    use quorate_proto::limits::{HEADERS_MAX, RECORD_MAX};

    use super::*;

    fn stored(record: Record) -> ConsumerRecord {
        let content = record.content;
        content.check().unwrap();
        ConsumerRecord {
            partition: PartitionNo(3),
            offset: Offset(7),
            key: content.key,
            value: content.value,
            value_is_null: content.value_is_null,
            headers: content.headers.into_iter().map(crate::core::consumer_record::header_pair).collect(),
            idempotency_key: content.idempotency_key,
            timestamp: LogTime(content.timestamp.0),
            key_created_at: None,
            not_after: None,
            log_time: LogTime(1),
            leader_epoch: Term(1),
        }
    }

    fn letter_of(record: Record) -> DeadLetter {
        let failure = v1::Failure { attempt: 2, member: "worker 1".into(), reason: "no\tfunds\n".into(), at_us: 5 };
        DeadLetter::new("billing".parse().unwrap(), "default/orders", TopicId(9), &stored(record), 2, vec![failure])
    }

    #[test]
    fn a_dead_letter_is_parsed_back_even_if_its_original_is_one() {
        let original =
            Record::new("pay").key("k").idempotency_key("i").header("h", "v").null_header("n").timestamp(LogTime(4));
        let first = letter_of(original);
        for letter in [letter_of(first.to_record(TopicId(8), 1)), first] {
            assert_eq!(DeadLetter::parse(&stored(letter.to_record(TopicId(8), 2))), Ok(letter));
        }
    }

    #[test]
    fn an_original_at_a_record_limit_loses_its_value_and_headers() {
        let many_headers = (0..HEADERS_MAX).fold(Record::new("pay"), |record, _| record.header("h", "v"));
        for original in [Record::new(vec![0; RECORD_MAX - 64]), many_headers] {
            let letter = letter_of(original.key("k"));
            let expected = DeadLetter { value: Bytes::new(), headers: Vec::new(), truncated: true, ..letter.clone() };
            assert_eq!(DeadLetter::parse(&stored(letter.to_record(TopicId(8), 1))), Ok(expected));
        }
    }

    #[test]
    fn another_record_is_refused() {
        for record in [Record::new("x"), Record::new("x").header(GROUP, "billing")] {
            assert_eq!(DeadLetter::parse(&stored(record)).unwrap_err().reason, Reason::InvalidArgument);
        }
    }
}
