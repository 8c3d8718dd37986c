//! `Publish` and `PublishOnce`: check on arrival, hand to the core, answer with the batch's fate.

use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_consensus::node::event::Publish;
use quorate_proto::batch::{BadBatch, BatchView};
use quorate_proto::hash::KeyHash;
use quorate_proto::ids::{OperationId, Ticket};
use quorate_proto::limits::NAME_MAX;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::slot::{partition_of, slot_of_record};
use quorate_proto::time::BootTime;
use quorate_proto::v1::{self, publish_request::Payload, publish_response};
use tokio::sync::oneshot;
use tonic::Status;

use super::decoder::{Intake, Messages};
use super::outbox::Outbox;
use super::{records, Reply, ReplyTo, Request, Shared};
use crate::limits::{Account, Connection, Overdrawn, Taken};
use crate::read::partition_view::PartitionView;

/// A request that says nothing else waits this long at most.
pub(super) const DEFAULT_DEADLINE: Duration = Duration::from_secs(15);
/// What a request costs beside its bytes: bounds the number of tiny ones.
const REQUEST_COST: u64 = 512;

/// Who publishes.
pub(super) struct Publisher {
    principal: Bytes,
    account: Arc<Account>,
    client_id: Bytes,
    connection: u64,
    /// Identity of requests: random per connection, counted within it.
    operation: u128,
}

impl Publisher {
    pub fn new<E>(shared: &Shared<E>, principal: String) -> Self {
        Self {
            principal: cut(&principal),
            account: shared.principals.of(&principal, shared.clock.now()),
            client_id: Bytes::new(),
            connection: shared.connections.fetch_add(1, Ordering::Relaxed) + 1,
            operation: rand::random(),
        }
    }

    /// Checks a request that came at `now`, and makes of it what the core takes, and what its principal has on its way until it is answered.
    pub fn check<E>(
        &mut self,
        shared: &Shared<E>,
        request: v1::PublishRequest,
        now: BootTime,
    ) -> Result<(Publish, Taken), Refusal> {
        let view = shared.find(request.partition.as_ref())?;
        if !request.client_id.is_empty() {
            self.client_id = cut(&request.client_id);
        }
        let subject = || view.subject();
        let batch = match request.payload {
            Some(Payload::Batch(bytes)) => BatchView::parse(bytes).map_err(|bad| bad.refusal(subject()))?,
            Some(Payload::Records(records)) => records::build(records, &subject())?,
            None => {
                let what = "the request carries neither a batch nor records";
                return Err(Refusal::new(Reason::InvalidArgument, what, subject(), "set `batch` or `records`"));
            }
        };
        check_partition(&batch, &view)?;
        let taken = self.account.take(batch.bytes().len() as u64, now).map_err(|why| self.overdrawn(why))?;
        let wait = match request.deadline_ms {
            0 => DEFAULT_DEADLINE,
            ms => Duration::from_millis(ms.into()),
        };
        self.operation = self.operation.wrapping_add(1);
        let publish = Publish {
            ticket: Ticket::ZERO,
            group: view.assignment.group,
            batch: batch.bytes().clone(),
            principal: self.principal.clone(),
            client_id: self.client_id.clone(),
            connection: self.connection,
            operation: OperationId(self.operation),
            deadline: now + wait,
        };
        Ok((publish, taken))
    }

    fn overdrawn(&self, why: Overdrawn) -> Refusal {
        let (what, action, delay) = match why {
            Overdrawn::Rate(most, delay) => {
                let what = format!("it publishes more than {most} bytes a second to this node");
                (what, "send less, or raise `principal_bytes_per_second`", delay)
            }
            Overdrawn::Taken(most, delay) => {
                let what = format!("more than {most} bytes of its publishes wait for their fate at this node");
                (what, "wait for answers before you send more, or raise `principal_max_bytes`", delay)
            }
        };
        let principal = format!("principal {}", String::from_utf8_lossy(&self.principal));
        Refusal::new(Reason::Quota, what, principal, action).retry_after(delay)
    }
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
        let Some(slot) = idempotency_key.and(slot_of_record(record.key.as_deref(), idempotency_key)) else { continue };
        let right = partition_of(slot, count);
        if right != partition {
            let what = format!("record {position} of the batch has an idempotency key, and its {slot} is in {right}");
            let action = format!("send it to {right}; no record of this batch was stored");
            let refusal = Refusal::new(Reason::WrongPartition, what, view.subject(), action);
            return Err(Refusal { right_partition: Some(right), ..refusal });
        }
    }
    Ok(())
}

/// Names are bounded where the entry is made; a longer one is cut at a character's end.
pub(super) fn cut(name: &str) -> Bytes {
    let mut end = name.len().min(NAME_MAX);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    Bytes::copy_from_slice(&name.as_bytes()[..end])
}

