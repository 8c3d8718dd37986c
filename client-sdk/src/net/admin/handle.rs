//! [`Admin`] and its timeouts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::net::context::ClientContext;
use crate::net::observer_client::ObserverClient;

/// Default timeout of a call, across all observers and retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Administers the cluster, like Kafka's `AdminClient`. Created by [`crate::Client::admin`]. The module
/// [`admin`](crate::admin) has the types of its arguments and results.
///
/// Calls go to the observer leader first, because only it has current reports from the nodes, and then to the other
/// observers. Their retries are idempotent. All futures are cancellation-safe, but a cancelled change may still have
/// been applied.
///
/// # Errors
/// Besides the errors that it lists, every call can fail with `UNAUTHENTICATED`, with `FORBIDDEN`, with
/// `INVALID_ARGUMENT` for a malformed name, and with `UNREACHABLE` if no observer responds in time.
#[derive(Clone, Debug)]
pub struct Admin {
    pub(super) context: Arc<ClientContext>,
    timeout: Duration,
    deadline: Option<Instant>,
}

impl Admin {
    pub(crate) fn new(context: Arc<ClientContext>) -> Self {
        Self { context, timeout: CALL_TIMEOUT, deadline: None }
    }

    /// Sets the timeout of each request to the cluster, including its retries. Default 10 s. A call on a consumer group
    /// makes several requests.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets a time at which every request times out, even if [`Self::timeout`] has not passed. This bounds a sequence
    /// of calls.
    #[must_use]
    pub fn deadline(mut self, deadline: Instant) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// The timeout of a request that starts now.
    pub(super) fn call_timeout(&self) -> Duration {
        let left = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        left.map_or(self.timeout, |left| left.min(self.timeout))
    }

    pub(super) fn observers(&self) -> ObserverClient<'_> {
        ObserverClient { context: &self.context, timeout: self.call_timeout() }
    }
}
