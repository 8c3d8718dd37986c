//! The syntax of `--from` and `--until`.

use std::str::FromStr;

use quorate_client::{LogTime, Offset, StartAt};

use crate::support::time::{now_micros, parse_time_relative};

/// A position in a partition, as given on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    Earliest,
    /// This many records before the end that the partition has when the command starts.
    BeforeEnd(u64),
    Offset(Offset),
    Time(LogTime),
}

impl Position {
    /// The same position for the SDK, which cannot count records back from the end.
    pub fn start_at(self) -> Option<StartAt> {
        match self {
            Self::Earliest => Some(StartAt::Earliest),
            Self::BeforeEnd(0) => Some(StartAt::Latest),
            Self::BeforeEnd(_) => None,
            Self::Offset(offset) => Some(StartAt::Offset(offset)),
            Self::Time(time) => Some(StartAt::Time(time)),
        }
    }
}

impl FromStr for Position {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(offset) = text.parse() {
            return Ok(Self::Offset(Offset(offset)));
        }
        if let Some(count) = text.strip_prefix('-').and_then(|count| count.parse().ok()) {
            return Ok(Self::BeforeEnd(count));
        }
        match text {
            "earliest" => Ok(Self::Earliest),
            "latest" | "end" => Ok(Self::BeforeEnd(0)),
            _ => parse_time_relative(text, now_micros(), i64::checked_sub).map(|at| Self::Time(LogTime(at))).map_err(
                |_| {
                    "expected earliest, end, an offset, -10 for the last 10 records, a time with its zone \
                 (2026-01-31T09:30:00Z, 2026-01-31T10:30:00+01:00), or 15m for 15 minutes ago"
                },
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_a_word_an_offset_a_count_from_the_end_or_a_time() {
        assert_eq!("12".parse(), Ok(Position::Offset(Offset(12))));
        assert_eq!("-3".parse(), Ok(Position::BeforeEnd(3)));
        assert_eq!("end".parse(), Ok(Position::BeforeEnd(0)));
        assert_eq!("1970-01-01T01:00:01+01:00".parse(), Ok(Position::Time(LogTime(1_000_000))));
        assert!(matches!("2s".parse(), Ok(Position::Time(time)) if time.0 <= now_micros() - 2_000_000));
        for wrong in ["soon", "", "-", "2026-01-31", "5 parsecs", "1.5", "12 ", "1769851800.5"] {
            assert!(wrong.parse::<Position>().is_err(), "{wrong}");
        }
    }
}
