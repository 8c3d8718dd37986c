//! Publish: validate a batch, charge it to the limits, and pass it to the core.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node_core::node::event::Publish;
use quorate_proto::access::{Principal, Right};
use quorate_proto::batch::{BadBatch, BatchView};
use quorate_proto::hash::KeyHash;
use quorate_proto::ids::{OperationId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use tokio::sync::oneshot;

use super::core_request::{CoreRequest, PublishReply, Receipt};
use super::refusals::{node_busy, report_denial, BUSY_DELAY};
use super::request::{entry_name, Caller, PartitionRef, DEFAULT_TIMEOUT};
use super::Broker;
use crate::limits::{QuotaAccount, QuotaExceeded, QuotaPermit};
use crate::read::partition_view::PartitionView;

/// Bytes that a publish is charged in addition to its length. This bounds the number of tiny requests.
pub const REQUEST_OVERHEAD: u64 = 512;

/// One record batch for one partition.
#[derive(Clone, Debug)]
pub struct PublishRequest {
    /// The partition to append to.
    pub partition: PartitionRef,
    /// An encoded batch ([`quorate_proto::batch`]). It carries the producer ID, epoch and sequence.
    pub batch: Bytes,
    /// The application's name for itself, recorded in the log. If empty, a [`Publisher`] keeps the previous one.
    pub client_id: String,
    /// How long the batch may wait before it is proposed. The default is 15 s.
    pub timeout: Option<Duration>,
}

impl PublishRequest {
    fn cost(&self) -> u64 {
        self.batch.len() as u64 + REQUEST_OVERHEAD
    }
}

impl Broker {
    /// Publishes one batch and waits until a majority has flushed it. Never waits for memory.
    ///
    /// Concurrent calls are not ordered. Use [`Self::publisher`] to pipeline batches.
    ///
    /// # Errors
    /// `BUSY` or `QUOTA` if a limit is reached, `BAD_BATCH`, `WRONG_PARTITION`, or the core's refusal. Unless
    /// [`Refusal::maybe_applied`] is set, nothing was stored.
    pub async fn publish(&self, caller: &Caller, request: PublishRequest) -> Result<Receipt, Refusal> {
        let (window, cost) = (&caller.connection.publishes, request.cost());
        let in_flight = window.try_acquire(cost).ok_or_else(|| {
            let what = format!("more than {} bytes of this connection's publishes are in flight", window.limit());
            let action = "wait for responses before sending more, or use a stream, which applies backpressure";
            Refusal::new(Reason::Busy, what, self.node().to_string(), action).retry_after(BUSY_DELAY)
        })?;
        let busy = || node_busy(self.node().to_string());
        // Check this before the batch is charged to the principal's rate.
        let queued =
            self.queued_publishes.try_acquire(cost).filter(|_| !self.backend.core.is_full()).ok_or_else(busy)?;
        let (publish, quota) = self.publisher(caller).admit(request, self.now())?;
        let group = publish.group;
        let (sender, outcome) = oneshot::channel();
        let reply = PublishReply::new(quota, move |result| {
            drop(in_flight);
            // The caller may have gone away.
            let _ = sender.send(result);
        });
        if !self.backend.core.try_send(CoreRequest::Publish { publish, reply, queued }) {
            return Err(busy());
        }
        let outcome = outcome.await.unwrap_or_else(|_| {
            let what = "the node shut down before the batch's outcome was known";
            let action = "retry at the leader with the same producer ID and sequence; duplicates are detected";
            Err(Refusal::new(Reason::Handoff, what, group.to_string(), action).with_unknown_outcome())
        });
        outcome.inspect_err(|refusal| report_denial(&caller.access, refusal))
    }

    /// Opens an ordered sequence of publishes, such as one client stream.
    #[must_use]
    pub fn publisher<'a>(&'a self, caller: &'a Caller) -> Publisher<'a> {
        Publisher {
            broker: self,
            caller,
            principal: entry_name(caller.access.principal().as_str()),
            quota: self.quotas.account(caller.access.principal().as_str(), self.now()),
            client_id: Bytes::new(),
            origin_id: self.next_origin_id(),
            last_operation: rand::random(),
        }
    }
}

/// Pipelines publishes: they reach the core in the order of submission.
pub struct Publisher<'a> {
    broker: &'a Broker,
    caller: &'a Caller,
    principal: Bytes,
    quota: Arc<QuotaAccount>,
    client_id: Bytes,
    origin_id: u64,
    /// Operation IDs count up from a random start.
    last_operation: u128,
}

