//! The exact audit of a consumer group. Every event is checked; nothing is sampled.
//!
//! Grants of a partition are ordered by their epochs, so most checks need no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::event::{Event, EventKind, Handout, MemberNo};
use crate::audit::{Ledger, UNKNOWN_OFFSET};

/// Limits only the messages. The counts are complete.
const MAX_FINDINGS: usize = 20;

/// The result of a group's audit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupAudit {
    /// Deliveries, including repeated ones.
    pub delivered: u64,
    /// Deliveries of a record that had been delivered before. At-least-once delivery permits them.
    pub redelivered: u64,
    /// Acks that were reported durable.
    pub acked: u64,
    /// Acks that were refused with `STALE_MEMBER`.
    pub fenced: u64,
    /// Acknowledged publishes that no member processed while it could still own their partition.
    pub unprocessed: u64,
    /// Deliveries under a later grant than a durable ack of the same record (protocol G2).
    pub delivered_after_ack: u64,
    /// Deliveries that overtook an earlier record of their key, or that repeated one under the same grant.
    pub reordered: u64,
    /// Acks that succeeded although a later grant had delivered records before they were sent (protocol G1).
    pub stale_acks: u64,
    /// Deliveries under a grant that another member used too (protocol G1).
    pub shared_grants: u64,
    /// Errors of members, other than `STALE_MEMBER`.
    pub errors: u64,
    /// The group's lag at the end, in records; absent if it was not read.
    pub lag: Option<u64>,
}

impl GroupAudit {
    /// The broken guarantees, in words. Unless the group had the time to catch up (`drained`), records may remain.
    #[must_use]
    pub fn violations(&self, drained: bool) -> Vec<String> {
        let mut counts = vec![
            (self.delivered_after_ack, "records were delivered again after a durable ack"),
            (self.reordered, "deliveries broke the order of their key"),
            (self.stale_acks, "acks succeeded under a stale epoch"),
            (self.shared_grants, "deliveries used another member's grant"),
            (self.errors, "errors occurred in consumers"),
        ];
        if drained {
            counts.push((self.unprocessed, "acknowledged records were never processed"));
            counts.push((self.lag.unwrap_or(0), "records remain as the group's lag"));
        }
        let broken = counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"));
        broken.chain((drained && self.lag.is_none()).then(|| "the group's lag could not be read".to_owned())).collect()
    }
}

/// Returns the audit and the first findings.
pub(super) fn audit(events: &[Event], ledger: &Ledger, lag: Option<u64>) -> (GroupAudit, Vec<String>) {
    let mut auditor = Auditor { audit: GroupAudit { lag, ..GroupAudit::default() }, ..Auditor::default() };
    let mut deliveries: Vec<(&Event, &Handout)> = events.iter().filter_map(|e| Some((e, e.delivery()?))).collect();
    // The sort is stable, so the deliveries of one grant keep their order.
    deliveries.sort_by_key(|(_, handout)| (handout.partition, handout.epoch));
    deliveries.iter().for_each(|(event, handout)| auditor.check_delivery(event, handout));
    events.iter().for_each(|event| auditor.check_outcome(event));
    auditor.check_publishes(ledger);
    (auditor.audit, auditor.findings)
}

#[derive(Default)]
struct Auditor {
    audit: GroupAudit,
    findings: Vec<String>,
    /// The member and the time of the first delivery, by partition and epoch.
    grants: BTreeMap<(u32, u64), (MemberNo, Duration)>,
    /// The epoch of the last delivery, by partition and offset.
    last_epoch: BTreeMap<(u32, u64), u64>,
    /// By partition and key.
    keys: BTreeMap<(u32, u32), KeyPosition>,
    /// The acks that were sent under a superseded grant, as partition, offset and epoch.
    superseded: BTreeSet<(u32, u64, u64)>,
    /// The partition and offset of each processed record, by its number.
    processed: BTreeMap<u64, (u32, u64)>,
}

/// How far the deliveries of one key have come.
struct KeyPosition {
    /// The epoch and offset of the last delivery.
    last: (u64, u64),
    highest_offset: u64,
}

impl Auditor {
    /// Expects the deliveries of a partition in the order of their grants.
    fn check_delivery(&mut self, event: &Event, handout: &Handout) {
        let &Handout { partition, offset, epoch, key, .. } = handout;
        let repeated = self.last_epoch.insert((partition, offset), epoch).is_some();
        self.audit.delivered += 1;
        self.audit.redelivered += u64::from(repeated);
        let (owner, _) = *self.grants.entry((partition, epoch)).or_insert((event.member, event.at));
        if owner != event.member {
            self.audit.shared_grants += 1;
            self.note(event, handout, &format!("{owner} has the same grant"));
        }
        let before = self.keys.get(&(partition, key));
        // A new grant may go back, but only to records that have been delivered.
        let in_order = before.is_none_or(|key| key.last < (epoch, offset) && (repeated || key.highest_offset < offset));
        let highest_offset = before.map_or(offset, |key| key.highest_offset.max(offset));
        self.keys.insert((partition, key), KeyPosition { last: (epoch, offset), highest_offset });
        if !in_order {
            self.audit.reordered += 1;
            self.note(event, handout, &format!("delivered after offset {highest_offset} of its key"));
        }
    }

