//! How long a topic's records are kept (W6), and how many idempotency keys its partitions remember (I7).

use std::fmt;
use std::time::Duration;

use crate::limits::{
    KEYS_FEWEST, KEYS_IN_MEMORY, KEYS_MAX, KEYS_MIN, PARTITIONS_WITH_ALL_KEYS, RETENTION_AGE_MIN, RETENTION_BYTES_MIN,
};

/// Bounds per partition; records go only when one of them is passed, oldest first, in whole segments. By default there is
/// none: nothing is deleted that nobody asked to delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Records older than this, in log time, go.
    pub age: Option<Duration>,
    /// The oldest records go while more than this would be left of a partition.
    pub bytes: Option<u64>,
    /// A partition remembers at least so many idempotency keys, whatever their age; `None`: [`KEYS_MIN`].
    pub keys: Option<u32>,
}

/// What an operator changes of a [`Retention`]; `None` leaves a bound as it is, `Some(None)` takes it away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionChange {
    /// Of the age.
    pub age: Option<Option<Duration>>,
    /// Of the bytes.
    pub bytes: Option<Option<u64>>,
    /// Of the keys.
    pub keys: Option<u32>,
}

/// How many keys a partition remembers: those of the last 24 h of log time, but never fewer than `least` nor more than `most`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysKept {
    /// Whatever their age.
    pub least: u32,
    /// However young they are.
    pub most: u32,
}

impl KeysKept {
    /// At least so many: ten times as many at most, within what a partition ever holds.
    #[must_use]
    pub fn at_least(least: u32) -> Self {
        let most = u32::try_from(KEYS_MAX).unwrap_or(u32::MAX);
        Self { least, most: least.saturating_mul(10).min(most).max(least) }
    }

    /// Bytes that so many keys take up on the disk of each replica: 32 a key in their runs, and what the key index was measured to
    /// take.
    #[must_use]
    pub fn disk_bytes(keys: u64) -> u64 {
        keys * 100
    }

    /// Bytes of memory that so many keys of so many partitions take up on a node with the usual `keys_in_memory`: 9 for each, for the
    /// filters and where it lies, and 36 more for the newest ones, which are kept whole.
    #[must_use]
    pub fn memory_bytes(keys: u64, partitions: u64) -> u64 {
        let whole = KEYS_IN_MEMORY as u64 * partitions.min(PARTITIONS_WITH_ALL_KEYS as u64);
        keys * 9 + keys.min(whole) * 36
    }
}

impl Retention {
    /// From the numbers on the wire and on disk: milliseconds, bytes, and keys; 0 = no such bound, and the usual number of keys.
    #[must_use]
    pub fn from_numbers(age_ms: u64, bytes: u64, keys: u32) -> Self {
        let change = RetentionChange::from_numbers(Some(age_ms), Some(bytes), (keys > 0).then_some(keys));
        change.of(Self::default())
    }

    /// The age in milliseconds; 0 = no such bound.
    #[must_use]
    pub fn age_ms(&self) -> u64 {
        self.age.map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
    }

    /// The bytes; 0 = no such bound.
    #[must_use]
    pub fn bytes_or_zero(&self) -> u64 {
        self.bytes.unwrap_or(0)
    }

    /// The keys as they were chosen; 0 = nobody chose.
    #[must_use]
    pub fn keys_or_zero(&self) -> u32 {
        self.keys.unwrap_or(0)
    }

    /// How many keys each partition remembers.
    #[must_use]
    pub fn keys_kept(&self) -> KeysKept {
        KeysKept::at_least(self.keys.unwrap_or(KEYS_MIN as u32))
    }

    /// No record is ever deleted.
    #[must_use]
    pub fn is_forever(&self) -> bool {
        self.age.is_none() && self.bytes.is_none()
    }

    /// Whether an operator may ask for it.
    ///
    /// # Errors
    /// Which bound is too small.
    pub fn validate(&self) -> Result<(), String> {
        if let Some(age) = self.age.filter(|age| *age < RETENTION_AGE_MIN) {
            return Err(format!("records would be kept for {age:?}, the least is {RETENTION_AGE_MIN:?}"));
        }
        if let Some(bytes) = self.bytes.filter(|bytes| *bytes < RETENTION_BYTES_MIN) {
            return Err(format!("{bytes} bytes would be kept of a partition, the least is {RETENTION_BYTES_MIN}"));
        }
        if let Some(keys) = self.keys.filter(|keys| !(KEYS_FEWEST as usize..=KEYS_MAX).contains(&(*keys as usize))) {
            return Err(format!("a partition would remember {keys} keys; allowed are {KEYS_FEWEST} to {KEYS_MAX}"));
        }
        Ok(())
    }
}

