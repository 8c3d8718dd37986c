//! When each run of keys was applied. Eviction is based on this.
//!
//! A run takes only a few bytes, because there can be one per key.

use quorate_proto::ids::LogIndex;
use quorate_proto::time::LogTime;
use quorate_proto::varint;

/// The keys that one entry added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunInfo {
    pub(super) index: LogIndex,
    pub(super) log_time: LogTime,
    pub(super) keys: u32,
}

/// Runs in log order, each as three varints: index delta, log time delta, number of keys.
#[derive(Clone, Debug, Default)]
pub(super) struct RunLog {
    bytes: Vec<u8>,
    last: (LogIndex, LogTime),
}

/// A position between two runs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunCursor {
    at: usize,
    last: (LogIndex, LogTime),
}

impl RunLog {
    /// The inverse of [`Self::bytes`].
    pub(super) fn from_bytes(bytes: Vec<u8>) -> Self {
        Self { bytes, last: Default::default() }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Appends a run. Log time never decreases (W5), and indexes increase.
    pub(super) fn push(&mut self, age: RunInfo) {
        let (index, time) = self.last;
        varint::put(&mut self.bytes, age.index.0.wrapping_sub(index.0));
        varint::put(&mut self.bytes, age.log_time.0.wrapping_sub(time.0).cast_unsigned());
        varint::put(&mut self.bytes, age.keys.into());
        self.last = (age.index, age.log_time);
    }

    /// Reads the run at the cursor and advances the cursor.
    pub(super) fn next(&self, cursor: &mut RunCursor) -> Option<RunInfo> {
        let mut at = cursor.at;
        let index = LogIndex(cursor.last.0 .0.wrapping_add(varint::get(&self.bytes, &mut at)?));
        let log_time = LogTime(cursor.last.1 .0.wrapping_add(varint::get(&self.bytes, &mut at)?.cast_signed()));
        let keys = u32::try_from(varint::get(&self.bytes, &mut at)?).ok()?;
        *cursor = RunCursor { at, last: (index, log_time) };
        Some(RunInfo { index, log_time, keys })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_round_trip_in_a_few_bytes_each() {
        let run = |n: u64| RunInfo {
            index: LogIndex(1_000 + n + n / 7),
            log_time: LogTime(1_700_000_000_000_000 + i64::try_from(n * 8_700).unwrap()),
            keys: 1 + u32::try_from(n % 3 * 1_000).unwrap(),
        };
        let mut ages = RunLog::default();
        (0..1_000).for_each(|n| ages.push(run(n)));
        assert!(ages.bytes().len() < 5 * 1_000 + 10, "{}", ages.bytes().len());
        let decoded = RunLog::from_bytes(ages.bytes().to_vec());
        let mut cursor = RunCursor::default();
        for n in 0..1_000 {
            assert_eq!(decoded.next(&mut cursor), Some(run(n)));
        }
        assert_eq!(decoded.next(&mut cursor), None);
        ages.push(run(1_000));
        assert_eq!(ages.next(&mut cursor), Some(run(1_000)), "a cursor at the end sees later runs");
    }
}
