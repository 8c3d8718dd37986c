//! Executes the core's requests.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::groups::GroupName;
use quorate_proto::ids::{Offset, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use tokio::sync::Mutex;

use crate::core::config::OnGap;
use crate::core::group::{Request, Response};
use crate::core::leader_tracker::RetryClass;
use crate::core::record::Record;
use crate::core::routes::TopicRoutes;
use crate::net::admin::{Admin, TopicSpec};
use crate::net::consumer::fetcher::{Fetcher, LogEnds};
use crate::net::consumer::outage::Outages;
use crate::net::context::ClientContext;
use crate::net::leader_client::{CallError, LeaderClient};
use crate::net::producer::handle::{Producer, ProducerBuilder};
use crate::net::transport::channels::{offsets, Channels};

/// The core cancels the requests that it no longer needs.
const NO_TIMEOUT: Duration = Duration::MAX;
/// The delay before a dead letter that could not be read is requested again.
const COPY_RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) struct Requests {
    context: Arc<ClientContext>,
    topic: Arc<TopicRoutes>,
    /// Nodes limit reads per connection, so each consumer fetches on its own. Commits use the client's connections, and
    /// do not queue behind fetch responses.
    pub channels: Arc<Channels>,
    outages: Outages,
    group: GroupName,
    dead_letter_topic: String,
    dead_letter_producer: Mutex<Option<Arc<Producer>>>,
}

/// Ends a partition's outage when its fetch ends or is cancelled.
struct Fetching<'a>(&'a Outages, PartitionNo);

impl Drop for Fetching<'_> {
    fn drop(&mut self) {
        self.0.clear(self.1);
    }
}

impl Requests {
    pub fn new(context: Arc<ClientContext>, topic: Arc<TopicRoutes>, outages: Outages, group: GroupName) -> Self {
        let (channels, dead_letter_producer) = (context.channels.separate(), Mutex::default());
        Self {
            context,
            topic,
            channels,
            outages,
            dead_letter_topic: group.dead_letter_topic(),
            group,
            dead_letter_producer,
        }
    }

    pub async fn execute(&self, partition: PartitionNo, request: Request) -> Result<Response, Refusal> {
        let mut leader = LeaderClient::new(Arc::clone(&self.context), &self.topic, partition)?;
        match request {
            Request::Claim(claim) => {
                let call = leader.call_on(NO_TIMEOUT, |channel, _| {
                    let claim = claim.clone();
                    async move { offsets(channel).claim(claim).await }
                });
                call.await.map(Response::Claim).map_err(CallError::refusal)
            }
            Request::Commit(commit) => {
                let call = leader.call_on(NO_TIMEOUT, |channel, _| {
                    let commit = commit.clone();
                    async move { offsets(channel).commit(commit).await }
                });
                call.await.map(Response::Commit).map_err(CallError::refusal)
            }
            Request::ListOffset(at) => leader.list_offset(at, NO_TIMEOUT).await.map(Response::ListOffset),
            Request::Fetch { offset, max_bytes } => self.fetch(leader, offset, max_bytes).await,
            Request::RequeuedCopy(offset) => self.requeued_copy(leader, offset).await,
            Request::DeadLetter { id, letter } => {
                self.publish(letter.to_record(self.topic.origin_id, id)).await.map(|()| Response::DeadLetter)
            }
        }
    }

    async fn fetch(&self, leader: LeaderClient, offset: Offset, max_bytes: u32) -> Result<Response, Refusal> {
        let _fetching = Fetching(&self.outages, leader.partition);
        let ends = Arc::new(LogEnds::at(offset));
        let leader = leader.with_channels(&self.channels);
        let mut fetcher = Fetcher::new(leader, offset, max_bytes, Arc::clone(&ends), false, self.outages.clone());
        loop {
            if let Some((offsets, batches)) = fetcher.fetch().await? {
                return Ok(Response::Fetch {
                    batches,
                    next_offset: offsets.end,
                    high_watermark: ends.high_watermark(),
                });
            }
        }
    }

    async fn requeued_copy(&self, mut leader: LeaderClient, offset: Offset) -> Result<Response, Refusal> {
        let admin = Admin::new(Arc::clone(&self.context));
        loop {
            match admin.requeued_copy(&mut leader, &self.group, offset).await {
                Ok(record) => return Ok(Response::RequeuedCopy(record.map(Box::new))),
                Err(gone) if gone.reason == Reason::OffsetOutOfRange => return Ok(Response::RequeuedCopy(None)),
                Err(refusal) if RetryClass::of(&refusal) == RetryClass::Permanent => return Err(refusal),
                Err(_) => tokio::time::sleep(COPY_RETRY_DELAY).await,
            }
        }
    }

    async fn publish(&self, dead_letter: Record) -> Result<(), Refusal> {
        let producer = self.producer().await?;
        let Err(error) = async { producer.send(dead_letter).await?.await }.await else { return Ok(()) };
        // The topic may have been deleted, so the next attempt starts afresh.
        self.dead_letter_producer.lock().await.take_if(|current| Arc::ptr_eq(current, &producer));
        Err(error.refusal().clone())
    }

    async fn producer(&self) -> Result<Arc<Producer>, Refusal> {
        let mut current = self.dead_letter_producer.lock().await;
        if let Some(producer) = &*current {
            return Ok(Arc::clone(producer));
        }
        if self.context.table().topic(&self.dead_letter_topic).is_none() {
            match Admin::new(Arc::clone(&self.context)).create_topic(TopicSpec::new(&self.dead_letter_topic)).await {
                Err(refusal) if refusal.reason != Reason::AlreadyExists => return Err(refusal),
                _ => {}
            }
        }
        let builder = ProducerBuilder::new(Arc::clone(&self.context), self.dead_letter_topic.clone());
        let producer = builder.on_gap(OnGap::Continue).build().await?;
        Ok(Arc::clone(current.insert(Arc::new(producer))))
    }
}
