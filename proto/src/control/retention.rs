//! A topic's retention settings for records (protocol W6), for idempotency keys (I7) and for the delivery history.

use std::fmt;
use std::time::Duration;

use crate::groups::{TRACE_HISTORY_DEFAULT, TRACE_HISTORY_MAX};
use crate::limits::{
    IN_MEMORY_KEY_WINDOWS, KEYS_IN_MEMORY, KEYS_MAX, KEYS_MIN, KEYS_MIN_FLOOR, RETENTION_AGE_MIN, RETENTION_BYTES_MIN,
};
use crate::v1::TopicSettings;

/// Retention limits per partition. Once a limit is exceeded, the oldest segments are deleted. By default there is no
/// limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Records older than this, in log time, are deleted.
    pub age: Option<Duration>,
    /// The oldest records are deleted while the partition is larger than this many bytes.
    pub bytes: Option<u64>,
    /// The minimum number of idempotency keys that a partition retains. `None` means [`KEYS_MIN`].
    pub keys: Option<u32>,
    /// The age and size limits never delete a record that a consumer group of the topic has not acknowledged.
    pub until_consumed: bool,
    /// The size of the delivery history, in bytes. `None` means [`TRACE_HISTORY_DEFAULT`], and 0 means no history.
    pub trace_bytes: Option<u64>,
    /// Sealed segments are uploaded to the object store. `age` and `bytes` cover local and remote records together.
    pub tiered: bool,
    /// The replicas delete their copies of uploaded records that are older than this, in log time.
    pub local_age: Option<Duration>,
    /// The replicas delete their oldest uploaded records while they hold more than this many bytes.
    pub local_bytes: Option<u64>,
}

/// An update to a [`Retention`]. `None` leaves a limit unchanged, and `Some(None)` removes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionChange {
    /// The new age limit.
    pub age: Option<Option<Duration>>,
    /// The new size limit.
    pub bytes: Option<Option<u64>>,
    /// The new minimum number of keys.
    pub keys: Option<u32>,
    /// Whether records are kept until every consumer group has acknowledged them.
    pub until_consumed: Option<bool>,
    /// The new size of the delivery history, in bytes.
    pub trace_bytes: Option<u64>,
    /// Whether to upload sealed segments. Records that are uploaded already stay readable either way.
    pub tiered: Option<bool>,
    /// The new age limit for local copies.
    pub local_age: Option<Option<Duration>>,
    /// The new size limit for local copies.
    pub local_bytes: Option<Option<u64>>,
}

/// The size limits of a key window. It holds the keys of the last 24 h of log time, but between `min` and `max` keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyWindowLimits {
    /// This many keys are retained regardless of their age.
    pub min: u32,
    /// Keys beyond this number are evicted regardless of their age.
    pub max: u32,
}

impl KeyWindowLimits {
    /// The limits for a given minimum. The maximum is ten times that, capped at [`KEYS_MAX`].
    #[must_use]
    pub fn with_min(min: u32) -> Self {
        let max = u32::try_from(KEYS_MAX).unwrap_or(u32::MAX);
        Self { min, max: min.saturating_mul(10).min(max).max(min) }
    }

    /// Estimated disk usage of `keys` keys per replica, in bytes: 32 per key in the key runs, and the rest, as
    /// measured, in the key index.
    #[must_use]
    pub fn disk_bytes(keys: u64) -> u64 {
        keys * 100
    }

    /// Estimated memory usage of `keys` keys over `partitions` partitions, in bytes, with the default `keys_in_memory`.
    /// Each key takes 9 bytes for filters and its location. The newest keys, which are fully in memory, take 36 more.
    #[must_use]
    pub fn memory_bytes(keys: u64, partitions: u64) -> u64 {
        let in_memory = KEYS_IN_MEMORY as u64 * partitions.min(IN_MEMORY_KEY_WINDOWS as u64);
        keys * 9 + keys.min(in_memory) * 36
    }
}

impl Retention {
    /// The same settings, with the defaults of the key window and of the delivery history filled in.
    #[must_use]
    pub fn with_defaults(self) -> Self {
        Self { keys: Some(self.key_window_limits().min), trace_bytes: Some(self.trace_history_bytes()), ..self }
    }

