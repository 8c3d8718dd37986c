//! Traces a record: who published it, and what each consumer group did with it.

use std::time::Duration;

use quorate_proto::enums::{RecordState, TraceEventKind};
use quorate_proto::ids::{NodeId, Offset, PartitionNo, ProducerEpoch, ProducerId, Sequence, Term};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1;

use crate::core::key_outcome::KeyOutcome;
use crate::net::leader_client::{CallError, LeaderClient};
use crate::net::transport::channels::offsets;
use crate::net::wire::{fields, from_wire};

/// The origin of one record, and its history in every consumer group of its topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordTrace {
    /// The record's partition.
    pub partition: PartitionNo,
    /// The record's offset.
    pub offset: Offset,
    /// Who published the record, and which leader committed it. It is stored with the record.
    pub publication: Publication,
    /// The record's present state and its events in each group, ordered by group name. The events come from the
    /// partition's bounded history ([`crate::admin::TopicSettings::trace_history_bytes`]).
    pub groups: Vec<GroupTrace>,
    /// The history is complete from this log time until `as_of`. `None` if nothing has been evicted from it.
    pub history_since: Option<LogTime>,
    /// The partition may have lost events before this time, together with their effect on the states: in a recovery or
    /// a break-glass. `None` if it has lost nothing since the record's commit.
    pub lost_through: Option<LogTime>,
    /// Cluster time of the answer.
    pub as_of: LogTime,
}

impl RecordTrace {
    /// Whether the history reaches back to the record's commit. If not, `groups` may lack the earliest events.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.lost_through.is_none() && self.history_since.is_none_or(|since| since < self.publication.log_time)
    }
}

/// Who published a record, and which leader committed it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Publication {
    /// Who the publisher was authenticated as.
    pub principal: String,
    /// The publisher's client ID. It may be empty.
    pub client_id: String,
    /// `None` for an anonymous batch, whose epoch and sequence mean nothing.
    pub producer_id: Option<ProducerId>,
    /// The producer's epoch.
    pub producer_epoch: ProducerEpoch,
    /// The record's sequence number.
    pub sequence: Sequence,
    /// Cluster time at which the leader received the record.
    pub received_at: LogTime,
    /// Log time of the entry that committed it.
    pub log_time: LogTime,
    /// The epoch of that entry's leader.
    pub leader_epoch: Term,
    /// That leader's node.
    pub leader_node: NodeId,
}

fields!(v1::Publication => Publication {
    principal, client_id, producer_id, producer_epoch, sequence, received_at: received_at_us, log_time: log_time_us,
    leader_epoch, leader_node,
});

/// A record in one consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupTrace {
    /// The group's name.
    pub group: String,
    /// The record's present state. It does not depend on the bounded history.
    pub state: RecordState,
    /// The latest 200 events, oldest first.
    pub events: Vec<TraceEvent>,
}

fields!(v1::GroupTrace => GroupTrace { group, state, events });

/// What a group did with a record. The history merges the events of one kind and member within a second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceEvent {
    /// What happened.
    pub kind: TraceEventKind,
    /// It happened no earlier than this.
    pub earliest: LogTime,
    /// It happened no later than this.
    pub latest: LogTime,
    /// The member's name, or the principal of an administrative event.
    pub actor: String,
    /// For a delivery or a nack, the number of the delivery, from 1. Otherwise 0.
    pub attempt: u32,
    /// For a nack, its reason. Otherwise empty.
    pub reason: String,
    /// For a seek or a reset, the committed offset before it.
    pub from_offset: Option<Offset>,
    /// For a seek or a reset, the committed offset after it.
    pub to_offset: Option<Offset>,
}

fields!(v1::TraceEvent => TraceEvent {
    kind, earliest: earliest_us, latest: latest_us, actor, attempt, reason, from_offset, to_offset,
});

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
    let publication: Publication = from_wire(response.publication.unwrap_or_default());
    let lost_through: Option<LogTime> = from_wire(response.lost_through_us);
    Ok(RecordTrace {
        partition: leader.partition,
        offset,
        lost_through: lost_through.filter(|through| *through >= publication.log_time),
        publication,
        groups: from_wire(response.groups),
        history_since: from_wire(response.history_since_us),
        as_of: LogTime(response.as_of_us),
    })
}
