//! The audit of a Kafka load.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::audit::payload::PayloadHeader;
use crate::audit::{Audit, Ledger};

/// The producers' delivery reports, compared with the log and with what the group received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaAudit {
    /// Against the log, as the SDK reads it.
    pub log: Audit,
    /// Against the first delivery of each offset to the Kafka consumer. A record is `lost` if the consumer skipped it.
    pub group: Audit,
    /// Records that the consumer received again, which Kafka allows after a rebalance.
    pub redelivered: u64,
    /// The group's lag at the end; absent if it was not read.
    pub lag: Option<u64>,
}

impl KafkaAudit {
    /// What fails a drill. If it is not `complete`, the clients were stopped with work outstanding.
    #[must_use]
    pub fn violations(&self, complete: bool) -> Vec<String> {
        let Self { log, group, .. } = self;
        let mut counts = vec![
            (log.lost, "were acknowledged and lost"),
            (log.duplicate, "are duplicates"),
            (log.reordered, "are out of order"),
            (log.corrupt.saturating_add(log.phantom), "are corrupt or were never sent"),
            (group.lost, "were not consumed"),
            (group.duplicate.saturating_add(group.reordered), "were consumed at a wrong offset or out of order"),
            (group.corrupt.saturating_add(group.phantom), "were corrupt when they were consumed"),
        ];
        if complete {
            counts.push((log.unconfirmed, "could not be read back"));
            counts.push((log.sent.abs_diff(log.acknowledged), "were not acknowledged"));
        }
        let found = counts.into_iter().filter(|(count, _)| *count > 0);
        let mut violations: Vec<String> = found.map(|(count, what)| format!("{count} Kafka records {what}")).collect();
        if complete && self.lag != Some(0) {
            violations.push("the Kafka group did not commit the end of the topic".to_owned());
        }
        violations
    }
}

/// A record that the consumer received.
pub(super) struct Delivery {
    pub(super) partition: u32,
    pub(super) offset: u64,
    /// `None` if no load wrote the payload.
    pub(super) header: Option<PayloadHeader>,
}

/// Returns the audit of the first deliveries, the number of the load's records that came again, and the first findings.
pub(super) fn audit_deliveries(
    mut ledger: Ledger,
    deliveries: &[Delivery],
    read_to_end: bool,
) -> (Audit, u64, Vec<String>) {
    let (mut next_offsets, mut redelivered) = (BTreeMap::new(), 0);
    for &Delivery { partition, offset, header } in deliveries {
        let next = next_offsets.entry(partition).or_insert(0);
        if offset >= *next {
            *next = offset + 1;
            ledger.read_decoded(partition, offset, header);
        } else if header.is_some_and(|header| header.run == ledger.run()) {
            redelivered += 1;
        }
    }
    let (audit, findings) = ledger.close(read_to_end);
    (audit, redelivered, findings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::RecordState;

    /// Audits a consumer that receives these offsets of a log with three records.
    fn consume(offsets: &[u64]) -> KafkaAudit {
        let mut ledger = Ledger::new(1);
        for index in 0..3 {
            ledger.sent(index);
            ledger.settle(index, RecordState::Acknowledged { partition: 0, offset: index });
        }
        let header = |index| PayloadHeader { run: 1, index, key: 0, producer: 0, key_sequence: index, due_ns: 0 };
        let deliveries: Vec<_> =
            offsets.iter().map(|&offset| Delivery { partition: 0, offset, header: Some(header(offset)) }).collect();
        let (group, redelivered, _) = audit_deliveries(ledger, &deliveries, true);
        KafkaAudit { log: Audit::default(), group, redelivered, lag: Some(0) }
    }

    #[test]
    fn a_consumer_may_repeat_records_but_not_skip_them() {
        let repeated = consume(&[0, 1, 0, 1, 2]);
        assert_eq!((repeated.redelivered, repeated.violations(true)), (2, vec![]));
        for offsets in [&[0, 2][..], &[0, 2, 1], &[0, 1]] {
            assert_eq!(consume(offsets).violations(true), ["1 Kafka records were not consumed"], "{offsets:?}");
        }
    }
}
