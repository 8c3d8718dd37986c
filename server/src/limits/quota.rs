//! Quotas: a rate in bytes per second, and a limit on the bytes in flight.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::time::BootTime;

/// A client may run ahead of its rate by this much.
const BURST: Duration = Duration::from_millis(250);
/// A client that is ahead of its rate asks again after this long at most, because the quota may be raised meanwhile.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Retry delay for a client that has too many bytes in flight.
const IN_FLIGHT_DELAY: Duration = Duration::from_millis(100);
/// Idle accounts are dropped once there are this many accounts.
const MAX_ACCOUNTS: usize = 4_096;

/// The limits of one client. Zero means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// The sustained rate.
    pub bytes_per_second: u64,
    /// Bytes in flight.
    pub max_bytes: u64,
}

impl Quota {
    /// The time that `bytes` take at this rate. Zero if the rate is unlimited.
    fn duration_of(self, bytes: u64) -> Duration {
        let nanos = (u128::from(bytes) * 1_000_000_000).checked_div(self.bytes_per_second.into()).unwrap_or(0);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// A quota that can change while accounts use it. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedQuota {
    bytes_per_second: Arc<AtomicU64>,
    max_bytes: Arc<AtomicU64>,
}

impl SharedQuota {
    /// Changes the quota of all its accounts.
    pub fn set(&self, quota: Quota) {
        self.bytes_per_second.store(quota.bytes_per_second, Ordering::Relaxed);
        self.max_bytes.store(quota.max_bytes, Ordering::Relaxed);
    }

    fn get(&self) -> Quota {
        let load = |value: &AtomicU64| value.load(Ordering::Relaxed);
        Quota { bytes_per_second: load(&self.bytes_per_second), max_bytes: load(&self.max_bytes) }
    }
}

impl From<Quota> for SharedQuota {
    fn from(quota: Quota) -> Self {
        let shared = Self::default();
        shared.set(quota);
        shared
    }
}

/// One account per principal, all with the same quota.
#[derive(Debug)]
pub struct QuotaAccounts {
    quota: SharedQuota,
    accounts: Mutex<HashMap<String, Arc<QuotaAccount>>>,
}

impl QuotaAccounts {
    /// Starts without accounts.
    #[must_use]
    pub fn new(quota: impl Into<SharedQuota>) -> Self {
        Self { quota: quota.into(), accounts: Mutex::default() }
    }

    /// Returns the principal's account, and creates it if necessary.
    pub fn account(&self, principal: &str, now: BootTime) -> Arc<QuotaAccount> {
        let mut accounts = self.accounts.lock();
        if let Some(account) = accounts.get(principal) {
            return Arc::clone(account);
        }
        if accounts.len() >= MAX_ACCOUNTS {
            accounts.retain(|_, account| Arc::strong_count(account) > 1 || !account.is_idle(now));
        }
        let account = Arc::new(QuotaAccount::new(self.quota.clone()));
        accounts.insert(principal.to_owned(), Arc::clone(&account));
        account
    }
}

#[derive(Debug, Default)]
struct State {
    /// The quota at the last use.
    quota: Quota,
    /// When the bytes charged so far would have been sent at the quota's rate.
    paid_until: BootTime,
    in_flight: u64,
}

/// One client's use of its quota.
#[derive(Debug)]
pub struct QuotaAccount {
    quota: SharedQuota,
    state: Mutex<State>,
}

/// The limit that a request would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaExceeded {
    /// [`Quota::bytes_per_second`].
    Rate {
        /// The configured rate.
        limit: u64,
        /// When the client should try again.
        retry_after: Duration,
    },
    /// [`Quota::max_bytes`].
    InFlight {
        /// The configured number of bytes.
        limit: u64,
        /// The suggested delay.
        retry_after: Duration,
    },
}

impl QuotaAccount {
    /// An unused account.
    #[must_use]
    pub fn new(quota: SharedQuota) -> Self {
        Self { quota, state: Mutex::default() }
    }

