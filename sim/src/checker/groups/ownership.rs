//! Invariant: a partition has one owner (protocol G1, G6). An epoch goes to one member, and epochs increase. A partition
//! is not granted while a member of the group still holds it, unless that member's revoke timeout has passed.
//! A Kafka coordinator shares its topic with no other member, and its group with no other node (protocol G7).
//! [`stability`](super::stability) checks when a member may be removed.

use std::collections::{BTreeMap, BTreeSet};

use quorate_consensus::directory::{ConsumerGroup, Ownership, Topic};
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{GroupEpoch, MemberId, PartitionNo};

use super::Cursor;
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "one owner per partition";

/// The grants.
#[derive(Debug, Default)]
pub struct Grants {
    /// The latest grant in the directory, and when it was revoked.
    latest: BTreeMap<Cursor, (Ownership, Option<Instant>)>,
    /// The member to which each grant was sent.
    sent: BTreeMap<(Cursor, GroupEpoch), MemberId>,
}

impl Grants {
    /// An observer sends a grant to a member.
    ///
    /// # Errors
    /// It was sent to another member before.
    pub fn on_sent(&mut self, now: Instant, cursor: &Cursor, epoch: GroupEpoch, to: MemberId) -> Result<(), Violation> {
        let first = *self.sent.entry((cursor.clone(), epoch)).or_insert(to);
        if first == to {
            return Ok(());
        }
        Err(Violation::new(NAME, now, format!("{cursor}: {epoch} was sent to {first} and to {to}")))
    }

    /// Checks a change of a group in the directory. `holds` says whether a member still consumes under a grant.
    ///
    /// # Errors
    /// A new grant has no higher epoch, or its predecessor is still in use.
    pub fn check(
        &mut self,
        now: Instant,
        (name, topic): (&GroupName, &Topic),
        before: &ConsumerGroup,
        after: &ConsumerGroup,
        holds: impl Fn(MemberId, PartitionNo, GroupEpoch) -> bool,
    ) -> Result<(), Violation> {
        for (number, new) in after.topics.get(&topic.id).into_iter().flat_map(|used| used.ownerships()) {
            let cursor = Cursor { partition: topic.groups[number.get() as usize], group: name.clone() };
            let (old, revoked_at) = *self.latest.entry(cursor.clone()).or_insert((new, None));
            let is_same = (old.member, old.epoch) == (new.member, new.epoch);
            let since = revoked_at.filter(|_| is_same).or(new.revoked.map(|_| now));
            self.latest.insert(cursor.clone(), (new, since));
            if is_same {
                continue;
            }
            if new.epoch <= old.epoch {
                return Err(Violation::new(NAME, now, format!("{cursor}: {new:?} follows {old:?}")));
            }
            // The observer's clock may run fast, by up to 20 % in mode `clock-drift`.
            let timeout = before.members.get(&old.member).map(|member| member.revoke_timeout * 4 / 5);
            let may_move = timeout.is_none_or(|timeout| revoked_at.is_some_and(|at| now.since(at) >= timeout));
            if !may_move && holds(old.member, number, old.epoch) {
                return Err(Violation::new(NAME, now, format!("{cursor}: {new:?} is granted while {old:?} is held")));
            }
        }
        Ok(())
    }
}

/// Checks that a Kafka coordinator is alone in its group.
///
/// # Errors
/// The group has a native member or another coordinator too, or the coordinator has joined a topic twice.
pub fn check_coordinator(now: Instant, name: &GroupName, group: &ConsumerGroup) -> Result<(), Violation> {
    let members = || group.members.values();
    let Some(node) = members().find_map(|member| member.kafka_coordinator) else { return Ok(()) };
    let topics: BTreeSet<_> = members().filter(|m| m.kafka_coordinator == Some(node)).map(|m| m.topic).collect();
    if topics.len() == group.members.len() {
        return Ok(());
    }
    Err(Violation::new(NAME, now, format!("{node} coordinates {name}, which has other members: {:?}", group.members)))
}