    /// Expects that all deliveries have been checked.
    fn check_outcome(&mut self, event: &Event) {
        match &event.kind {
            &EventKind::Processed(Handout { partition, offset, epoch, index, .. }) => {
                // A delivery proves that its grant's claim was committed, which fenced all lower epochs.
                let mut later_grants = self.grants.range((partition, epoch + 1)..=(partition, u64::MAX));
                if later_grants.any(|(_, (_, since))| *since < event.at) {
                    self.superseded.insert((partition, offset, epoch));
                } else {
                    self.processed.insert(index, (partition, offset));
                }
            }
            EventKind::Acked(handout @ Handout { partition, offset, epoch, .. }) => {
                self.audit.acked += 1;
                if self.superseded.contains(&(*partition, *offset, *epoch)) {
                    self.audit.stale_acks += 1;
                    self.note(event, handout, "the ack succeeded after a later grant had been claimed");
                } else if let Some(later) = self.last_epoch.get(&(*partition, *offset)).filter(|last| *last > epoch) {
                    let problem = format!("acknowledged, and delivered again under epoch {later}");
                    self.audit.delivered_after_ack += 1;
                    self.note(event, handout, &problem);
                }
            }
            EventKind::Fenced(_) => self.audit.fenced += 1,
            EventKind::Failed(error) => {
                self.audit.errors += 1;
                self.add_finding(format!("{}: {error}", event.member));
            }
            EventKind::Delivered(_) | EventKind::Assigned(_) | EventKind::Revoked(_) | EventKind::Lost(_) => {}
        }
    }

    fn check_publishes(&mut self, ledger: &Ledger) {
        for (index, partition, offset) in ledger.receipts() {
            let matches = |&(p, o): &(u32, u64)| p == partition && (o == offset || offset == UNKNOWN_OFFSET);
            if !self.processed.get(&index).is_some_and(matches) {
                self.audit.unprocessed += 1;
                self.add_finding(format!("record {index}, acknowledged at {partition}/{offset}, was not processed"));
            }
        }
    }

    fn note(&mut self, event: &Event, Handout { partition, offset, epoch, .. }: &Handout, problem: &str) {
        self.add_finding(format!("{partition}/{offset} at {} under epoch {epoch}: {problem}", event.member));
    }

    fn add_finding(&mut self, text: String) {
        if self.findings.len() < MAX_FINDINGS {
            self.findings.push(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::EventKind::{Acked, Delivered, Fenced, Processed};
    use super::*;
    use crate::audit::RecordState;

    /// The member, what it did, the offset and the epoch.
    type Step = (u32, fn(Handout) -> EventKind, u64, u64);

    /// Audits the steps, which are 1 ms apart, against two acknowledged publishes.
    fn run(steps: &[Step]) -> GroupAudit {
        let mut ledger = Ledger::new(1);
        for index in 0..2 {
            ledger.sent(index);
            ledger.settle(index, RecordState::Acknowledged { partition: 0, offset: index });
        }
        let event =
            |(at, &(member, kind, offset, epoch)): (u64, &Step)| Event::example(member, at, kind, (0, offset), epoch);
        audit(&(0..).zip(steps).map(event).collect::<Vec<_>>(), &ledger, Some(0)).0
    }

    #[test]
    fn a_takeover_may_repeat_unacknowledged_records_while_the_old_owner_is_fenced() {
        let audit = run(&[
            (1, Delivered, 0, 1),
            (1, Processed, 0, 1),
            (2, Delivered, 0, 2),
            (2, Delivered, 1, 2),
            (1, Delivered, 1, 1),
            (1, Fenced, 0, 1),
            (2, Processed, 1, 2),
            (2, Processed, 0, 2),
            (2, Acked, 1, 2),
        ]);
        assert_eq!(audit.violations(true), [""; 0]);
        assert_eq!((audit.delivered, audit.redelivered, audit.acked, audit.fenced), (4, 2, 1, 1));
    }

    #[test]
    fn a_record_that_the_new_owner_skips_is_unprocessed_even_if_the_old_owner_wakes_up() {
        let audit = run(&[(1, Delivered, 0, 1), (2, Delivered, 1, 2), (2, Processed, 1, 2), (1, Processed, 0, 1)]);
        assert_eq!(audit.unprocessed, 1);
        assert_eq!((audit.violations(true).len(), audit.violations(false).len()), (1, 0));
    }

    #[test]
    fn a_durable_ack_rules_out_later_grants_even_if_it_is_reported_after_them() {
        let audit = run(&[(1, Delivered, 0, 1), (1, Processed, 0, 1), (2, Delivered, 0, 2), (1, Acked, 0, 1)]);
        assert_eq!((audit.delivered_after_ack, audit.stale_acks), (1, 0));
    }

    #[test]
    fn an_ack_that_was_sent_after_a_later_claim_must_not_succeed() {
        let audit = run(&[(1, Delivered, 0, 1), (2, Delivered, 0, 2), (1, Processed, 0, 1), (1, Acked, 0, 1)]);
        assert_eq!(audit.stale_acks, 1);
    }

    #[test]
    fn order_is_checked_within_a_grant_and_across_grants() {
        assert_eq!(run(&[(1, Delivered, 1, 1), (1, Delivered, 0, 1)]).reordered, 1);
        assert_eq!(run(&[(1, Delivered, 0, 1), (1, Delivered, 0, 1)]).reordered, 1);
        assert_eq!(run(&[(1, Delivered, 1, 1), (2, Delivered, 0, 2)]).reordered, 1);
    }

    #[test]
    fn two_members_must_not_share_a_grant() {
        assert_eq!(run(&[(1, Delivered, 0, 1), (2, Delivered, 1, 1)]).shared_grants, 1);
    }

    #[test]
    fn lag_that_remains_or_is_unknown_is_a_violation() {
        let violations = |lag| GroupAudit { lag, ..GroupAudit::default() }.violations(true).len();
        assert_eq!([Some(0), Some(3), None].map(violations), [0, 1, 1]);
    }
}
