//! Answers the linearizable reads about consumer groups from the applied state.

use quorate_proto::groups::GroupName;
use quorate_proto::ids::{GroupEpoch, Offset};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};

use super::{refusal, OffsetsResponse};
use crate::node::local::LocalReplica;
use crate::node::refuse;
use crate::partition::{Lag, LogBounds, OffsetsError};

/// The lag of every consumer group of a partition's topic, for metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLags {
    /// The present log time.
    pub now: LogTime,
    /// The groups, by name.
    pub groups: Vec<(GroupName, Lag)>,
}

impl GroupLags {
    /// `None` unless the replica leads a topic that has groups and is not deleted.
    pub(crate) fn of(local: &LocalReplica, now: BootTime) -> Option<Self> {
        let state = local.state_machine();
        let assignment = local.assignment();
        if !local.is_leader() || assignment.deleted || assignment.consumer_groups.is_empty() {
            return None;
        }
        let live = assignment.consumer_groups.iter().filter(|directive| !directive.deleted);
        let gaps = state.remote().gaps();
        let lag = |group| state.offsets().lag(group, state.bounds(), &gaps);
        let lags = live.map(|directive| (directive.group.clone(), lag(&directive.group)));
        Some(Self { now: local.log_time(now), groups: lags.collect() })
    }
}

/// A read that waits for its read index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OffsetsQuery {
    /// A group's state, once the reset with this epoch is applied.
    Describe(GroupName, GroupEpoch),
    /// The history of a record.
    Trace(Offset),
}

impl OffsetsQuery {
    /// `as_of` is the log time at which the read arrived.
    pub(crate) fn answer(&self, as_of: LogTime, local: &LocalReplica) -> Result<OffsetsResponse, Refusal> {
        let state = local.state_machine();
        let assignment = local.assignment();
        let store = state.offsets();
        let log = LogBounds { time: as_of, ..state.bounds() };
        let gaps = state.remote().gaps();
        match self {
            Self::Describe(group, reset_epoch) if store.reset_epoch(group) < *reset_epoch => {
                Err(refusal(OffsetsError::NotYetKnown, assignment, group.as_str()))
            }
            Self::Describe(group, _) => {
                Ok(OffsetsResponse::Describe(store.describe(group, log, &gaps), store.lag(group, log, &gaps).oldest))
            }
            Self::Trace(offset) if !(log.low..log.high).contains(offset) => {
                Err(OffsetsError::OutOfRange(*offset, log).refusal(refuse::subject(assignment)))
            }
            Self::Trace(offset) if gaps.contains(*offset) => {
                Err(OffsetsError::InGap(*offset).refusal(refuse::subject(assignment)))
            }
            Self::Trace(offset) => {
                let mut trace = store.trace(*offset, &assignment.consumer_groups, log);
                trace.lost_through_us = assignment.lost_through.0;
                Ok(OffsetsResponse::Trace(trace))
            }
        }
    }
}
