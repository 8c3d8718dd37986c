//! Key outcomes: was the record with this idempotency key committed (protocol I8)?

use std::time::Duration;

use bytes::Bytes;
use quorate_node_core::node::effect::KeyReport;
use quorate_node_core::node::event::Resolve;
use quorate_node_core::partition::KeyStatus;
use quorate_proto::access::Right;
use quorate_proto::batch::StoredPrefix;
use quorate_proto::entry::{BatchMeta, KeyToResolve};
use quorate_proto::hash::key_hash;
use quorate_proto::ids::{Offset, OperationId, Term, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

use super::core_request::CoreRequest;
use super::request::{entry_name, Caller, PartitionRef, DEFAULT_TIMEOUT};
use super::Broker;
use crate::audit::AuditedCall;
use crate::read::partition_view::PartitionView;

/// An outcome waits at most this long for [`KeyOutcome::committed_at`] to be read from disk.
const DETAILS_TIMEOUT: Duration = Duration::from_millis(100);
/// The same for a record in the object store, which takes up to three requests.
const REMOTE_DETAILS_TIMEOUT: Duration = Duration::from_secs(1);
/// The age of a lag is reported as unknown if its record takes longer than this to read.
const LOG_TIME_TIMEOUT: Duration = Duration::from_secs(1);
/// An audit record has this many bytes of an idempotency key.
const AUDITED_KEY_MAX: usize = 256;

/// Names an idempotency key.
#[derive(Clone, Debug)]
pub struct KeyQuery {
    /// The partition that the key maps to.
    pub partition: PartitionRef,
    /// The key. It must not be empty.
    pub idempotency_key: Bytes,
    /// When the application created the key, or zero if unknown.
    pub created_at: LogTime,
}

impl KeyQuery {
    fn hashed(&self, view: &PartitionView) -> Result<KeyToResolve, Refusal> {
        if self.idempotency_key.is_empty() {
            let what = "the request has no idempotency key";
            return Err(Refusal::new(Reason::InvalidArgument, what, view.subject(), "set `idempotency_key`"));
        }
        Ok(KeyToResolve { key: key_hash(&self.idempotency_key), created_at: self.created_at })
    }
}

/// A request to make a key's outcome final.
#[derive(Clone, Debug)]
pub struct ResolveRequest {
    /// The key.
    pub key: KeyQuery,
    /// The application's name for itself, recorded in the log.
    pub client_id: String,
    /// How long the request may wait before it is proposed. The default is 15 s.
    pub timeout: Option<Duration>,
}

/// What the partition knows about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyOutcome {
    /// The outcome, and the part of the log that it covers.
    pub report: KeyReport,
    /// The term and log time of a committed record. `None` also if the record was deleted or is slow to read.
    pub committed_at: Option<(Term, LogTime)>,
}

impl Broker {
    /// Looks up a key, linearizably. A key that has not been seen may still be committed later.
    ///
    /// # Errors
    /// `NOT_LEADER`, `NO_LEADER` or `FENCED`; `BUSY`; `INVALID_ARGUMENT` for an empty key.
    pub async fn outcome(&self, caller: &Caller, query: &KeyQuery) -> Result<KeyOutcome, Refusal> {
        let view = self.partition(caller, Right::Publish, &query.partition)?;
        let (group, key) = (view.assignment.group, query.hashed(&view)?);
        let report = self.call_core(&view, |reply| CoreRequest::Outcome { group, key, reply }).await?;
        let committed_at = self.committed_at(&view, &report).await;
        self.check_fence(&view, report.term)?;
        Ok(KeyOutcome { report, committed_at })
    }

    /// Voids a key unless it is committed, so that its outcome can never change. Because the result is final, it is
    /// returned even if this node has stopped serving meanwhile. The call is audited.
    ///
    /// # Errors
    /// As [`Self::outcome`], or the core's refusal of the write. Retrying is always safe.
    pub async fn resolve(&self, caller: &Caller, request: &ResolveRequest) -> Result<KeyOutcome, Refusal> {
        let view = self.partition(caller, Right::Publish, &request.key.partition)?;
        let resolve = Resolve {
            ticket: Ticket::ZERO,
            group: view.assignment.group,
            key: request.key.hashed(&view)?,
            meta: BatchMeta {
                principal: entry_name(caller.access.principal().as_str()),
                client_id: entry_name(&request.client_id),
                connection: self.next_origin_id(),
                operation: OperationId(rand::random()),
                ..BatchMeta::default()
            },
            deadline: self.now() + request.timeout.unwrap_or(DEFAULT_TIMEOUT),
        };
        let key = &request.key.idempotency_key;
        let call = AuditedCall {
            operation: "resolve",
            subject: view.assignment.topic.clone(),
            arguments: key[..key.len().min(AUDITED_KEY_MAX)].escape_ascii().to_string(),
            ..AuditedCall::default()
        };
        let partition = view.assignment.partition;
        let describe = move |report: &KeyReport| {
            let effect = match report.outcome {
                KeyStatus::Void => format!("the key is void in {partition}"),
                KeyStatus::Committed(offset, _) => format!("none: the key is committed in {partition} at {offset}"),
                _ => format!("the key's outcome in {partition} is unknown"),
            };
            Some(AuditedCall { effect, ..call })
        };
        let request = |reply| CoreRequest::Resolve { resolve, reply };
        let report = self.call_core_audited(caller, &view, request, describe).await?;
        Ok(KeyOutcome { report, committed_at: self.committed_at(&view, &report).await })
    }

    async fn committed_at(&self, view: &PartitionView, report: &KeyReport) -> Option<(Term, LogTime)> {
        let KeyStatus::Committed(offset, _) = report.outcome else { return None };
        let timeout = if offset < view.local_start() { REMOTE_DETAILS_TIMEOUT } else { DETAILS_TIMEOUT };
        let prefix = self.prefix_at(view, offset, timeout).await?;
        Some((prefix.epoch, prefix.log_time))
    }

    /// The log time of a record. `None` if the record was deleted or is slow to read.
    pub(crate) async fn log_time_at(&self, view: &PartitionView, offset: Offset) -> Option<LogTime> {
        Some(self.prefix_at(view, offset, LOG_TIME_TIMEOUT).await?.log_time)
    }

    async fn prefix_at(&self, view: &PartitionView, offset: Offset, timeout: Duration) -> Option<StoredPrefix> {
        let batch = tokio::time::timeout(timeout, self.batch_at(view, offset)).await.ok()?.ok()?;
        Some(*batch.prefix())
    }
}