/// Takes requests off a stream until it ends, the client stalls, or the node closes.
pub(super) async fn pump<E: From<Request> + Send + 'static>(
    shared: Arc<Shared<E>>,
    principal: String,
    mut requests: Messages,
    outbox: Arc<Outbox>,
) {
    let mut publisher = Publisher::new(&shared, principal);
    let mut closing = shared.closing.clone();
    let mut first = true;
    loop {
        let next = tokio::select! {
            // In this order: who never pauses is told as well.
            biased;
            _ = closing.wait_for(|closing| *closing) => {
                going_away(&outbox);
                break;
            }
            next = requests.next() => next,
        };
        let length = match next {
            Ok(Some(length)) => length,
            Ok(None) => break,
            Err(status) => return outbox.fail(status, None),
        };
        // Before it takes room in the node: a client that reads no answers waits with none.
        let cost = length as u64 + REQUEST_COST;
        if !reserve(&shared, &outbox, cost).await {
            return;
        }
        let (request, room) = match requests.take(length).await {
            Ok(Intake::Taken(bytes, room)) => match v1::PublishRequest::decode(bytes) {
                Ok(request) => (request, room),
                Err(error) => return outbox.fail(Status::invalid_argument(error.to_string()), Some(cost)),
            },
            Ok(Intake::Refused(tag, busy)) => {
                outbox.answer(super::response(tag, Err(*busy)), cost);
                continue;
            }
            Err(status) => return outbox.fail(status, Some(cost)),
        };
        let tag = request.tag;
        if first {
            if let Err(refusal) = shared.check_cluster(&request.cluster_id) {
                outbox.answer(super::response(tag, Err(refusal)), cost);
                break;
            }
            first = false;
        }
        let came = shared.clock.now();
        let arrived = requests.connection().link.paused_for(shared.arriving.wait(cost)).await;
        drop(room);
        match publisher.check(&shared, request, came) {
            Ok((publish, taken)) => {
                let reply = Reply { to: ReplyTo::Stream { outbox: Arc::clone(&outbox), tag, cost }, taken };
                // Never refused: what waits there is bounded by what may arrive.
                shared.core.push(Request::Publish { publish, reply, arrived }.into());
            }
            Err(refusal) => outbox.answer(super::response(tag, Err(refusal)), cost),
        }
    }
    outbox.finish();
}

/// Waits for room; cuts a client off that takes no answers although there are some. `false`: it is gone.
async fn reserve<E>(shared: &Shared<E>, outbox: &Outbox, cost: u64) -> bool {
    loop {
        let (before, _) = outbox.progress();
        match tokio::time::timeout(shared.limits.client_stall, outbox.reserve(cost)).await {
            Ok(reserved) => return reserved,
            Err(_) => {
                let (after, waiting) = outbox.progress();
                if waiting && after == before {
                    tracing::warn!(stall = ?shared.limits.client_stall, "cut off a client that reads no answers");
                    outbox.cut(Status::resource_exhausted(
                        "the answers on this stream were not read; open another stream and read while you publish",
                    ));
                    return false;
                }
            }
        }
    }
}

fn going_away(outbox: &Outbox) {
    let going = v1::GoingAway { reason: "the node is closing".to_owned(), leader_node: 0 };
    outbox.tell(v1::PublishResponse { tag: 0, result: Some(publish_response::Result::GoingAway(going)) });
}

/// One batch, one answer.
pub(super) async fn once<E: From<Request> + Send + 'static>(
    shared: &Shared<E>,
    connection: &Connection,
    principal: String,
    request: v1::PublishRequest,
) -> Result<v1::PublishResponse, Refusal> {
    shared.check_cluster(&request.cluster_id)?;
    let tag = request.tag;
    let cost = request.encoded_len() as u64 + REQUEST_COST;
    let on_its_way = connection.publishes.call(cost).ok_or_else(|| {
        let what =
            format!("more than {} bytes of this connection's publishes are on their way", connection.publishes.limit());
        let action = "wait for answers before you send more, or use a stream, which waits by itself";
        Refusal::new(Reason::Busy, what, shared.node.to_string(), action).retry_after(Duration::from_millis(50))
    })?;
    let busy = || {
        let what = "too many requests wait at this node";
        let refusal = Refusal::new(Reason::Busy, what, shared.node.to_string(), "try again after the delay");
        refusal.retry_after(Duration::from_millis(50))
    };
    // Before its bytes count for the principal's rate.
    let arrived = shared.arriving.take(cost).filter(|_| shared.core.has_room()).ok_or_else(busy)?;
    let (publish, taken) = Publisher::new(shared, principal).check(shared, request, shared.clock.now())?;
    let group = publish.group;
    let (reply, fate) = oneshot::channel();
    let reply = Reply { to: ReplyTo::Once(reply, on_its_way), taken };
    let request = Request::Publish { publish, reply, arrived };
    shared.core.offer(request.into()).map_err(|_| busy())?;
    let receipt = fate.await.unwrap_or_else(|_| {
        Err(Refusal::new(
            Reason::Handoff,
            "the node closed before the batch's fate was known",
            group.to_string(),
            "send the same batch again, with the same producer id and sequence, to the leader",
        )
        .of_unknown_fate())
    })?;
    Ok(super::response(tag, Ok(receipt)))
}
