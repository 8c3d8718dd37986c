//! Keeps refused credentials from being sent again and again. Servers limit the failed logins of an address, so a
//! client with an old password would otherwise lock out the other clients on its host.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::refusal::Refusal;
use tokio::time::Instant;
use tonic::codegen::http::HeaderValue;

/// The first wait after a refusal. It doubles with each further one.
const WAIT_MIN: Duration = Duration::from_secs(2);
/// The longest wait.
const WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Lockout {
    header: HeaderValue,
    refusal: Refusal,
    wait: Duration,
    until: Instant,
}

/// The last refusal of each server that has not accepted a login since.
#[derive(Debug, Default)]
pub(super) struct Lockouts(BTreeMap<String, Lockout>);

impl Lockouts {
    /// Repeats the server's refusal if it is too early to send it this header again.
    pub(super) fn check(&self, now: Instant, address: &str, header: &HeaderValue) -> Result<(), Refusal> {
        let current = self.0.get(address).filter(|lockout| lockout.header == *header && now < lockout.until);
        current.map_or(Ok(()), |lockout| Err(lockout.refusal.clone()))
    }

    pub(super) fn on_refused(&mut self, now: Instant, address: &str, header: HeaderValue, refusal: Refusal) {
        let wait = match self.0.get(address).filter(|lockout| lockout.header == header) {
            // Concurrent calls count as one attempt.
            Some(lockout) if now < lockout.until => return,
            Some(lockout) => (lockout.wait * 2).min(WAIT_MAX),
            None => WAIT_MIN,
        };
        self.0.insert(address.to_owned(), Lockout { header, refusal, wait, until: now + wait });
    }

    pub(super) fn on_accepted(&mut self, address: &str) {
        self.0.remove(address);
    }
}
