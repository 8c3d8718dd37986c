//! A topic's retention settings for records (protocol W6) and for idempotency keys (I7).

use std::fmt;
use std::time::Duration;

use crate::limits::{
    IN_MEMORY_KEY_WINDOWS, KEYS_IN_MEMORY, KEYS_MAX, KEYS_MIN, KEYS_MIN_FLOOR, RETENTION_AGE_MIN, RETENTION_BYTES_MIN,
};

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
    /// Decodes the protobuf representation, in which 0 means no limit, or the default number of keys.
    #[must_use]
    pub fn from_numbers(age_ms: u64, bytes: u64, keys: u32) -> Self {
        let change = RetentionChange::from_numbers(Some(age_ms), Some(bytes), (keys > 0).then_some(keys));
        change.apply_to(Self::default())
    }

    /// The age limit in milliseconds; 0 = none.
    #[must_use]
    pub fn age_ms(&self) -> u64 {
        self.age.map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
    }

    /// The size limit in bytes; 0 = none.
    #[must_use]
    pub fn bytes_or_zero(&self) -> u64 {
        self.bytes.unwrap_or(0)
    }

    /// The configured minimum number of keys; 0 = the default.
    #[must_use]
    pub fn keys_or_zero(&self) -> u32 {
        self.keys.unwrap_or(0)
    }

    /// The size limits of each partition's key window.
    #[must_use]
    pub fn key_window_limits(&self) -> KeyWindowLimits {
        KeyWindowLimits::with_min(self.keys.unwrap_or(KEYS_MIN as u32))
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
        if let Some(keys) = self.keys.filter(|keys| !(KEYS_MIN_FLOOR as usize..=KEYS_MAX).contains(&(*keys as usize))) {
            return Err(format!(
                "a key window of {keys} keys is outside the allowed range of {KEYS_MIN_FLOOR} to {KEYS_MAX}"
            ));
        }
        Ok(())
    }
}

impl RetentionChange {
    /// Decodes the protobuf representation, in which `Some(0)` removes the age or size limit.
    #[must_use]
    pub fn from_numbers(age_ms: Option<u64>, bytes: Option<u64>, keys: Option<u32>) -> Self {
        let bound = |number: u64| (number > 0).then_some(number);
        Self { age: age_ms.map(|ms| bound(ms).map(Duration::from_millis)), bytes: bytes.map(bound), keys }
    }

    /// Returns `before` with this update applied.
    #[must_use]
    pub fn apply_to(&self, before: Retention) -> Retention {
        Retention {
            age: self.age.unwrap_or(before.age),
            bytes: self.bytes.unwrap_or(before.bytes),
            keys: self.keys.or(before.keys),
        }
    }
}

/// Describes the limits for records, such as `for 7 d, up to 10 GiB per partition`.
impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.age, self.bytes) {
            (None, None) => f.write_str("forever"),
            (Some(age), None) => write!(f, "for {}", ExactDuration(age)),
            (None, Some(bytes)) => write!(f, "up to {} per partition", ExactSize(bytes)),
            (Some(age), Some(bytes)) => {
                write!(f, "for {}, up to {} per partition", ExactDuration(age), ExactSize(bytes))
            }
        }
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
        let week = Retention { age: Some(DAY * 7), bytes: Some(10 << 30), keys: Some(70_000) };
        let change = RetentionChange::from_numbers(None, Some(0), None);
        assert_eq!(change.apply_to(week), Retention { bytes: None, ..week });
        assert_eq!(Retention::from_numbers(week.age_ms(), week.bytes_or_zero(), week.keys_or_zero()), week);
        assert!(Retention::from_numbers(0, 0, 5).is_unlimited());
        assert_eq!(Retention::from_numbers(0, 0, 0), Retention::default());
    }

    #[test]
    fn limits_below_the_minimum_are_refused() {
        let none = Retention::default();
        assert!(Retention { age: Some(Duration::from_secs(7)), ..none }.validate().unwrap_err().contains("7s"));
        assert!(Retention { bytes: Some(10), ..none }.validate().unwrap_err().contains("10 bytes"));
        assert!(Retention { keys: Some(9), ..none }.validate().unwrap_err().contains("9 keys"));
        let min =
            Retention { age: Some(RETENTION_AGE_MIN), bytes: Some(RETENTION_BYTES_MIN), keys: Some(KEYS_MIN_FLOOR) };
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
        let text = |age, bytes| Retention { age, bytes, keys: None }.to_string();
        assert_eq!(text(None, None), "forever");
        assert_eq!(text(Some(DAY * 7), Some(10 << 30)), "for 7 d, up to 10 GiB per partition");
        assert_eq!(text(Some(Duration::from_secs(5_400)), None), "for 90 min");
        assert_eq!(text(None, Some(1_500)), "up to 1500 B per partition");
    }
}
