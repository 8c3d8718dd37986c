//! [`GroupHandle`] and [`GroupEvents`]: observing and controlling a group consumer from any task.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream::{unfold, BoxStream};
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use quorate_proto::ids::{PartitionNo, TopicId};
use quorate_proto::refusal::Refusal;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::broadcast::Receiver;

use super::commit::CommitFuture;
use super::shared::Shared;
use crate::core::group::{GroupCore, GroupEvent, PartitionStatus};
use crate::core::start_at::StartAt;
use crate::net::consumer::outage::Outage;

/// Controls a [`GroupConsumer`](super::GroupConsumer), which also dereferences to it. Cloning is cheap. A handle does
/// not keep the member in its group.
#[derive(Clone, Debug)]
pub struct GroupHandle {
    pub(super) shared: Arc<Shared>,
    /// The events since the last call of `events`.
    events: Arc<Mutex<Receiver<GroupEvent>>>,
}

impl GroupHandle {
    pub(super) fn new(shared: Arc<Shared>, events: Receiver<GroupEvent>) -> Self {
        Self { shared, events: Arc::new(Mutex::new(events)) }
    }

    /// The topic's ID.
    #[must_use]
    pub fn topic_id(&self) -> TopicId {
        self.shared.topic_id
    }

    /// The topic's origin ID, as in [`crate::Delivery::origin_id`].
    #[must_use]
    pub fn origin_id(&self) -> TopicId {
        self.shared.origin_id
    }

    /// Returns the consumer's events. The first stream starts at the join, and each further one at the previous call.
    /// The consumer never waits for it: beyond 4 096 unread events, the oldest become [`GroupEvent::Missed`].
    #[must_use]
    pub fn events(&self) -> GroupEvents {
        let mut kept = self.events.lock();
        let later = kept.resubscribe();
        let receive = |mut events: Receiver<GroupEvent>| async move {
            match events.recv().await {
                Ok(event) => Some((event, events)),
                Err(RecvError::Lagged(count)) => Some((GroupEvent::Missed { count }, events)),
                Err(RecvError::Closed) => None,
            }
        };
        GroupEvents(unfold(std::mem::replace(&mut *kept, later), receive).fuse().boxed())
    }

    /// The partitions that the member owns, in order, including those that it is releasing.
    #[must_use]
    pub fn assignment(&self) -> Vec<PartitionNo> {
        self.status().iter().map(|status| status.partition).collect()
    }

    /// The committed offset, its metadata and the backlog of each partition in [`Self::assignment`].
    #[must_use]
    pub fn status(&self) -> Vec<PartitionStatus> {
        self.shared.read(GroupCore::status)
    }

    /// The partitions that cannot be read at the moment. The consumer keeps retrying them.
    #[must_use]
    pub fn outages(&self) -> Vec<Outage> {
        self.shared.outages.list()
    }

    /// Why the member has no session with the observer leader at the moment. It keeps reconnecting, and keeps consuming
    /// the partitions that it owns.
    #[must_use]
    pub fn session_error(&self) -> Option<Refusal> {
        self.shared.read(|core| core.session_error().cloned())
    }

    /// Stops delivering from these partitions, without giving them up. Outstanding deliveries remain valid. A pause
    /// lasts until [`Self::resume`], and also applies to a partition that is assigned later.
    pub fn pause(&self, partitions: impl IntoIterator<Item = PartitionNo>) {
        self.set_paused(partitions, true);
    }

    /// Reverses [`Self::pause`].
    pub fn resume(&self, partitions: impl IntoIterator<Item = PartitionNo>) {
        self.set_paused(partitions, false);
    }

    fn set_paused(&self, partitions: impl IntoIterator<Item = PartitionNo>, paused: bool) {
        for partition in partitions {
            self.shared.update(|core, now| core.set_paused(now, partition, paused));
        }
    }

    /// Moves the group's committed offset in a partition, forwards or backwards (protocol G2). The partition delivers
    /// nothing until the seek is durable. The metadata, attempt counts, failures and acknowledgements above the offset
    /// are discarded. Acknowledgements of earlier deliveries are ignored from then on.
    ///
    /// The future fails with `OFFSET_OUT_OF_RANGE`, or with `STALE_MEMBER` if the member does not own the partition.
    pub fn seek(&self, partition: PartitionNo, to: StartAt) -> CommitFuture {
        self.shared.commit(|core, now| core.seek(now, partition, to))
    }

    /// Stores a string of at most 4 096 bytes with the partition's committed offset. [`Self::status`] returns it, also
    /// to later owners.
    ///
    /// The future fails with `TOO_LARGE`, `NO_OFFSET` or `STALE_MEMBER`.
    pub fn set_metadata(&self, partition: PartitionNo, metadata: impl Into<String>) -> CommitFuture {
        let metadata = metadata.into();
        self.shared.commit(|core, now| core.set_metadata(now, partition, metadata))
    }

    /// Ends the stream of deliveries, for a graceful shutdown. Outstanding deliveries can still be acknowledged, until
    /// the consumer is closed. [`GroupConsumer::process`](super::GroupConsumer::process) waits for its handlers, closes
    /// the consumer and returns.
    pub fn stop(&self) {
        self.shared.stop();
    }
}

/// A [`Stream`] of a consumer's [`GroupEvent`]s. It ends when the member has left its group.
pub struct GroupEvents(BoxStream<'static, GroupEvent>);

impl GroupEvents {
    /// Waits for the next event.
    ///
    /// Cancellation: safe, no event is lost.
    pub async fn next(&mut self) -> Option<GroupEvent> {
        self.0.next().await
    }
}

impl Stream for GroupEvents {
    type Item = GroupEvent;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<GroupEvent>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for GroupEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupEvents").finish_non_exhaustive()
    }
}
