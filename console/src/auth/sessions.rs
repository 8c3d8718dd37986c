//! Sessions live in memory, so a restart of the observer ends them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use maud::Markup;
use parking_lot::Mutex;
use quorate_client::{Client, ConnectError, SecurityConfig};
use tokio::sync::OnceCell;

use crate::Console;

/// A session ends after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// A session ends this long after its login.
const LIFETIME: Duration = Duration::from_secs(12 * 3_600);
/// Beyond this many sessions, a login ends the least recently used one.
const SESSIONS_MAX: usize = 128;
/// The same for one principal, so that one user cannot end the sessions of all others.
const SESSIONS_PER_PRINCIPAL_MAX: usize = 8;
/// The number of results of actions that a session keeps until they are shown.
const NOTICES_MAX: usize = 16;

/// One user's connection to the cluster.
pub struct Session {
    pub client: Client,
    /// `None` on a plaintext cluster.
    pub principal: Option<String>,
    csrf_token: String,
    notices: Mutex<VecDeque<(u64, Markup)>>,
}

impl Session {
    fn new(client: Client, principal: Option<String>) -> Arc<Self> {
        Arc::new(Self { client, principal, csrf_token: new_token(), notices: Mutex::default() })
    }

    pub fn csrf_token(&self) -> &str {
        &self.csrf_token
    }

    /// Compares in constant time.
    pub fn has_csrf_token(&self, token: &str) -> bool {
        blake3::hash(token.as_bytes()) == blake3::hash(self.csrf_token.as_bytes())
    }

    /// Keeps the result of an action for the next page. A link carries only its ID, so it cannot forge the text.
    pub fn add_notice(&self, notice: Markup) -> u64 {
        let (mut notices, id) = (self.notices.lock(), rand::random());
        notices.truncate(NOTICES_MAX - 1);
        notices.push_front((id, notice));
        id
    }

    pub fn take_notice(&self, id: u64) -> Option<Markup> {
        let mut notices = self.notices.lock();
        let position = notices.iter().position(|(known, _)| *known == id)?;
        notices.remove(position).map(|(_, notice)| notice)
    }
}

struct Entry {
    session: Arc<Session>,
    expiry: Expiry,
}

/// Decides when a session ends.
struct Expiry {
    created: Instant,
    last_used: Instant,
}

impl Expiry {
    fn new(now: Instant) -> Self {
        Self { created: now, last_used: now }
    }

    fn is_valid(&self, now: Instant) -> bool {
        now < self.created + LIFETIME && now < self.last_used + IDLE_TIMEOUT
    }

    /// Notes a request. Returns false if the session has already ended.
    fn renew(&mut self, now: Instant) -> bool {
        let is_valid = self.is_valid(now);
        if is_valid {
            self.last_used = now;
        }
        is_valid
    }
}

#[derive(Default)]
pub struct Sessions {
    /// By the hash of the cookie's token, so that the time of a lookup reveals nothing about a token.
    logged_in: Mutex<HashMap<blake3::Hash, Entry>>,
    anonymous: OnceCell<Arc<Session>>,
}

impl Sessions {
    /// The one session that all browsers share on a plaintext cluster. The first request connects it.
    pub async fn anonymous(&self, console: &Console) -> Result<Arc<Session>, ConnectError> {
        let connect = || async { Ok(Session::new(console.connect(SecurityConfig::default()).await?, None)) };
        self.anonymous.get_or_try_init(connect).await.cloned()
    }

    /// Starts a session, and returns the token for its cookie.
    pub fn insert(&self, client: Client, principal: String) -> String {
        let (session, token, now) = (Session::new(client, Some(principal)), new_token(), Instant::now());
        let mut entries = self.logged_in.lock();
        evict(&mut entries, SESSIONS_PER_PRINCIPAL_MAX, |entry| entry.session.principal == session.principal);
        evict(&mut entries, SESSIONS_MAX, |_| true);
        entries.insert(blake3::hash(token.as_bytes()), Entry { session, expiry: Expiry::new(now) });
        token
    }

    pub fn find(&self, token: &str) -> Option<Arc<Session>> {
        let mut entries = self.logged_in.lock();
        let entry = entries.get_mut(&blake3::hash(token.as_bytes()))?;
        entry.expiry.renew(Instant::now()).then(|| Arc::clone(&entry.session))
    }

    pub fn remove(&self, session: &Arc<Session>) {
        self.logged_in.lock().retain(|_, entry| !Arc::ptr_eq(&entry.session, session));
    }

    pub fn drop_expired(&self) {
        self.logged_in.lock().retain(|_, entry| entry.expiry.is_valid(Instant::now()));
    }
}

/// Removes the least recently used of the selected entries if there are `limit` of them.
fn evict(entries: &mut HashMap<blake3::Hash, Entry>, limit: usize, select: impl Fn(&Entry) -> bool) {
    let selected = || entries.iter().filter(|(_, entry)| select(entry));
    let oldest = selected().min_by_key(|(_, entry)| entry.expiry.last_used).map(|(key, _)| *key);
    if let Some(key) = oldest.filter(|_| selected().count() >= limit) {
        entries.remove(&key);
    }
}

/// 256 bits from a cryptographically secure generator.
fn new_token() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_session_ends_and_a_late_request_does_not_revive_it() {
        let login = Instant::now();
        let mut expiry = Expiry::new(login);
        assert!(!expiry.renew(login + IDLE_TIMEOUT));
        assert!(!expiry.renew(login + IDLE_TIMEOUT + Duration::from_secs(1)));
    }

    #[test]
    fn requests_extend_a_session_only_up_to_its_lifetime() {
        let (login, step) = (Instant::now(), IDLE_TIMEOUT / 2);
        let mut expiry = Expiry::new(login);
        let ended = (1..1_000).map(|n| step * n).find(|age| !expiry.renew(login + *age));
        assert_eq!(ended, Some(LIFETIME));
    }
}