    /// The size of each partition's delivery history, in bytes; 0 = no history.
    #[must_use]
    pub fn trace_history_bytes(&self) -> u64 {
        self.trace_bytes.unwrap_or(TRACE_HISTORY_DEFAULT)
    }

    /// Describes the size of the delivery history, such as `1 MiB per partition` or `off`.
    #[must_use]
    pub fn describe_trace_history(&self) -> String {
        match self.trace_history_bytes() {
            0 => "off".to_owned(),
            bytes => format!("{} per partition", ExactSize(bytes)),
        }
    }

    /// The limits for the replicas' copies of uploaded records, as `age` and `bytes`.
    #[must_use]
    pub fn local(&self) -> Self {
        Self { age: self.local_age, bytes: self.local_bytes, ..Self::default() }
    }

    /// Describes tiered storage, such as `on; local copies are kept for 1 d` or `off`.
    #[must_use]
    pub fn describe_tiering(&self) -> String {
        match (self.tiered, self.local()) {
            (false, _) => "off".to_owned(),
            (true, local) if local.is_unlimited() => {
                "on; the replicas keep all records too (no local limit)".to_owned()
            }
            (true, local) => format!("on; local copies are kept {local}"),
        }
    }

    /// The size limits of each partition's key window.
    #[must_use]
    pub fn key_window_limits(&self) -> KeyWindowLimits {
        KeyWindowLimits::with_min(self.keys.unwrap_or(KEYS_MIN as u32))
    }

    /// These settings, loosened until they keep every record, key and trace event that `other` keeps. The local limits
    /// stay, because they delete only copies.
    #[must_use]
    pub fn keeping_all_of(self, other: Self) -> Self {
        let has_fewer_keys = self.key_window_limits().min < other.key_window_limits().min;
        let has_less_history = self.trace_history_bytes() < other.trace_history_bytes();
        Self {
            age: self.age.zip(other.age).map(|(own, other)| own.max(other)),
            bytes: self.bytes.zip(other.bytes).map(|(own, other)| own.max(other)),
            keys: if has_fewer_keys { other.keys } else { self.keys },
            until_consumed: self.until_consumed || other.until_consumed,
            trace_bytes: if has_less_history { other.trace_bytes } else { self.trace_bytes },
            ..self
        }
    }

    /// Whether these settings may delete something that `other` keeps.
    #[must_use]
    pub fn keeps_less_than(self, other: Self) -> bool {
        self.keeping_all_of(other) != self
    }

    /// Whether records are never deleted.
    #[must_use]
    pub fn is_unlimited(&self) -> bool {
        self.age.is_none() && self.bytes.is_none()
    }

    /// Checks that the settings are within the allowed ranges.
    ///
    /// # Errors
    /// A message that names the invalid setting and its range.
    pub fn validate(&self) -> Result<(), String> {
        if let Some(age) = self.age.filter(|age| *age < RETENTION_AGE_MIN) {
            return Err(format!("retention of {age:?} is below the minimum of {RETENTION_AGE_MIN:?}"));
        }
        if let Some(bytes) = self.bytes.filter(|bytes| *bytes < RETENTION_BYTES_MIN) {
            return Err(format!(
                "retention of {bytes} bytes per partition is below the minimum of {RETENTION_BYTES_MIN}"
            ));
        }
        if !self.local().is_unlimited() {
            self.local().validate().map_err(|what| format!("local {what}"))?;
        }
        if let Some(keys) = self.keys.filter(|keys| !(KEYS_MIN_FLOOR as usize..=KEYS_MAX).contains(&(*keys as usize))) {
            return Err(format!(
                "a key window of {keys} keys is outside the allowed range of {KEYS_MIN_FLOOR} to {KEYS_MAX}"
            ));
        }
        if let Some(bytes) = self.trace_bytes.filter(|bytes| *bytes > TRACE_HISTORY_MAX) {
            let max = ExactSize(TRACE_HISTORY_MAX);
            return Err(format!("a trace history of {bytes} bytes per partition is above the maximum of {max}"));
        }
        Ok(())
    }
}

