//! The outcome of a record, looked up by its idempotency key (protocol I8).

use quorate_proto::ids::{Offset, PartitionNo, Term};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

/// The result of looking up or resolving a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyOutcome {
    /// The record is in the log exactly once, flushed on a majority of the replicas. Final.
    Committed {
        /// The record's partition.
        partition: PartitionNo,
        /// The record's offset.
        offset: Offset,
        /// Leader epoch and log time of the record; `None` if retention has deleted it.
        epoch_and_time: Option<(Term, LogTime)>,
    },
    /// The record was not committed before `as_of`, but a copy may still be in flight. Use `resolve` for a final
    /// result.
    NotSeenYet {
        /// The partition that was queried.
        partition: PartitionNo,
        /// Log time up to which all commits were considered.
        as_of: LogTime,
    },
    /// The record is not in the log and never will be: late copies are refused with `KEY_VOID`. Final within the key
    /// window (24 h), and beyond it for records that set `key_created_at`.
    Voided {
        /// The partition that was queried.
        partition: PartitionNo,
    },
    /// The key is older than the partition's key window, so a copy may be in the log. Nothing was decided.
    OutsideWindow {
        /// The partition that was queried.
        partition: PartitionNo,
        /// The key window contains every key committed after this log time.
        window_start: LogTime,
    },
    /// The record is not in the log, but it may have been acknowledged, processed and then lost: in a recovery, in a
    /// break-glass, or with an earlier topic of this name. Nothing was decided. If you send it again, keep its
    /// idempotency key, so that an inbox table recognises it.
    MayBeLost {
        /// The partition that was queried.
        partition: PartitionNo,
        /// Nothing that was acknowledged after this time has been lost.
        lost_through: LogTime,
    },
    /// The partition did not respond in time. It is safe to retry.
    Indeterminate {
        /// The partition that was queried.
        partition: PartitionNo,
        /// The latest failure.
        cause: Refusal,
    },
}

impl KeyOutcome {
    /// Returns true if the outcome can no longer change: the record is committed or voided.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Committed { .. } | Self::Voided { .. })
    }

    /// Returns the partition that was queried.
    #[must_use]
    pub fn partition(&self) -> PartitionNo {
        match self {
            Self::Committed { partition, .. }
            | Self::NotSeenYet { partition, .. }
            | Self::Voided { partition }
            | Self::OutsideWindow { partition, .. }
            | Self::MayBeLost { partition, .. }
            | Self::Indeterminate { partition, .. } => *partition,
        }
    }

    /// Converts a leader's response. An unknown outcome code becomes [`Self::Indeterminate`].
    #[must_use]
    #[doc(hidden)]
    pub fn from_response(partition: PartitionNo, response: &v1::OutcomeResponse) -> Self {
        match response.outcome() {
            v1::KeyOutcome::Committed => {
                let epoch_and_time =
                    (response.epoch > 0).then_some((Term(response.epoch), LogTime(response.log_time_us)));
                Self::Committed { partition, offset: Offset(response.offset), epoch_and_time }
            }
            v1::KeyOutcome::NotSeenYet => Self::NotSeenYet { partition, as_of: LogTime(response.as_of_us) },
            v1::KeyOutcome::Void => Self::Voided { partition },
            v1::KeyOutcome::OutsideWindow => {
                Self::OutsideWindow { partition, window_start: LogTime(response.retained_since_us) }
            }
            v1::KeyOutcome::MayBeLost => Self::MayBeLost { partition, lost_through: LogTime(response.lost_through_us) },
            v1::KeyOutcome::Unspecified => {
                let what =
                    format!("the server returned outcome code {}, which this client does not know", response.outcome);
                let why = Refusal::new(Reason::UnsupportedVersion, what, partition.to_string(), "upgrade the client");
                Self::Indeterminate { partition, cause: why }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const P: PartitionNo = PartitionNo(2);

    #[test]
    fn only_committed_and_voided_are_final_and_unknown_codes_are_indeterminate() {
        let read = |outcome: i32| KeyOutcome::from_response(P, &v1::OutcomeResponse { outcome, ..Default::default() });
        let finals: Vec<bool> = (0..7).map(|number| read(number).is_final()).collect();
        assert_eq!(finals, [false, true, false, true, false, false, false]);
        assert!(matches!(read(6), KeyOutcome::Indeterminate { partition: P, .. }));
        assert!((0..7).all(|number| read(number).partition() == P));
    }

    #[test]
    fn a_record_deleted_by_retention_is_still_committed() {
        let mut response = v1::OutcomeResponse { offset: 7, epoch: 3, log_time_us: 9, ..Default::default() };
        response.set_outcome(v1::KeyOutcome::Committed);
        let at = Some((Term(3), LogTime(9)));
        assert_eq!(
            KeyOutcome::from_response(P, &response),
            KeyOutcome::Committed { partition: P, offset: Offset(7), epoch_and_time: at }
        );
        response.epoch = 0;
        assert_eq!(
            KeyOutcome::from_response(P, &response),
            KeyOutcome::Committed { partition: P, offset: Offset(7), epoch_and_time: None }
        );
    }
}
