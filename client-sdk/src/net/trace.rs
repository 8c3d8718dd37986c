//! Traces a record: who published it, and what each consumer group did with it.

use std::time::Duration;

use quorate_proto::ids::{Offset, PartitionNo};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1;

use crate::core::key_outcome::KeyOutcome;
use crate::net::routing::leader_client::{CallError, LeaderClient};
use crate::net::transport::channels::offsets;

/// The origin of one record, and its history in every consumer group of its topic.
#[derive(Clone, Debug, PartialEq)]
pub struct RecordTrace {
    /// The record's partition.
    pub partition: PartitionNo,
    /// The record's offset.
    pub offset: Offset,
    /// Who published the record, and which leader committed it. It is stored with the record.
    pub publication: v1::Publication,
    /// The record's present state and its events in each group, ordered by group name. The events come from the
    /// partition's bounded history ([`crate::Retention::trace_bytes`]).
    pub groups: Vec<v1::GroupTrace>,
    /// The history is complete from this log time until `as_of`. `None` if nothing has been evicted from it.
    pub history_since: Option<LogTime>,
    /// Cluster time of the answer.
    pub as_of: LogTime,
}

impl RecordTrace {
    /// Whether the history reaches back to the record's commit. If not, `groups` may lack the earliest events.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.history_since.is_none_or(|since| since.0 < self.publication.log_time_us)
    }
}

/// The result of [`crate::KeyLookup::trace`].
#[derive(Clone, Debug)]
pub enum KeyTrace {
    /// The record with this idempotency key is committed.
    Found(Box<RecordTrace>),
    /// The lookup found no record. This is never [`KeyOutcome::Committed`].
    NotFound(KeyOutcome),
}

/// Asks the partition's leader, and follows it through failovers until `timeout`.
pub(crate) async fn trace(
    leader: &mut LeaderClient,
    offset: Offset,
    timeout: Duration,
) -> Result<RecordTrace, Refusal> {
    let cluster_id = leader.cluster_id();
    let call = leader.call_on(timeout, |channel, partition| {
        let request =
            v1::TraceRequest { partition: Some(partition), offset: offset.get(), cluster_id: cluster_id.clone() };
        async move { offsets(channel).trace(request).await }
    });
    let response = call.await.map_err(CallError::refusal)?;
    Ok(RecordTrace {
        partition: leader.partition,
        offset,
        publication: response.publication.unwrap_or_default(),
        groups: response.groups,
        history_since: (response.history_since_us != 0).then_some(LogTime(response.history_since_us)),
        as_of: LogTime(response.as_of_us),
    })
}