impl RetentionChange {
    /// Returns `before` with this update applied.
    #[must_use]
    pub fn apply_to(&self, before: Retention) -> Retention {
        Retention {
            age: self.age.unwrap_or(before.age),
            bytes: self.bytes.unwrap_or(before.bytes),
            keys: self.keys.or(before.keys),
            until_consumed: self.until_consumed.unwrap_or(before.until_consumed),
            trace_bytes: self.trace_bytes.or(before.trace_bytes),
            tiered: self.tiered.unwrap_or(before.tiered),
            local_age: self.local_age.unwrap_or(before.local_age),
            local_bytes: self.local_bytes.unwrap_or(before.local_bytes),
        }
    }
}

impl From<RetentionChange> for TopicSettings {
    fn from(change: RetentionChange) -> Self {
        // On the wire, 0 means no limit. A limit of zero must arrive as one that is too small. Kafka's numbers are signed.
        let limit = |number: u64| number.clamp(1, i64::MAX.unsigned_abs());
        let millis = |age: Duration| limit(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        Self {
            retention_age_ms: change.age.map(|age| age.map_or(0, millis)),
            retention_bytes: change.bytes.map(|bytes| bytes.map_or(0, limit)),
            keys_min: change.keys,
            retain_until_consumed: change.until_consumed,
            trace_history_bytes: change.trace_bytes,
            tiered: change.tiered,
            local_retention_age_ms: change.local_age.map(|age| age.map_or(0, millis)),
            local_retention_bytes: change.local_bytes.map(|bytes| bytes.map_or(0, limit)),
        }
    }
}

impl From<Option<TopicSettings>> for RetentionChange {
    fn from(settings: Option<TopicSettings>) -> Self {
        let settings = settings.unwrap_or_default();
        let limit = |number: u64| (number > 0).then_some(number);
        Self {
            age: settings.retention_age_ms.map(|ms| limit(ms).map(Duration::from_millis)),
            bytes: settings.retention_bytes.map(limit),
            keys: settings.keys_min,
            until_consumed: settings.retain_until_consumed,
            trace_bytes: settings.trace_history_bytes,
            tiered: settings.tiered,
            local_age: settings.local_retention_age_ms.map(|ms| limit(ms).map(Duration::from_millis)),
            local_bytes: settings.local_retention_bytes.map(limit),
        }
    }
}

impl From<Retention> for TopicSettings {
    fn from(retention: Retention) -> Self {
        Self::from(RetentionChange {
            age: Some(retention.age),
            bytes: Some(retention.bytes),
            keys: retention.keys,
            until_consumed: Some(retention.until_consumed),
            trace_bytes: retention.trace_bytes,
            tiered: retention.tiered.then_some(true),
            local_age: retention.local_age.map(Some),
            local_bytes: retention.local_bytes.map(Some),
        })
    }
}

impl From<Option<TopicSettings>> for Retention {
    fn from(settings: Option<TopicSettings>) -> Self {
        RetentionChange::from(settings).apply_to(Self::default())
    }
}

/// Describes the limits for records, such as `for 7 d, up to 10 GiB per partition, and until consumed`.
impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.age, self.bytes) {
            (None, None) => return f.write_str("forever"),
            (Some(age), None) => write!(f, "for {}", ExactDuration(age)),
            (None, Some(bytes)) => write!(f, "up to {} per partition", ExactSize(bytes)),
            (Some(age), Some(bytes)) => {
                write!(f, "for {}, up to {} per partition", ExactDuration(age), ExactSize(bytes))
            }
        }?;
        f.write_str(if self.until_consumed { ", and until consumed" } else { "" })
    }
}

/// Displays a duration in the largest unit that represents it exactly.
struct ExactDuration(Duration);

impl fmt::Display for ExactDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.0.as_millis();
        let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms")];
        let (unit, name) = units.into_iter().find(|(unit, _)| millis.is_multiple_of(*unit)).unwrap_or((1, "ms"));
        write!(f, "{} {name}", millis / unit)
    }
}

/// Displays a size in the largest unit that represents it exactly.
struct ExactSize(u64);

