//! `Outcome` and `Resolve` (I8): what became of a message with this idempotency key?

use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::node::effect::KeyReport;
use quorate_consensus::node::event::Resolve;
use quorate_consensus::partition::KeyFate;
use quorate_proto::batch::StoredBatchView;
use quorate_proto::entry::{BatchMeta, KeyToResolve};
use quorate_proto::hash::key_hash;
use quorate_proto::ids::{Offset, OperationId, Term, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1::{self, KeyOutcome};
use tokio::sync::oneshot;

use super::ask::ask;
use super::publish::{cut, DEFAULT_DEADLINE};
use super::{Request, Shared};
use crate::read::partition_view::{PartitionView, Tail};

/// Whoever asks for a fate waits no longer for what else there is to say of it.
const DETAILS_WITHIN: Duration = Duration::from_millis(100);

/// Only looks.
pub(super) async fn outcome<E: From<Request>>(
    shared: &Shared<E>,
    request: v1::OutcomeRequest,
) -> Result<v1::OutcomeResponse, Refusal> {
    shared.check_cluster(&request.cluster_id)?;
    let view = shared.find(request.partition.as_ref())?;
    let asked = key(&view, &request.idempotency_key, request.key_created_at_us)?;
    let (reply, answer) = oneshot::channel();
    let question = Request::Outcome { group: view.assignment.group, asked, reply };
    let report = ask(shared, &view, question, answer).await?;
    let response = response(shared, &view, &report).await;
    // F2: after the state was read, before the answer leaves.
    if view.serves(shared.clock.now(), report.term) {
        Ok(response)
    } else {
        Err(shared.not_serving(&view))
    }
}

/// Decides. The answer is final, so it may leave a node that serves no more.
pub(super) async fn resolve<E: From<Request>>(
    shared: &Shared<E>,
    principal: &str,
    request: v1::ResolveRequest,
) -> Result<v1::OutcomeResponse, Refusal> {
    shared.check_cluster(&request.cluster_id)?;
    let view = shared.find(request.partition.as_ref())?;
    let asked = key(&view, &request.idempotency_key, request.key_created_at_us)?;
    let wait = match request.deadline_ms {
        0 => DEFAULT_DEADLINE,
        ms => Duration::from_millis(ms.into()),
    };
    let meta = BatchMeta {
        principal: cut(principal),
        client_id: cut(&request.client_id),
        connection: shared.connections.fetch_add(1, Ordering::Relaxed) + 1,
        operation: OperationId(rand::random()),
        ..BatchMeta::default()
    };
    let deadline = shared.clock.now() + wait;
    let resolve = Resolve { ticket: Ticket::ZERO, group: view.assignment.group, asked, meta, deadline };
    let (reply, answer) = oneshot::channel();
    let report = ask(shared, &view, Request::Resolve { resolve, reply }, answer).await?;
    Ok(response(shared, &view, &report).await)
}

fn key(view: &PartitionView, key: &Bytes, created_at_us: i64) -> Result<KeyToResolve, Refusal> {
    if key.is_empty() {
        let what = "the request names no idempotency key";
        return Err(Refusal::new(Reason::InvalidArgument, what, view.subject(), "set `idempotency_key`"));
    }
    Ok(KeyToResolve { key: key_hash(key), created_at: LogTime(created_at_us) })
}

async fn response<E>(shared: &Shared<E>, view: &Arc<PartitionView>, report: &KeyReport) -> v1::OutcomeResponse {
    let mut response = v1::OutcomeResponse {
        as_of_us: report.as_of.0,
        remembers_since_us: report.remembers_since.0,
        ..v1::OutcomeResponse::default()
    };
    let outcome = match report.fate {
        KeyFate::Committed(offset, payload) => {
            response.payload_hash = payload.0;
            let (epoch, log_time) = committed_at(shared, view, offset).await.unwrap_or_default();
            (response.offset, response.epoch, response.log_time_us) = (offset.get(), epoch.get(), log_time.0);
            KeyOutcome::Committed
        }
        KeyFate::Void => KeyOutcome::Void,
        KeyFate::Unseen => KeyOutcome::NotSeenYet,
        KeyFate::Forgotten => KeyOutcome::OutsideWindow,
    };
    response.set_outcome(outcome);
    response
}

/// Epoch and log time of a record. `None`: it is deleted by now, or cannot be read soon; that it was committed stands.
async fn committed_at<E>(shared: &Shared<E>, view: &Arc<PartitionView>, offset: Offset) -> Option<(Term, LogTime)> {
    let stored = match view.read(offset, 1, 0).1 {
        Tail::Found(bytes, _) => bytes,
        Tail::Empty => return None,
        Tail::Miss => {
            let look = shared.catch_up.look(view.key, offset);
            tokio::time::timeout(DETAILS_WITHIN, look).await.ok()?.ok()??.pieces.pop()?
        }
    };
    let (batch, _) = StoredBatchView::parse(&stored).ok()?;
    Some((batch.prefix().epoch, batch.prefix().log_time))
}