impl RetentionChange {
    /// From the numbers on the wire and on disk: milliseconds and bytes, 0 = no such bound; and keys.
    #[must_use]
    pub fn from_numbers(age_ms: Option<u64>, bytes: Option<u64>, keys: Option<u32>) -> Self {
        let bound = |number: u64| (number > 0).then_some(number);
        Self { age: age_ms.map(|ms| bound(ms).map(Duration::from_millis)), bytes: bytes.map(bound), keys }
    }

    /// The bounds after the change.
    #[must_use]
    pub fn of(&self, before: Retention) -> Retention {
        Retention {
            age: self.age.unwrap_or(before.age),
            bytes: self.bytes.unwrap_or(before.bytes),
            keys: self.keys.or(before.keys),
        }
    }
}

/// How long the records are kept.
impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.age, self.bytes) {
            (None, None) => f.write_str("for ever"),
            (Some(age), None) => write!(f, "for {}", Span(age)),
            (None, Some(bytes)) => write!(f, "up to {} per partition", Size(bytes)),
            (Some(age), Some(bytes)) => write!(f, "for {}, up to {} per partition", Span(age), Size(bytes)),
        }
    }
}

/// A duration in the largest unit that says it exactly.
struct Span(Duration);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.0.as_millis();
        let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms")];
        let (unit, name) = units.into_iter().find(|(unit, _)| millis.is_multiple_of(*unit)).unwrap_or((1, "ms"));
        write!(f, "{} {name}", millis / unit)
    }
}

/// Bytes in the largest unit that says them exactly.
struct Size(u64);

impl fmt::Display for Size {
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
    fn a_change_leaves_alone_what_it_does_not_name() {
        let week = Retention { age: Some(DAY * 7), bytes: Some(10 << 30), keys: Some(70_000) };
        let change = RetentionChange::from_numbers(None, Some(0), None);
        assert_eq!(change.of(week), Retention { bytes: None, ..week });
        assert_eq!(Retention::from_numbers(week.age_ms(), week.bytes_or_zero(), week.keys_or_zero()), week);
        assert!(Retention::from_numbers(0, 0, 5).is_forever());
        assert_eq!(Retention::from_numbers(0, 0, 0), Retention::default());
    }

    #[test]
    fn bounds_that_would_delete_nearly_everything_are_refused() {
        let none = Retention::default();
        assert!(Retention { age: Some(Duration::from_secs(7)), ..none }.validate().unwrap_err().contains("7s"));
        assert!(Retention { bytes: Some(10), ..none }.validate().unwrap_err().contains("10 bytes"));
        assert!(Retention { keys: Some(9), ..none }.validate().unwrap_err().contains("9 keys"));
        let least =
            Retention { age: Some(RETENTION_AGE_MIN), bytes: Some(RETENTION_BYTES_MIN), keys: Some(KEYS_FEWEST) };
        assert_eq!(least.validate(), Ok(()));
        assert_eq!(Retention::default().validate(), Ok(()));
    }

    #[test]
    fn a_partition_remembers_ten_times_as_many_keys_as_promised_while_they_are_young() {
        let kept = |keys| Retention { keys, ..Retention::default() }.keys_kept();
        assert_eq!(kept(None), KeysKept { least: 1_000_000, most: 10_000_000 });
        assert_eq!(kept(Some(20_000)), KeysKept { least: 20_000, most: 200_000 });
        assert_eq!(kept(Some(4_000_000)), KeysKept { least: 4_000_000, most: 10_000_000 });
    }

    #[test]
    fn it_reads_as_people_write_it() {
        let text = |age, bytes| Retention { age, bytes, keys: None }.to_string();
        assert_eq!(text(None, None), "for ever");
        assert_eq!(text(Some(DAY * 7), Some(10 << 30)), "for 7 d, up to 10 GiB per partition");
        assert_eq!(text(Some(Duration::from_secs(5_400)), None), "for 90 min");
        assert_eq!(text(None, Some(1_500)), "up to 1500 B per partition");
    }
}