impl fmt::Display for ExactSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB"), (0, "B")];
        let (shift, name) = units.into_iter().find(|(shift, _)| self.0.is_multiple_of(1 << shift)).unwrap_or((0, "B"));
        write!(f, "{} {name}", self.0 >> shift)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn an_update_keeps_unspecified_settings() {
        let week = Retention {
            age: Some(DAY * 7),
            bytes: Some(10 << 30),
            keys: Some(70_000),
            until_consumed: true,
            trace_bytes: Some(0),
            tiered: true,
            local_age: Some(DAY),
            local_bytes: Some(1 << 30),
        };
        let change = RetentionChange::from(Some(TopicSettings { retention_bytes: Some(0), ..Default::default() }));
        assert_eq!(change.apply_to(week), Retention { bytes: None, ..week });
        assert_eq!(RetentionChange::from(Some(TopicSettings::from(change))), change);
        for retention in [week, Retention::default()] {
            assert_eq!(Retention::from(Some(TopicSettings::from(retention))), retention);
        }
        assert_eq!(Retention::from(None), Retention::default());
        assert_eq!([week, Retention::default()].map(|kept| kept.trace_history_bytes()), [0, 1 << 20]);
    }

    #[test]
    fn settings_outside_their_ranges_are_refused() {
        let none = Retention::default();
        assert!(Retention { age: Some(Duration::from_secs(7)), ..none }.validate().unwrap_err().contains("7s"));
        assert!(Retention { bytes: Some(10), ..none }.validate().unwrap_err().contains("10 bytes"));
        assert!(Retention { keys: Some(9), ..none }.validate().unwrap_err().contains("9 keys"));
        assert!(Retention { trace_bytes: Some(9 << 20), ..none }.validate().unwrap_err().contains("8 MiB"));
        let min = Retention {
            age: Some(RETENTION_AGE_MIN),
            bytes: Some(RETENTION_BYTES_MIN),
            keys: Some(KEYS_MIN_FLOOR),
            until_consumed: true,
            trace_bytes: Some(0),
            tiered: true,
            local_age: Some(RETENTION_AGE_MIN),
            local_bytes: Some(RETENTION_BYTES_MIN),
        };
        assert_eq!(min.validate(), Ok(()));
        assert_eq!(Retention::default().validate(), Ok(()));
    }

    #[test]
    fn the_key_window_maximum_is_ten_times_its_minimum_up_to_the_cap() {
        let kept = |keys| Retention { keys, ..Retention::default() }.key_window_limits();
        assert_eq!(kept(None), KeyWindowLimits { min: 1_000_000, max: 10_000_000 });
        assert_eq!(kept(Some(20_000)), KeyWindowLimits { min: 20_000, max: 200_000 });
        assert_eq!(kept(Some(4_000_000)), KeyWindowLimits { min: 4_000_000, max: 10_000_000 });
    }

    #[test]
    fn retention_is_displayed_in_the_largest_exact_unit() {
        let text = |age, bytes| Retention { age, bytes, ..Retention::default() }.to_string();
        assert_eq!(text(None, None), "forever");
        assert_eq!(text(Some(DAY * 7), Some(10 << 30)), "for 7 d, up to 10 GiB per partition");
        assert_eq!(text(Some(Duration::from_secs(5_400)), None), "for 90 min");
        assert_eq!(text(None, Some(1_500)), "up to 1500 B per partition");
        let held = Retention { age: Some(DAY), until_consumed: true, ..Retention::default() };
        assert_eq!(held.to_string(), "for 1 d, and until consumed");
    }

    #[test]
    fn a_limit_of_zero_is_refused_and_does_not_become_no_limit() {
        let age = RetentionChange { age: Some(Some(Duration::from_micros(5))), ..RetentionChange::default() };
        let bytes = RetentionChange { local_bytes: Some(Some(0)), ..RetentionChange::default() };
        for change in [age, bytes] {
            let received = RetentionChange::from(Some(TopicSettings::from(change)));
            assert!(received.apply_to(Retention::default()).validate().is_err(), "{received:?}");
        }
    }
}
