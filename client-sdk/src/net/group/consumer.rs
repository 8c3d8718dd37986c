//! [`GroupConsumer`]: the stream of deliveries.

use std::future::Future;
use std::ops::Deref;
use std::pin::{pin, Pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::Stream;
use quorate_proto::refusal::Refusal;
use tokio::task::JoinHandle;

use super::commit::shut_down;
use super::delivery::Delivery;
use super::handle::GroupHandle;
use crate::core::group::GroupCore;

/// A stream that is always ready yields to the runtime this often. Otherwise a loop without another `await` would keep
/// heartbeats and commits from being sent.
const YIELD_INTERVAL: Duration = Duration::from_millis(1);

/// A member of a consumer group, and the [`Stream`] of its deliveries. [`GroupHandle`] has its other methods.
///
/// ```no_run
/// # use quorate_client::{Client, StartAt};
/// # async fn run(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut consumer = client.consumer("orders").group("settlement").start_at(StartAt::Earliest).build().await?;
/// while let Some(delivery) = consumer.next().await {
///     let delivery = delivery?;
///     println!("{:?}", delivery.value);
///     delivery.ack();
/// }
/// consumer.close().await?;
/// # Ok(())
/// # }
/// ```
///
/// Delivery is at least once. Each partition delivers in offset order, except that a failed record comes again later
/// and holds back its key until then. Several records of one key may be outstanding; [`Self::process`] allows only one.
///
/// A background task sends heartbeats and commits, follows failovers, and rejoins if the member was removed. A
/// partition delivers only while the observers or its leader have confirmed the member within the session timeout of
/// 3 s, so a process that was frozen does not work through its stale buffer.
///
/// Dropping the consumer leaves the group at once, and may lose the last acknowledgements. [`Self::close`] does not.
///
/// # Errors in the stream
/// - `NO_OFFSET`, `OFFSET_OUT_OF_RANGE` and `CORRUPT` are yielded once, and stop their partition until
///   [`GroupHandle::seek`]. The other partitions continue.
/// - `OFFSET_OUT_OF_RANGE` for a requeued record that retention has deleted stops nothing.
/// - Any other error ends the stream: for example `UNKNOWN_TOPIC` or `STALE_INCARNATION` if the topic was deleted or
///   re-created.
#[derive(Debug)]
pub struct GroupConsumer {
    handle: GroupHandle,
    driver: JoinHandle<Result<(), Refusal>>,
    /// When the stream became ready; `None` if it last returned `Pending`.
    ready_since: Option<Instant>,
}

impl GroupConsumer {
    pub(super) fn new(handle: GroupHandle, driver: JoinHandle<Result<(), Refusal>>) -> Self {
        Self { handle, driver, ready_since: None }
    }

    /// Waits for the next delivery. Returns `None` after [`GroupHandle::stop`], or after an error that ends the stream.
    ///
    /// Cancellation: safe, no delivery is lost.
    pub async fn next(&mut self) -> Option<Result<Delivery, Refusal>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns a handle with which other tasks can control the consumer.
    #[must_use]
    pub fn handle(&self) -> GroupHandle {
        self.handle.clone()
    }

    /// Commits all acknowledgements, releases the partitions and leaves the group, within 11 s. It does not wait for
    /// outstanding deliveries: their records go to the next owner.
    ///
    /// Cancellation: like dropping the consumer.
    ///
    /// # Errors
    /// Acknowledgements or nacks could not be committed, so their records may be delivered again: `DEADLINE`,
    /// `STALE_MEMBER`, or the error that ended the stream.
    pub async fn close(mut self) -> Result<(), Refusal> {
        self.shared.update(GroupCore::close);
        (&mut self.driver).await.unwrap_or_else(|_| Err(shut_down()))
    }
}

impl Deref for GroupConsumer {
    type Target = GroupHandle;

    fn deref(&self) -> &GroupHandle {
        &self.handle
    }
}

impl Stream for GroupConsumer {
    type Item = Result<Delivery, Refusal>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ready_since.take_if(|since| since.elapsed() >= YIELD_INTERVAL).is_some() {
            // The first poll schedules this task to run again after the runtime's other work.
            std::task::ready!(pin!(tokio::task::yield_now()).poll(context));
        }
        let next = self.shared.next(context.waker());
        self.ready_since = next.is_ready().then(|| self.ready_since.unwrap_or_else(Instant::now));
        next.map_ok(|inner| Delivery::new(inner, Arc::clone(&self.shared)))
    }
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        self.shared.update(GroupCore::abort);
    }
}
