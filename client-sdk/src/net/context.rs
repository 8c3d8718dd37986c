//! State shared by a client and all its producers and consumers: routes, connections and a clock.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use quorate_proto::names::TopicName;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::routing::route_watch::RouteState;
use super::transport::channels::Channels;
use crate::core::routes::RouteTable;

/// Reads a monotonic clock that keeps running while the host is suspended, so that deadlines expire during a suspend.
#[cfg(target_os = "linux")]
fn clock() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::new(u64::try_from(now.tv_sec).unwrap_or_default(), u32::try_from(now.tv_nsec).unwrap_or_default())
}

/// Reads the standard monotonic clock, which may stop while the host is suspended.
#[cfg(not(target_os = "linux"))]
fn clock() -> Duration {
    static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    START.get_or_init(Instant::now).elapsed()
}

/// Aborts the route watchers when the last clone of the client is dropped.
#[derive(Debug)]
pub(super) struct AbortOnDrop(pub(super) Vec<AbortHandle>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

/// State shared by a client and everything created from it.
#[derive(Debug)]
pub(crate) struct ClientContext {
    pub(crate) observers: Vec<String>,
    pub(crate) client_id: String,
    pub(crate) routes: watch::Receiver<RouteState>,
    pub(crate) channels: Arc<Channels>,
    origin: Duration,
    started_at: SystemTime,
    _tasks: AbortOnDrop,
}

impl ClientContext {
    /// Creates the context and starts its clock.
    pub(super) fn new(
        observers: Vec<String>,
        client_id: String,
        routes: watch::Receiver<RouteState>,
        channels: Arc<Channels>,
        tasks: AbortOnDrop,
    ) -> Self {
        Self { observers, client_id, routes, channels, origin: clock(), started_at: SystemTime::now(), _tasks: tasks }
    }

    /// Returns the time since the client was created, including any time that the host was suspended.
    pub(crate) fn now(&self) -> BootTime {
        BootTime(1) + clock().saturating_sub(self.origin)
    }

    /// Converts a monotonic time to wall-clock time, based on the wall clock when the client was created.
    pub(crate) fn wall_time_at(&self, at: BootTime) -> LogTime {
        let since = self.started_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() + at.since(BootTime(1));
        LogTime(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
    }

    pub(crate) fn instant(&self, at: BootTime) -> Instant {
        Instant::now() + at.since(self.now())
    }

    /// Keeps a password in a request from being sent in plaintext.
    pub(crate) fn require_tls(&self) -> Result<(), Refusal> {
        let (what, action) = ("passwords are only sent over TLS", "connect to a secure cluster, with its CA file");
        let refusal = || Refusal::new(Reason::RefusedUnsafe, what, "this client", action);
        self.channels.security.is_tls().then_some(()).ok_or_else(refusal)
    }

    pub(crate) fn table(&self) -> Arc<RouteTable> {
        Arc::clone(&self.routes.borrow().table)
    }
}

/// Expands a topic name to `namespace/name`.
pub(crate) fn full_name(topic: &str) -> Result<String, Refusal> {
    let parsed: Result<TopicName, _> = topic.parse();
    parsed
        .map(|name| name.to_string())
        .map_err(|bad| Refusal::new(Reason::InvalidArgument, bad.to_string(), topic, "use `name` or `namespace/name`"))
}