impl Publisher<'_> {
    /// Hands a batch to the core, without waiting for its outcome. While the node has no memory for it, this waits and
    /// the caller's socket is paused.
    ///
    /// `on_outcome` gets the same result as [`Broker::publish`] would. It may run on the core's thread, so it must not
    /// block. Outcomes can arrive out of order. If the node stops first, `on_outcome` is dropped without being called.
    pub async fn submit(
        &mut self,
        request: PublishRequest,
        on_outcome: impl FnOnce(Result<Receipt, Refusal>) + Send + 'static,
    ) {
        let (broker, arrived_at) = (self.broker, self.broker.now());
        let queued = self.caller.connection.socket.pause_during(broker.queued_publishes.acquire(request.cost())).await;
        match self.admit(request, arrived_at) {
            Ok((publish, quota)) => {
                let access = self.caller.access.clone();
                let on_outcome = move |outcome: Result<Receipt, Refusal>| {
                    on_outcome(outcome.inspect_err(|refusal| report_denial(&access, refusal)));
                };
                // `queued` bounds what this adds to the mailbox.
                broker.backend.core.send(CoreRequest::Publish {
                    publish,
                    reply: PublishReply::new(quota, on_outcome),
                    queued,
                });
            }
            Err(refusal) => on_outcome(Err(refusal)),
        }
    }

    /// Validates a request and charges it to the principal's quota.
    fn admit(&mut self, request: PublishRequest, arrived_at: BootTime) -> Result<(Publish, QuotaPermit), Refusal> {
        let view = self.broker.partition(self.caller, Right::Publish, &request.partition)?;
        if !request.client_id.is_empty() {
            self.client_id = entry_name(&request.client_id);
        }
        let batch = BatchView::parse(request.batch).map_err(|bad| bad.refusal(view.subject()))?;
        check_partition(&batch, &view)?;
        let quota = self.quota.acquire(batch.bytes().len() as u64, arrived_at);
        let quota = quota.map_err(|exceeded| quota_refusal(self.caller.access.principal(), exceeded))?;
        self.last_operation = self.last_operation.wrapping_add(1);
        let publish = Publish {
            ticket: Ticket::ZERO,
            group: view.assignment.group,
            batch: batch.bytes().clone(),
            principal: self.principal.clone(),
            client_id: self.client_id.clone(),
            connection: self.origin_id,
            operation: OperationId(self.last_operation),
            deadline: arrived_at + request.timeout.unwrap_or(DEFAULT_TIMEOUT),
        };
        Ok((publish, quota))
    }
}

fn quota_refusal(principal: &Principal, exceeded: QuotaExceeded) -> Refusal {
    let (what, action, delay) = match exceeded {
        QuotaExceeded::Rate { limit, retry_after } => {
            let what = format!("the publish rate on this node exceeds {limit} bytes per second");
            (what, "send less, or raise `principal_bytes_per_second`", retry_after)
        }
        QuotaExceeded::InFlight { limit, retry_after } => {
            let what = format!("more than {limit} bytes of publishes are in flight on this node");
            (what, "wait for responses before sending more, or raise `principal_max_bytes`", retry_after)
        }
    };
    Refusal::new(Reason::Quota, what, format!("principal {principal}"), action).retry_after(delay)
}

/// Each partition detects only its own duplicates, so a record with an idempotency key is accepted only by the
/// partition that its keys select. Other records may go to any partition.
fn check_partition(batch: &BatchView, view: &PartitionView) -> Result<(), Refusal> {
    let (partition, count) = (view.assignment.partition, view.assignment.partition_count);
    if count <= 1 || batch.descriptors().all(|descriptor| descriptor.key == KeyHash::default()) {
        return Ok(());
    }
    let malformed = |bad: BadBatch| bad.refusal(view.subject());
    for (position, record) in batch.records().map_err(malformed)?.enumerate() {
        let record = record.map_err(malformed)?;
        let idempotency_key = record.idempotency_key.as_deref().filter(|key| !key.is_empty());
        let by_keys = |_| view.assignment.partitioner.partition_of(record.key.as_deref(), idempotency_key, count);
        if let Some(right) = idempotency_key.and_then(by_keys).filter(|right| *right != partition) {
            let what = format!("record {position} of the batch has an idempotency key, and belongs to {right}");
            let action = format!("send it to {right}; no record of this batch was stored");
            let mut refusal = Refusal::new(Reason::WrongPartition, what, view.subject(), action);
            refusal.expected_partition = Some(right);
            return Err(refusal);
        }
    }
    Ok(())
}