    /// Locks the state. A change of the quota cancels the debt, so that raising a rate helps at once.
    fn state(&self) -> MutexGuard<'_, State> {
        let (mut state, quota) = (self.state.lock(), self.quota.get());
        if state.quota != quota {
            (state.quota, state.paid_until) = (quota, BootTime::ZERO);
        }
        state
    }

    /// Whether the account is indistinguishable from a new one.
    fn is_idle(&self, now: BootTime) -> bool {
        let state = self.state();
        state.in_flight == 0 && state.paid_until <= now
    }

    /// How long the client must wait before it asks again, at most one second. `None` if it is within its rate.
    #[must_use]
    pub fn delay(&self, now: BootTime) -> Option<Duration> {
        let ahead = self.state().paid_until.since(now);
        Some(ahead.saturating_sub(BURST).min(MAX_DELAY)).filter(|delay| !delay.is_zero())
    }

    /// Charges `bytes` to the rate.
    pub fn charge(&self, bytes: u64, now: BootTime) {
        if self.quota.get().bytes_per_second > 0 {
            let mut state = self.state();
            state.paid_until = state.paid_until.max(now) + state.quota.duration_of(bytes);
        }
    }

    /// Charges `bytes` to the rate, and counts them as in flight until the permit is dropped. A single request always
    /// fits the in-flight limit, whatever its size.
    ///
    /// # Errors
    /// The limit that was reached. Nothing is charged.
    pub fn acquire(self: &Arc<Self>, bytes: u64, now: BootTime) -> Result<QuotaPermit, QuotaExceeded> {
        if let Some(retry_after) = self.delay(now) {
            return Err(QuotaExceeded::Rate { limit: self.quota.get().bytes_per_second, retry_after });
        }
        {
            let (mut state, limit) = (self.state(), self.quota.get().max_bytes);
            if limit > 0 && state.in_flight > 0 && state.in_flight + bytes > limit {
                return Err(QuotaExceeded::InFlight { limit, retry_after: IN_FLIGHT_DELAY });
            }
            state.in_flight += bytes;
        }
        self.charge(bytes, now);
        Ok(QuotaPermit { account: Arc::clone(self), bytes })
    }
}

/// Counts a request's bytes as in flight until it is dropped.
#[derive(Debug)]
pub struct QuotaPermit {
    account: Arc<QuotaAccount>,
    bytes: u64,
}

impl QuotaPermit {
    /// Also reverses the charge to the rate. For a request that was refused and certainly not applied.
    pub fn refund(self) {
        let mut state = self.account.state();
        state.paid_until = state.paid_until - state.quota.duration_of(self.bytes);
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        self.account.state().in_flight -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootTime = BootTime(5_000_000_000);

    #[test]
    fn a_principal_gets_its_rate_and_a_retry_delay() {
        let accounts = QuotaAccounts::new(Quota { bytes_per_second: 1_000_000, max_bytes: 0 });
        let (mut now, mut sent) = (START, 0);
        let account = accounts.account("a", now);
        while now < START + Duration::from_secs(10) {
            match account.acquire(10_000, now) {
                Ok(_) => sent += 10_000,
                Err(QuotaExceeded::Rate { limit: 1_000_000, retry_after }) => now += retry_after,
                Err(other) => panic!("{other:?}"),
            }
        }
        assert!((10_000_000..=10_300_000).contains(&sent), "{sent}");
        assert!(accounts.account("b", now).acquire(10_000, now).is_ok(), "each principal has its own account");
        assert!(Arc::ptr_eq(&accounts.account("a", now), &account), "a principal's connections share one account");
    }

    #[test]
    fn a_changed_quota_applies_to_existing_accounts_and_cancels_their_debt() {
        let quota = SharedQuota::default();
        let account = QuotaAccounts::new(quota.clone()).account("a", START);
        quota.set(Quota { bytes_per_second: 1, max_bytes: 0 });
        account.acquire(1_000, START).expect("the first");
        assert!(account.acquire(1, START).is_err());
        assert_eq!(account.delay(START), Some(MAX_DELAY), "a waiting client notices the change soon");
        quota.set(Quota { bytes_per_second: 1_000_000, max_bytes: 0 });
        assert!(account.acquire(1, START).is_ok());
    }

    #[test]
    fn a_definite_refusal_is_refunded() {
        let accounts = QuotaAccounts::new(Quota { bytes_per_second: 1_000, max_bytes: 0 });
        let account = accounts.account("a", START);
        for _ in 0..100 {
            account.acquire(250, START).expect("nothing was used").refund();
        }
        let kept = account.acquire(900, START).expect("the first");
        drop(kept);
        assert!(account.acquire(1, START).is_err());
        assert_eq!(account.state().in_flight, 0);
    }

    #[test]
    fn bytes_in_flight_are_bounded_and_a_single_request_always_fits() {
        let accounts = QuotaAccounts::new(Quota { bytes_per_second: 0, max_bytes: 100 });
        let account = accounts.account("a", START);
        let large = account.acquire(500, START).expect("the first fits");
        assert_eq!(
            account.acquire(1, START).err(),
            Some(QuotaExceeded::InFlight { limit: 100, retry_after: IN_FLIGHT_DELAY })
        );
        drop(large);
        let _held = (account.acquire(60, START).unwrap(), account.acquire(40, START).unwrap());
        assert!(account.acquire(1, START).is_err());
    }

    #[test]
    fn only_idle_accounts_are_dropped() {
        let accounts = QuotaAccounts::new(Quota { bytes_per_second: 1, max_bytes: 0 });
        accounts.account("owes", START).charge(100, START);
        let used = accounts.account("used", START);
        for n in 0..MAX_ACCOUNTS * 3 {
            accounts.account(&n.to_string(), START);
        }
        assert!(accounts.accounts.lock().len() <= MAX_ACCOUNTS + 1);
        assert!(accounts.account("owes", START).delay(START).is_some());
        assert!(Arc::ptr_eq(&used, &accounts.account("used", START)));
    }
}
