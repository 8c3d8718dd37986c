//! Parses and formats durations and timestamps, with jiff.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo, Timestamp};
use quorate_proto::limits::CLOCK_JUMP_THRESHOLD;
use quorate_proto::time::LogTime;

use super::units::{Limit, FOREVER};

/// `500ms`, `10s`, `2m`, `1h`, `7d`, `1w`; a bare number means seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let unit = if text.ends_with(|last: char| last.is_ascii_digit()) { "s" } else { "" };
    // Months and years have no fixed length, so the conversion rejects them.
    let duration = format!("{text}{unit}").parse::<Span>();
    duration
        .and_then(|duration| duration.to_duration(SpanRelativeTo::days_are_24_hours()))
        .and_then(Duration::try_from)
        .map_err(|_| format!("`{text}` is not a valid duration; write 500ms, 10s, 2m, 1h, 7d or 1w"))
}

/// Parses a retention age or `forever`. The unit is required, because a forgotten `d` would delete records after
/// seconds.
pub fn parse_age_limit(text: &str) -> Result<Limit<Duration>, String> {
    if text == FOREVER {
        return Ok(Limit(None));
    }
    if text.ends_with(|c: char| c.is_ascii_digit()) {
        return Err(format!("`{text}` has no unit; write 90min, 12h, 7d or {FOREVER}"));
    }
    // `m` could be meant as months, and that mistake would delete records.
    if text.ends_with('m') {
        return Err(format!("`{text}`: minutes or months? Write 90min, or 180d"));
    }
    parse_duration(text).map(|age| Limit(Some(age)))
}

/// This host's wall clock, in microseconds since the Unix epoch.
pub fn now_micros() -> i64 {
    Timestamp::now().as_microsecond().max(0)
}

/// An RFC 3339 time with `Z` or a zone offset, in microseconds since the Unix epoch.
fn parse_timestamp(text: &str) -> Option<i64> {
    text.parse().ok().map(Timestamp::as_microsecond)
}

/// Parses a timestamp, or how long ago (`15m`), into microseconds since the Unix epoch. A future time is refused,
/// because it would let a duplicate pass as new after its key has expired.
pub fn parse_past_time(text: &str) -> Result<i64, String> {
    let now = now_micros();
    check_not_future(parse_time_relative(text, now, i64::checked_sub)?, now)
}

fn check_not_future(at: i64, now: i64) -> Result<i64, String> {
    if LogTime(at) <= LogTime(now).after(CLOCK_JUMP_THRESHOLD) {
        return Ok(at);
    }
    Err(format!("the time is in the future (now: {}); is it local time instead of UTC?", format_timestamp(now)))
}

/// When a record expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Microseconds since the Unix epoch.
    At(i64),
    /// Microseconds after the record is sent.
    After(i64),
}

impl Expiry {
    /// The expiry time of a record that is sent now.
    pub fn time(self) -> LogTime {
        match self {
            // Zero would mean that the record never expires.
            Self::At(at) => LogTime(at.max(1)),
            Self::After(micros) => LogTime(now_micros().saturating_add(micros)),
        }
    }
}

/// A time, or a duration with its unit (`30s`).
pub fn parse_expiry(text: &str) -> Result<Expiry, String> {
    match parse_timestamp(text) {
        Some(at) => Ok(Expiry::At(at)),
        None => parse_time_relative(text, 0, i64::checked_add).map(Expiry::After),
    }
}

/// Parses a timestamp, or a duration that `shift` applies to `now`. The duration needs a unit.
pub fn parse_time_relative(text: &str, now: i64, shift: fn(i64, i64) -> Option<i64>) -> Result<i64, String> {
    let duration = || parse_duration(text).ok().filter(|_| text.ends_with(|last: char| last.is_ascii_alphabetic()));
    let shifted = || duration().and_then(|duration| shift(now, i64::try_from(duration.as_micros()).ok()?));
    parse_timestamp(text).or_else(shifted).ok_or_else(|| {
        format!(
            "`{text}` is not a valid time; write 2026-01-31T09:30:00Z, 2026-01-31T10:30:00+01:00, or a duration (15m)"
        )
    })
}

/// Formats microseconds since the Unix epoch as `2026-01-31 09:30:00.123Z`. Zero means that there is no time.
pub fn format_timestamp(micros: i64) -> String {
    match Timestamp::from_microsecond(micros) {
        _ if micros == 0 => "-".to_owned(),
        Ok(at) => at.strftime("%Y-%m-%d %H:%M:%S%.3fZ").to_string(),
        Err(_) => format!("{micros} µs"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units_and_bare_numbers_are_seconds() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1_500)));
        assert_eq!(parse_duration("3"), Ok(Duration::from_secs(3)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse_duration("7d"), Ok(Duration::from_secs(7 * 86_400)));
        assert_eq!(parse_duration("0.25"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("90min"), parse_duration("1h30m"));
        assert!(parse_duration("1mo").is_err() && parse_age_limit("6m").is_err() && parse_age_limit("6M").is_err());
        assert_eq!(parse_age_limit("1w"), parse_age_limit("7d"));
        assert!(parse_duration("2y").is_err() && parse_duration("").is_err() && parse_duration("-1s").is_err());
    }

    #[test]
    fn a_relative_time_needs_a_unit() {
        assert_eq!(parse_time_relative("15m", 1_000_000_000, i64::checked_sub), Ok(100_000_000));
        assert_eq!(parse_time_relative("2s", 1_000_000, i64::checked_add), Ok(3_000_000));
        assert_eq!(parse_time_relative("1970-01-01T00:00:01Z", 7, i64::checked_sub), Ok(1_000_000));
        assert!(
            parse_time_relative("15", 0, i64::checked_sub).is_err()
                && parse_time_relative("soon", 0, i64::checked_add).is_err()
        );
    }

    #[test]
    fn a_past_time_tolerates_clock_skew_but_not_a_time_zone() {
        assert_eq!(
            [0, 1_000_000, 61_000_000].map(|at| check_not_future(at, 1_000_000)),
            [Ok(0), Ok(1_000_000), Ok(61_000_000)]
        );
        assert!(check_not_future(1_801_000_000, 1_000_000).is_err_and(|why| why.contains("UTC")));
    }

    #[test]
    fn timestamps_round_trip() {
        assert_eq!(parse_timestamp("1970-01-01T00:00:00Z"), Some(0));
        let micros = parse_timestamp("2024-02-29T23:59:59.250Z").expect("parses");
        assert_eq!(micros, 1_709_251_199_250_000);
        assert_eq!(format_timestamp(0), "-");
        assert_eq!(format_timestamp(micros), "2024-02-29 23:59:59.250Z");
        assert_eq!(parse_timestamp("2024-13-01T00:00:00Z"), None);
        assert_eq!(parse_timestamp("2024-03-01T05:29:59.250+05:30"), Some(micros));
        assert_eq!(parse_timestamp(&format_timestamp(micros)), Some(micros));
        for wrong in ["yesterday", "2023-02-31T00:00:00Z", "2024-01-01T00:00:00"] {
            assert_eq!(parse_timestamp(wrong), None, "{wrong}");
        }
    }
}
