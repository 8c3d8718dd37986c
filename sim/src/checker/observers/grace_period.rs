//! Invariant: a setting that keeps less is not enforced during its grace period, which outlasts a run (protocol W7).

use quorate_consensus::directory::Directory;
use quorate_proto::control::Retention;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "grace period";

/// Checks a directory whose topics were created with the settings `original`.
///
/// # Errors
/// A topic keeps less than that.
pub fn check(now: Instant, directory: &Directory, original: Retention) -> Result<(), Violation> {
    match directory.topics().find(|topic| topic.retention.keeps_less_than(original)) {
        Some(topic) => Err(Violation::new(NAME, now, format!("{} keeps records {}", topic.name, topic.retention))),
        None => Ok(()),
    }
}
