//! Logs and counts failed handshakes and refused identities. A misconfigured peer retries ten times a second, so the
//! same line is logged at most once in 10 s.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_tls::HandshakeError;

const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of distinct lines per interval.
const LINES_MAX: usize = 256;

fn warn(line: String) {
    static LOGGED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    let mut logged = LOGGED.lock();
    logged.retain(|_, at| at.elapsed() < REPEAT_INTERVAL);
    if logged.len() < LINES_MAX && !logged.contains_key(&line) {
        logged.insert(line.clone(), Instant::now());
        drop(logged);
        tracing::warn!("{line}");
    }
}

/// A connection that merely broke is ignored, because load balancers probe ports that way.
pub(super) fn incoming_handshake(listener: &'static str, from: IpAddr, error: &HandshakeError) {
    if error.is_permanent() {
        metrics::counter!("quorate_tls_handshake_failures_total", "listener" => listener).increment(1);
        warn(format!("{listener} connection from {from}: {error}"));
    }
}

pub(super) fn outgoing_handshake(to: &str, error: &HandshakeError) {
    if error.is_permanent() {
        metrics::counter!("quorate_tls_handshake_failures_total", "listener" => "outgoing").increment(1);
        warn(format!("connection to {to}: {error}"));
    }
}

/// A connection was closed before it had authenticated. `reason` is `timeout` or `evicted`.
pub(super) fn unauthenticated(listener: &'static str, reason: &'static str) {
    metrics::counter!("quorate_connections_unauthenticated_total", "listener" => listener, "reason" => reason)
        .increment(1);
}

/// A message named a sender other than the one that its connection belongs to.
pub fn impersonation(from: &dyn Display, reason: &str) {
    metrics::counter!("quorate_impersonations_total").increment(1);
    warn(format!("refused a message from {from}: {reason}"));
}
