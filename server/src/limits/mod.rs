//! What one client may take of the node: bytes a second, and bytes that are on their way.
//!
//! Publishes count for their principal, which is refused `QUOTA` beyond its bounds. What is on its way counts for the connection, too
//! (`flow/connection.rs`), and answers that nobody has taken yet for the node (`flow/room.rs`, `flow/oversize.rs`).

mod byte_semaphore;
mod connection;
mod oversize;
mod response_budget;
mod socket_control;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_proto::time::BootTime;

pub use byte_semaphore::{Arrived, Arriving};
pub use connection::{Call, Connection, Line};
pub use oversize::{Held, Oversize};
pub use response_budget::{Room, Share};
pub use socket_control::Link;

/// What was not spent can be spent later, but not more than of so long.
const SAVED: Duration = Duration::from_millis(250);
/// Who has too much on its way asks again after this long.
const LATER: Duration = Duration::from_millis(100);
/// So many clients are kept before those at rest are forgotten.
const CLIENTS: usize = 4_096;

/// Bounds of one client; 0 = none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// Bytes a second.
    pub bytes_per_second: u64,
    /// Bytes that are on their way.
    pub max_bytes: u64,
}

impl Quota {
    /// So long take these bytes at the rate; nothing without one.
    fn span_of(self, bytes: u64) -> Duration {
        let nanos = (u128::from(bytes) * 1_000_000_000).checked_div(self.bytes_per_second.into()).unwrap_or(0);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// What is as good as new once its client leaves it alone.
pub trait Rests {
    /// Whether that is so.
    fn rests(&self, now: BootTime) -> bool;
}

/// What is kept of each client, by name.
pub struct Clients<T> {
    make: Box<dyn Fn() -> T + Send + Sync>,
    known: Mutex<HashMap<String, Arc<T>>>,
}

impl<T: Rests> Clients<T> {
    /// `make`: a client that is new.
    pub fn new(make: impl Fn() -> T + Send + Sync + 'static) -> Self {
        Self { make: Box::new(make), known: Mutex::default() }
    }

    /// What is kept of this one.
    pub fn of(&self, name: &str, now: BootTime) -> Arc<T> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = known.get(name) {
            return Arc::clone(client);
        }
        if known.len() >= CLIENTS {
            known.retain(|_, client| Arc::strong_count(client) > 1 || !client.rests(now));
        }
        let client = Arc::new((self.make)());
        known.insert(name.to_owned(), Arc::clone(&client));
        client
    }
}

#[derive(Debug, Default)]
struct State {
    /// When everything taken so far has had its time.
    paid: BootTime,
    taken: u64,
}

/// What one client takes.
#[derive(Debug)]
pub struct Account {
    quota: Quota,
    state: Mutex<State>,
}

/// Why something is refused, and when it makes sense again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overdrawn {
    /// Too many bytes a second: the bound.
    Rate(u64, Duration),
    /// Too many bytes on their way: the bound.
    Taken(u64, Duration),
}

impl Rests for Account {
    fn rests(&self, now: BootTime) -> bool {
        let state = self.state();
        state.taken == 0 && state.paid <= now
    }
}

impl Account {
    /// One with this quota that took nothing yet.
    #[must_use]
    pub fn new(quota: Quota) -> Self {
        Self { quota, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Every critical section leaves it whole.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Until when to wait before anything more is spent; `None`: it is due.
    #[must_use]
    pub fn wait(&self, now: BootTime) -> Option<Duration> {
        let ahead = self.state().paid.since(now);
        Some(ahead.saturating_sub(SAVED)).filter(|wait| !wait.is_zero())
    }

    /// Counts what was sent.
    pub fn spend(&self, bytes: u64, now: BootTime) {
        if self.quota.bytes_per_second > 0 {
            let mut state = self.state();
            state.paid = state.paid.max(now) + self.quota.span_of(bytes);
        }
    }

    /// Takes `bytes` until what it returns is dropped. One request always fits, whatever its size.
    ///
    /// # Errors
    /// [`Overdrawn`]: nothing was taken.
    pub fn take(self: &Arc<Self>, bytes: u64, now: BootTime) -> Result<Taken, Overdrawn> {
        if let Some(wait) = self.wait(now) {
            return Err(Overdrawn::Rate(self.quota.bytes_per_second, wait));
        }
        {
            let mut state = self.state();
            let most = self.quota.max_bytes;
            if most > 0 && state.taken > 0 && state.taken + bytes > most {
                return Err(Overdrawn::Taken(most, LATER));
            }
            state.taken += bytes;
        }
        self.spend(bytes, now);
        Ok(Taken { account: Arc::clone(self), bytes })
    }
}

/// Bytes of a client that are on their way.
#[derive(Debug)]
pub struct Taken {
    account: Arc<Account>,
    bytes: u64,
}

impl Taken {
    /// It was refused for good: its bytes are no use of the rate.
    pub fn give_back(self) {
        let mut state = self.account.state();
        state.paid = state.paid - self.account.quota.span_of(self.bytes);
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.account.state().taken -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootTime = BootTime(5_000_000_000);

    fn accounts(quota: Quota) -> Clients<Account> {
        Clients::new(move || Account::new(quota))
    }

    #[test]
    fn a_principal_gets_its_rate_and_is_told_when_to_come_back() {
        let accounts = accounts(Quota { bytes_per_second: 1_000_000, max_bytes: 0 });
        let (mut now, mut sent) = (START, 0);
        let account = accounts.of("a", now);
        while now < START + Duration::from_secs(10) {
            match account.take(10_000, now) {
                Ok(_) => sent += 10_000,
                Err(Overdrawn::Rate(1_000_000, wait)) => now += wait,
                Err(other) => panic!("{other:?}"),
            }
        }
        assert!((10_000_000..=10_300_000).contains(&sent), "{sent}");
        assert!(accounts.of("b", now).take(10_000, now).is_ok(), "another one has its own");
        assert!(Arc::ptr_eq(&accounts.of("a", now), &account), "another connection of his has the same");
    }

    #[test]
    fn what_is_refused_for_good_costs_nothing_of_the_rate() {
        let accounts = accounts(Quota { bytes_per_second: 1_000, max_bytes: 0 });
        let account = accounts.of("a", START);
        for _ in 0..100 {
            account.take(250, START).expect("nothing was used").give_back();
        }
        let kept = account.take(900, START).expect("the first");
        drop(kept);
        assert!(account.take(1, START).is_err());
        assert_eq!(account.state().taken, 0);
    }

    #[test]
    fn what_is_on_its_way_is_bounded_and_one_request_always_fits() {
        let accounts = accounts(Quota { bytes_per_second: 0, max_bytes: 100 });
        let account = accounts.of("a", START);
        let large = account.take(500, START).expect("the first fits");
        assert_eq!(account.take(1, START).err(), Some(Overdrawn::Taken(100, LATER)));
        drop(large);
        let _held = (account.take(60, START).unwrap(), account.take(40, START).unwrap());
        assert!(account.take(1, START).is_err());
    }

    #[test]
    fn accounts_at_rest_are_forgotten_and_no_others() {
        let accounts = accounts(Quota { bytes_per_second: 1, max_bytes: 0 });
        accounts.of("owes", START).spend(100, START);
        let used = accounts.of("used", START);
        for n in 0..CLIENTS * 3 {
            accounts.of(&n.to_string(), START);
        }
        assert!(accounts.known.lock().unwrap().len() <= CLIENTS + 1);
        assert!(accounts.of("owes", START).wait(START).is_some());
        assert!(Arc::ptr_eq(&used, &accounts.of("used", START)));
    }
}
