//! [`GroupConsumerBuilder`].

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::access::Right;
use quorate_proto::groups::{check_member_name, GroupName};
use quorate_proto::ids::MemberId;
use quorate_proto::refusal::{Reason, Refusal};

use super::consumer::GroupConsumer;
use super::driver::Driver;
use crate::core::group::{GroupConfig, GroupCore};
use crate::core::start_at::StartAt;
use crate::net::consumer::stream::ConsumerBuilder;
use crate::net::context::ClientContext;
use crate::net::security::needing;

/// How long `build` tries to reach the observer leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Configures a [`GroupConsumer`]. Created by [`ConsumerBuilder::group`](crate::ConsumerBuilder::group).
#[derive(Clone, Debug)]
pub struct GroupConsumerBuilder {
    context: Arc<ClientContext>,
    topic: String,
    group: String,
    config: GroupConfig,
    selects_partitions: bool,
}

impl ConsumerBuilder {
    /// Consumes as a member of a consumer group, which shares the partitions and stores its progress in the cluster.
    ///
    /// An earlier [`Self::start_at`] becomes [`GroupConsumerBuilder::start_at`]. The group chooses the partitions, so
    /// `build` fails with `INVALID_ARGUMENT` after [`Self::partitions`] or a setting for one partition.
    /// [`GroupConsumerBuilder::buffer_bytes`] takes the place of [`Self::prefetch_bytes`].
    #[must_use]
    pub fn group(self, group: impl Into<String>) -> GroupConsumerBuilder {
        let selects_partitions = self.partitions.is_some() || !self.starts.is_empty() || !self.ends.is_empty();
        GroupConsumerBuilder::new(self.context, self.topic, group.into(), self.start, selects_partitions)
    }
}

impl GroupConsumerBuilder {
    fn new(
        context: Arc<ClientContext>,
        topic: String,
        group: String,
        start_at: Option<StartAt>,
        selects_partitions: bool,
    ) -> Self {
        let member_name = match check_member_name(&context.client_id) {
            Ok(()) => context.client_id.clone(),
            Err(_) => format!("consumer-{:08x}", rand::random::<u32>()),
        };
        let config = GroupConfig { member_name, start_at, ..GroupConfig::default() };
        Self { context, topic, group, config, selects_partitions }
    }

    /// Sets where to start in a partition in which the group has no offset yet. The position is committed before the
    /// first delivery. By default, the stream yields `NO_OFFSET` for such a partition.
    #[must_use]
    pub fn start_at(mut self, start: StartAt) -> Self {
        self.config.start_at = Some(start);
        self
    }

    /// Sets where to continue if retention has deleted records that the group has not acknowledged. By default, the
    /// stream yields `OFFSET_OUT_OF_RANGE` for such a partition.
    #[must_use]
    pub fn on_out_of_range(mut self, position: StartAt) -> Self {
        self.config.on_out_of_range = Some(position);
        self
    }

    /// Sets the name under which the member appears in `quorate group describe` and in traces: 1 to 100 bytes without
    /// control characters. Default: the client ID, or else a random name.
    #[must_use]
    pub fn member_name(mut self, name: impl Into<String>) -> Self {
        self.config.member_name = name.into();
        self
    }

    /// Sets how often a record is delivered before it goes to the dead-letter topic `dlq/<group>`. Deliveries by all
    /// members count, including those that ended in a crash. Default 8; at least 1.
    #[must_use]
    pub fn max_deliveries(mut self, deliveries: u32) -> Self {
        self.config.max_deliveries = deliveries;
        self
    }

    /// Sets after how long a delivery is logged and named in `quorate group describe`. The delivery remains valid.
    /// Default 60 s.
    #[must_use]
    pub fn max_processing(mut self, limit: Duration) -> Self {
        self.config.max_processing = limit;
        self
    }

    /// Sets how many deliveries of one partition the application may have at once. Default 1 024; range 1 to 10 000.
    #[must_use]
    pub fn max_unacked(mut self, deliveries: usize) -> Self {
        self.config.max_unacked = deliveries;
        self
    }

    /// Sets how long a partition that moves to another member waits for its outstanding deliveries. The last tenth is
    /// kept for the final commit. Default 10 s; range 100 ms to 5 min.
    #[must_use]
    pub fn revoke_timeout(mut self, timeout: Duration) -> Self {
        self.config.revoke_timeout = timeout;
        self
    }

    /// Sets the delay before a failed record is delivered again, unless the nack gives one. It starts at `initial` and
    /// doubles with each delivery, up to `max`. Default 1 s and 5 min; at most 30 days.
    #[must_use]
    pub fn retry_backoff(mut self, initial: Duration, max: Duration) -> Self {
        (self.config.retry_initial, self.config.retry_max) = (initial, max);
        self
    }

    /// Sets the memory for all partitions together, in bytes. One half is for prefetched records, and may be exceeded
    /// by one fetch response. The other half is for held-back records. The deliveries that the application has, or has
    /// just nacked, come on top. Default 64 MiB; at least 64 KiB.
    #[must_use]
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.config.buffer_bytes = bytes;
        self
    }

    /// Joins the group, and creates it if necessary. Returns once the observers have registered the member. Its
    /// partitions follow, each with a [`GroupEvent::Assigned`](crate::GroupEvent::Assigned).
    ///
    /// Cancellation: safe; the member leaves again.
    ///
    /// # Errors
    /// - `INVALID_ARGUMENT`: a name is invalid, or a setting is out of range.
    /// - `UNKNOWN_TOPIC`.
    /// - `FORBIDDEN` without `consume` on the topic and on the group.
    /// - `LIMIT_EXCEEDED`: there are too many groups or members.
    /// - The latest failure, such as `UNREACHABLE`, if no observer leader has responded within 15 s.
    pub async fn build(self) -> Result<GroupConsumer, Refusal> {
        let group: GroupName = self.group.parse()?;
        let subject = format!("group {group}");
        self.config.validate()?;
        if self.selects_partitions {
            let (what, action) = ("a group chooses its members' partitions", "do not select partitions");
            return Err(Refusal::new(Reason::InvalidArgument, what, subject, action));
        }
        let topic = self.context.topic(&self.topic).await.map_err(|refusal| needing(Right::Consume, refusal))?;
        let (cluster, member) = (self.context.table().cluster, MemberId(rand::random::<u128>().max(1)));
        let core = GroupCore::new(self.config, group.clone(), Arc::clone(&topic), cluster, member, rand::random());
        let (mut consumer, joined) = Driver::spawn(self.context, topic, &group, core);
        let cause = match tokio::time::timeout(JOIN_TIMEOUT, joined).await {
            Ok(Ok(())) => return Ok(consumer),
            Ok(Err(_)) => consumer.next().await.and_then(Result::err),
            Err(_) => consumer.session_error(),
        };
        Err(cause.unwrap_or_else(|| {
            let what = format!("no observer leader responded within {JOIN_TIMEOUT:?}");
            Refusal::new(Reason::NoLeader, what, subject, "see `quorate cluster status`")
        }))
    }
}
