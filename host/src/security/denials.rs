//! Counts, logs and forwards denials and failed logins. Strangers can cause them, so all but the count is rate-limited.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use quorate_proto::groups::truncate;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::{AuditChain, AuditRecord};
use tokio::sync::mpsc;

use super::throttle::{network_of, Throttle};

/// One principal at one address is reported 10 times in a row, and then once per 6 s.
const PER_CALLER: (u32, Duration) = (10, Duration::from_secs(6));
/// A process reports 50 denials in a row, and then one per second.
const PER_PROCESS: (u32, Duration) = (50, Duration::from_secs(1));
/// Capacity of the queue to the audit log.
const QUEUE: usize = 64;
/// Each text of a report is truncated to this many bytes.
const TEXT_MAX: usize = 400;

/// A call that was refused for its credentials or its rights. Its texts are bounded, and have no control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The caller. After a failed login it is only what the caller claimed, or `unknown`.
    pub principal: String,
    /// The caller's IP address and port.
    pub address: SocketAddr,
    /// The call, such as `/quorate.v1.Log/Fetch`.
    pub operation: String,
    /// `UNAUTHENTICATED` or `FORBIDDEN`.
    pub reason: Reason,
    /// What was wrong.
    pub message: String,
    /// The number of denials since the previous report that were not reported.
    pub suppressed: u64,
}

impl Denial {
    /// Its audit record, with the current time. The observers add the reporting node.
    pub(super) fn into_record(self) -> AuditRecord {
        let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        AuditRecord {
            chain: AuditChain::Denials.into(),
            at_us: i64::try_from(since_epoch.as_micros()).unwrap_or(i64::MAX),
            principal: self.principal,
            address: self.address.to_string(),
            operation: self.operation,
            result: self.reason.as_str().to_owned(),
            effect: self.message,
            suppressed: self.suppressed,
            ..AuditRecord::default()
        }
    }
}

#[derive(Debug)]
struct State {
    per_caller: Throttle<(IpAddr, String)>,
    per_process: Throttle<()>,
    suppressed: u64,
    receiver: Option<mpsc::Receiver<Denial>>,
}

#[derive(Debug)]
pub(super) struct Denials {
    sender: mpsc::Sender<Denial>,
    state: Mutex<State>,
}

impl Denials {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let (per_caller, per_process) = (Throttle::new(PER_CALLER), Throttle::new(PER_PROCESS));
        Self { sender, state: Mutex::new(State { per_caller, per_process, suppressed: 0, receiver: Some(receiver) }) }
    }

    pub(super) fn take_receiver(&self) -> Option<mpsc::Receiver<Denial>> {
        self.state.lock().receiver.take()
    }

    /// Ignores refusals for other reasons.
    pub(super) fn report(&self, principal: &str, address: SocketAddr, operation: &str, refusal: &Refusal) {
        let reason = refusal.reason;
        if !matches!(reason, Reason::Unauthenticated | Reason::Forbidden) {
            return;
        }
        metrics::counter!("quorate_access_denied_total", "reason" => reason.as_str()).increment(1);
        let (principal, now) = (printable(principal), Instant::now());
        let caller = (network_of(address.ip()), principal.clone());
        let mut state = self.state.lock();
        if state.per_caller.delay(&caller, now).is_some() || state.per_process.delay(&(), now).is_some() {
            state.suppressed += 1;
            return;
        }
        state.per_caller.charge(caller, now);
        state.per_process.charge((), now);
        let (operation, message, suppressed) = (printable(operation), printable(&refusal.message), state.suppressed);
        let event = if reason == Reason::Forbidden { "access denied" } else { "login failed" };
        tracing::warn!(%principal, %address, %operation, suppressed, "{event}: {message}");
        let sent = self.sender.try_send(Denial { principal, address, operation, reason, message, suppressed });
        state.suppressed = if sent.is_ok() { 0 } else { suppressed + 1 };
    }
}

fn printable(text: &str) -> String {
    truncate(text, TEXT_MAX).replace(char::is_control, "?")
}
