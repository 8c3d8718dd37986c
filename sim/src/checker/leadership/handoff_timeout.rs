//! Invariant: a planned handoff holds publishes for at most one second, even if the target never takes over (protocol
//! H2).

use std::time::Duration;

use quorate_proto::ids::{NodeId, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "a handoff holds publishes for at most a second";

/// The handoff timeout plus one tick.
const MAX_HOLD: Duration = Duration::from_millis(1_200);

/// Checks how long `node` has held the publishes of `group`, not counting time that it was paused.
///
/// # Errors
/// The time exceeds the handoff timeout.
pub fn check(now: Instant, node: NodeId, group: RaftGroupId, held: Duration) -> Result<(), Violation> {
    if held <= MAX_HOLD {
        return Ok(());
    }
    Err(Violation::new(NAME, now, format!("{node} has held publishes of {group} for {held:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_and_a_tick_are_allowed() {
        let check = |held| check(Instant(0), NodeId(1), RaftGroupId(2), held);
        assert!(check(MAX_HOLD).is_ok() && check(MAX_HOLD + Duration::from_millis(1)).is_err());
    }
}
