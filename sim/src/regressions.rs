//! Seeds that once found a bug, listed in `sim/regressions.txt`. The test suite runs all of them.
//!
//! A seed reproduces a scenario only while plans are drawn the same way. If that changes, turn the scenario into a mode
//! and test the rule in a unit test of `consensus`.

use crate::plan::Mode;

const LIST: &str = include_str!("../regressions.txt");

/// One line of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Regression {
    /// Date, as `YYYY-MM-DD`.
    pub date: String,
    /// Mode.
    pub mode: Mode,
    /// Seed.
    pub seed: u64,
    /// The bug that it found.
    pub description: String,
}

fn parse(line: &str) -> Result<Regression, String> {
    let wrong = || format!("`{line}` is not of the form `date mode seed description`");
    let mut parts = line.splitn(4, char::is_whitespace);
    let mut part = || parts.next().filter(|part| !part.is_empty()).ok_or_else(wrong);
    let (day, mode, seed, found) = (part()?, part()?, part()?, part()?);
    Ok(Regression {
        date: day.to_owned(),
        mode: mode.parse()?,
        seed: seed.parse().map_err(|_| wrong())?,
        description: found.trim().to_owned(),
    })
}

/// Parses the whole list.
///
/// # Errors
/// A line is malformed.
pub fn all() -> Result<Vec<Regression>, String> {
    LIST.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_parses_and_malformed_lines_are_errors() {
        assert!(all().is_ok(), "{:?}", all());
        assert_eq!(
            parse("2026-11-30 one-way-cut 7 a leader kept serving").map(|r| (r.mode, r.seed)),
            Ok((Mode::OneWayCut, 7))
        );
        assert!(parse("2026-11-30 one-way-cut seven what").is_err());
        assert!(parse("2026-11-30 one-way-cut 7").is_err());
    }
}
