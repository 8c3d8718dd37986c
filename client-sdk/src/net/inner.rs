//! State shared by a client and all its producers and consumers: routes, connections and a clock.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use quorate_proto::names::TopicName;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::channels::Channels;
use super::watch::RouteState;
use super::Admin;
use crate::core::routes::{RouteTable, TopicRoutes};

/// How long to wait for the routes of an unknown topic, which may have just been created.
const TOPIC_WAIT: Duration = Duration::from_secs(5);
/// Wait this long for pushed routes before asking the observer leader whether the topic exists.
const ROUTES_DELAY: Duration = Duration::from_millis(100);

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
pub(super) struct Tasks(pub(super) Vec<AbortHandle>);

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

/// State shared by a client and everything created from it.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) observers: Vec<String>,
    pub(crate) client_id: String,
    pub(crate) routes: watch::Receiver<RouteState>,
    pub(crate) channels: Arc<Channels>,
    origin: Duration,
    began: SystemTime,
    _tasks: Tasks,
}

impl Inner {
    /// Creates the context and starts its clock.
    pub(super) fn new(
        observers: Vec<String>,
        client_id: String,
        routes: watch::Receiver<RouteState>,
        channels: Arc<Channels>,
        tasks: Tasks,
    ) -> Self {
        Self { observers, client_id, routes, channels, origin: clock(), began: SystemTime::now(), _tasks: tasks }
    }

    /// Returns the time since the client was created, including any time that the host was suspended.
    pub(crate) fn now(&self) -> BootTime {
        BootTime(1) + clock().saturating_sub(self.origin)
    }

    /// Converts a monotonic time to wall-clock time, based on the wall clock when the client was created.
    pub(crate) fn wall(&self, at: BootTime) -> LogTime {
        let since = self.began.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() + at.since(BootTime(1));
        LogTime(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
    }

    pub(crate) fn instant(&self, at: BootTime) -> Instant {
        Instant::now() + at.since(self.now())
    }

    pub(crate) fn table(&self) -> Arc<RouteTable> {
        Arc::clone(&self.routes.borrow().table)
    }

    /// Waits for the topic's routes. Fails early if the observer leader does not know the topic.
    pub(crate) async fn topic(self: &Arc<Self>, topic: &str) -> Result<Arc<TopicRoutes>, Refusal> {
        self.topic_within(topic, TOPIC_WAIT).await
    }

    /// Like [`Self::topic`], with a custom timeout.
    pub(crate) async fn topic_within(
        self: &Arc<Self>,
        topic: &str,
        limit: Duration,
    ) -> Result<Arc<TopicRoutes>, Refusal> {
        let name = full_name(topic)?;
        let mut routes = self.routes.clone();
        let known = routes.wait_for(|state| state.table.topic(&name).is_some());
        let known = async { known.await.ok()?.table.topic(&name).cloned() };
        let admin = Admin::new(Arc::clone(self)).timeout(limit.min(TOPIC_WAIT));
        let denied = async {
            tokio::time::sleep(ROUTES_DELAY).await;
            admin.leader_denies_topic(&name).await
        };
        tokio::select! {
            biased;
            Some(found) = known => return Ok(found),
            true = denied => {}
            () = tokio::time::sleep(limit.min(TOPIC_WAIT)) => {}
        }
        // Ask the observers, to distinguish a lost directory from a topic that does not exist.
        let asked = admin.describe_topic(&name).await;
        let unknown = Refusal::new(
            Reason::UnknownTopic,
            "the directory has no such topic",
            name,
            "check the name, or create the topic (quorate topic create)",
        );
        Err(asked.err().filter(|refusal| refusal.reason == Reason::NeedsOperator).unwrap_or(unknown))
    }
}

/// Expands a topic name to `namespace/name`.
pub(crate) fn full_name(topic: &str) -> Result<String, Refusal> {
    let parsed: Result<TopicName, _> = topic.parse();
    parsed
        .map(|name| name.to_string())
        .map_err(|bad| Refusal::new(Reason::InvalidArgument, bad.to_string(), topic, "use `name` or `namespace/name`"))
}
