//! Invariant: a jump of the wall clocks only raises an alarm (protocol W5). Log time advances as if nothing had
//! happened, and no key or record expires early, whether or not an operator accepts the new time.

use std::time::Duration;

use quorate_proto::ids::RaftGroupId;
use quorate_proto::time::LogTime;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "clock jumps expire nothing";

/// Tolerance for wall-clock skew and for the age of the entries that a replica applies last.
const TOLERANCE: Duration = Duration::from_secs(40);

/// Checks an entry's log time. `trusted` holds the offsets, in microseconds, of the wall clocks that an operator trusts
/// or has trusted.
///
/// # Errors
/// The log time is not close to any trusted clock.
pub fn log_time(now: Instant, group: RaftGroupId, time: LogTime, trusted: &[i64]) -> Result<(), Violation> {
    let near = |offset_us: &i64| {
        let true_time = now.wall(*offset_us);
        true_time.since(time).max(time.since(true_time)) <= TOLERANCE
    };
    if trusted.iter().any(near) {
        return Ok(());
    }
    let what = format!("{group} has an entry with {time:?}, but the true time is {:?}", now.wall(trusted[0]));
    Err(Violation::new(NAME, now, what))
}

/// Checks that something was allowed to expire.
///
/// # Errors
/// The cluster was never suspended, so nothing can be old enough.
pub fn check_expired(now: Instant, what: &str, suspended: bool) -> Result<(), Violation> {
    match suspended {
        true => Ok(()),
        false => Err(Violation::new(NAME, now, format!("{what} has expired, but nothing is a day old"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_time_must_be_close_to_a_trusted_clock() {
        let (now, hour) = (Instant(20_000_000_000), 3_600_000_000);
        let check = |offset_us, trusted: &[i64]| log_time(now, RaftGroupId(2), now.wall(offset_us), trusted).is_ok();
        assert!(check(-2_000_000, &[0]) && check(25 * hour, &[0, 25 * hour]));
        assert!(!check(25 * hour, &[0]) && !check(-26 * hour, &[0]));
        assert!(check_expired(now, "a key", true).is_ok() && check_expired(now, "a key", false).is_err());
    }
}
