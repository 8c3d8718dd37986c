//! Invariant: a handoff never targets a node that has been paused or down for long enough to be detected (protocol H1).

use std::time::Duration;

use quorate_proto::ids::{NodeId, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "a handoff target is running";

/// Maximum detection time. A candidate's report may be 700 ms old, and may have been delayed in the network.
const DETECTION_TIME: Duration = Duration::from_millis(2_500);

/// Checks the start of a handoff to a node that has been paused or down for the given time.
///
/// # Errors
/// The observers should have detected that.
pub fn check(now: Instant, group: RaftGroupId, to: NodeId, stopped_for: Duration) -> Result<(), Violation> {
    if stopped_for <= DETECTION_TIME {
        return Ok(());
    }
    Err(Violation::new(
        NAME,
        now,
        format!("{group} is handed off to {to}, which has been paused or down for {stopped_for:?}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_undetectable_pause_is_allowed() {
        let judge = |stopped_for| check(Instant(0), RaftGroupId(2), NodeId(1), stopped_for);
        assert!(judge(Duration::ZERO).is_ok() && judge(DETECTION_TIME).is_ok());
        assert!(judge(DETECTION_TIME + Duration::from_millis(1)).is_err());
    }
}
