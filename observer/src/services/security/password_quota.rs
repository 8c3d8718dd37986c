//! Limits how often users change their own passwords. It is the only change that needs no right, and each one is
//! audited and sent to every node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::access::UserName;
use quorate_proto::refusal::{Reason, Refusal};

const WINDOW: Duration = Duration::from_secs(3_600);
const CHANGES_PER_WINDOW: u32 = 5;

/// For each user, the end of its current window and its changes within it. Only a user with a password gets an entry.
#[derive(Debug, Default)]
pub(super) struct PasswordQuota(Mutex<BTreeMap<UserName, (Instant, u32)>>);

impl PasswordQuota {
    /// Refuses with `LIMIT_EXCEEDED` if the user has used up its changes.
    pub(super) fn check(&self, user: &UserName, now: Instant) -> Result<(), Refusal> {
        if self.current(now).get(user).is_none_or(|(_, changes)| *changes < CHANGES_PER_WINDOW) {
            return Ok(());
        }
        let what = format!("users may change their own password {CHANGES_PER_WINDOW} times per hour");
        Err(Refusal::new(Reason::LimitExceeded, what, user.as_str(), "wait, or ask an admin to set the password"))
    }

    pub(super) fn charge(&self, user: UserName, now: Instant) {
        self.current(now).entry(user).or_insert((now + WINDOW, 0)).1 += 1;
    }

    fn current(&self, now: Instant) -> MutexGuard<'_, BTreeMap<UserName, (Instant, u32)>> {
        let mut windows = self.0.lock();
        windows.retain(|_, (end, _)| *end > now);
        windows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_five_changes_per_hour() {
        let (quota, start) = (PasswordQuota::default(), Instant::now());
        let [alice, bob] = ["alice", "bob"].map(|name| name.parse::<UserName>().unwrap());
        for _ in 0..5 {
            quota.check(&alice, start).unwrap();
            quota.charge(alice.clone(), start);
        }
        assert_eq!(quota.check(&alice, start + WINDOW / 2).unwrap_err().reason, Reason::LimitExceeded);
        assert!(quota.check(&bob, start).is_ok() && quota.check(&alice, start + WINDOW).is_ok());
    }
}
