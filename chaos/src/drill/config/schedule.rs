//! When drills may run: the weekly window and the blackouts, in local time.

use std::ops::Range;
use std::time::Duration;

use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan};
use rand::seq::IndexedRandom;
use rand::Rng;
use serde::Deserialize;

use crate::Error;

/// Days searched for the next occurrence of the window.
const SEARCH_DAYS: i64 = 8;

/// The `[schedule]` table.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Schedule {
    /// An IANA name such as `Asia/Shanghai`. The system's time zone by default.
    timezone: Option<String>,
    window: Option<Period>,
    blackouts: Vec<Period>,
}

/// A daily period. If `to` is not after `from`, the period ends on the next day.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Period {
    /// The weekdays and the dates on which the period starts. With neither, it starts every day.
    #[serde(default)]
    days: Vec<Day>,
    #[serde(default)]
    dates: Vec<Date>,
    from: Time,
    to: Time,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Day {
    Mon,
    Tue,
    Wed,
    Thu,
    Fri,
    Sat,
    Sun,
}

impl Period {
    /// The occurrences that end after `after`, in order, for about `days` days.
    fn occurrences(&self, after: Timestamp, days: i64, zone: &TimeZone) -> Vec<Range<Timestamp>> {
        let today = after.to_zoned(zone.clone()).date();
        let instant = |date: Date, time| Some(date.to_datetime(time).to_zoned(zone.clone()).ok()?.timestamp());
        let occurrence = |offset: i64| {
            let date = today.checked_add(offset.days()).ok().filter(|date| self.starts_on(*date))?;
            let last = if self.to > self.from { date } else { date.tomorrow().ok()? };
            Some(instant(date, self.from)?..instant(last, self.to)?)
        };
        (-1..=days).filter_map(occurrence).filter(|period| period.end > after).collect()
    }

    fn starts_on(&self, date: Date) -> bool {
        let every_day = self.days.is_empty() && self.dates.is_empty();
        let weekday = date.weekday().to_monday_zero_offset();
        every_day || self.dates.contains(&date) || self.days.iter().any(|day| *day as i8 == weekday)
    }
}

impl Schedule {
    pub(super) fn validate(&self) -> Result<(), Error> {
        let zone = self.timezone.as_deref().map(TimeZone::get).transpose();
        zone.map(drop).map_err(|error| Error::invalid("schedule.timezone", error.to_string()))
    }

    /// The time zone of the window, the blackouts and the calendar weeks.
    #[must_use]
    pub fn zone(&self) -> TimeZone {
        self.timezone.as_deref().and_then(|name| TimeZone::get(name).ok()).unwrap_or_else(TimeZone::system)
    }

    /// The first blackout that overlaps the `length` of time from `start`, if any.
    #[must_use]
    pub fn blackout(&self, start: Timestamp, length: Duration) -> Option<Range<Timestamp>> {
        let days = i64::try_from(length.as_secs() / 86_400).unwrap_or(0) + 1;
        let end = start.checked_add(length).unwrap_or(Timestamp::MAX);
        self.blackouts(start, days).into_iter().filter(|period| period.start <= end).min_by_key(|period| period.start)
    }

    fn blackouts(&self, after: Timestamp, days: i64) -> Vec<Range<Timestamp>> {
        let zone = self.zone();
        self.blackouts.iter().flat_map(|blackout| blackout.occurrences(after, days, &zone)).collect()
    }

    /// Draws a start time from the current or next occurrence of the window, so that a drill of this `length` meets
    /// no blackout. `None` if blackouts cover that whole occurrence.
    ///
    /// # Errors
    /// No window is configured, or it does not open within the next week.
    pub fn draw(&self, now: Timestamp, length: Duration, random: &mut impl Rng) -> Result<Option<Timestamp>, Error> {
        let invalid = |problem| Error::invalid("schedule.window", problem);
        let window = self.window.as_ref().ok_or_else(|| invalid("is not set; set it in chaos.toml, or pass --now"))?;
        let open = window.occurrences(now, SEARCH_DAYS, &self.zone()).into_iter().next();
        let open = open.ok_or_else(|| invalid("does not open within the next week"))?;
        let blackouts = self.blackouts(now, SEARCH_DAYS + 2);
        let is_free = |start: &Timestamp| {
            let end = start.checked_add(length).unwrap_or(Timestamp::MAX);
            blackouts.iter().all(|blackout| blackout.end <= *start || blackout.start > end)
        };
        let seconds = std::iter::successors(Some(open.start.max(now)), |at| Some(*at + SignedDuration::from_secs(1)));
        let free: Vec<Timestamp> = seconds.take_while(|at| *at < open.end).filter(is_free).collect();
        Ok(free.choose(random).copied())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::SeedableRng;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn schedule(text: &str) -> Schedule {
        toml::from_str(&format!("timezone = \"Asia/Shanghai\"\n{text}")).unwrap()
    }

    /// A time in the week of Monday 2026-12-21, in Shanghai.
    fn at(day: u8, time: &str) -> Timestamp {
        format!("2026-12-{day}T{time}+08:00").parse().unwrap()
    }

    fn draws(schedule: &Schedule, now: Timestamp) -> Vec<Timestamp> {
        (0..50).filter_map(|seed| schedule.draw(now, 10 * MINUTE, &mut StdRng::seed_from_u64(seed)).unwrap()).collect()
    }

    #[test]
    fn start_times_spread_over_the_next_window_and_avoid_blackouts() {
        let schedule = schedule(
            r#"window = { days = ["sat"], from = "23:00", to = "01:00" }
               blackouts = [{ dates = ["2026-12-27"], from = "00:00", to = "00:30" }]"#,
        );
        let (before, after): (Vec<_>, Vec<_>) =
            draws(&schedule, at(21, "12:00")).into_iter().partition(|start| *start < at(27, "00:00"));
        assert!(before.len() > 10 && after.len() > 10);
        assert!(before.iter().all(|start| (at(26, "23:00")..at(26, "23:50")).contains(start)), "{before:?}");
        assert!(after.iter().all(|start| (at(27, "00:30")..at(27, "01:00")).contains(start)), "{after:?}");
        let late = draws(&schedule, at(27, "00:45"));
        assert!(late.len() == 50 && late.iter().all(|start| (at(27, "00:45")..at(27, "01:00")).contains(start)));
    }

    #[test]
    fn a_window_inside_a_blackout_has_no_start_time() {
        let text = "window = { from = \"10:00\", to = \"11:00\" }\nblackouts = [{ from = \"09:00\", to = \"15:00\" }]";
        assert_eq!(draws(&schedule(text), at(21, "08:00")), []);
    }

    #[test]
    fn a_blackout_also_blocks_a_drill_that_would_run_into_it() {
        let schedule = schedule(r#"blackouts = [{ days = ["mon"], from = "09:00", to = "15:30" }]"#);
        let blocked = |start| schedule.blackout(start, 10 * MINUTE).is_some();
        assert!(blocked(at(21, "08:55")) && blocked(at(21, "15:29")));
        assert!(!blocked(at(21, "08:45")) && !blocked(at(21, "15:30")) && !blocked(at(22, "10:00")));
    }
}
