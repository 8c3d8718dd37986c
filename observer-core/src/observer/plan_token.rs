//! Plan tokens for dangerous operations.
//!
//! The first call returns a preview and a token. A second call with that token executes the operation, provided that
//! nothing relevant has changed. The token is a hash of the plan's *basis* (the facts that the preview depends on) and
//! of the minute of cluster time. It needs no storage, so any observer leader can check it, also after a restart.

use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

/// A token is valid for this many minutes.
const VALID_MINUTES: i64 = 10;
const MINUTE_US: i64 = 60_000_000;

/// The token of a plan that is shown at cluster time `time`.
pub fn issue(basis: &str, time: LogTime) -> String {
    token_in(basis, time.0.div_euclid(MINUTE_US))
}

/// Refuses with `PLAN_STALE` unless `token` was recently issued for `basis`. `hint` says what may have changed.
pub fn verify(token: &str, basis: &str, time: LogTime, subject: &str, hint: &str) -> Result<(), Refusal> {
    let (given, minute) = (token.trim().to_uppercase(), time.0.div_euclid(MINUTE_US));
    if (0..=VALID_MINUTES).any(|ago| token_in(basis, minute - ago) == given) {
        return Ok(());
    }
    let what = format!("plan {token} no longer matches what would happen ({hint})");
    let action = "call again without a plan, and review the new preview";
    Err(Refusal::new(Reason::PlanStale, what, subject, action))
}

fn token_in(basis: &str, minute: i64) -> String {
    let digest = blake3::hash(format!("{basis} minute {minute}").as_bytes()).to_hex();
    let digits = digest.as_str()[..6].to_uppercase();
    format!("{}-{}", &digits[..4], &digits[4..])
}
