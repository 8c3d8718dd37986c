//! Invariant: faults of the observers, such as a change of their leader, move no partition (protocol G5, G6). An owner
//! is removed only if it has left, crashed, paused or been cut off. A stable group stays as it is until its members
//! change.

use std::collections::BTreeMap;

use quorate_consensus::directory::ConsumerGroup;
use quorate_proto::ids::{MemberId, TopicId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "partitions move only for a cause";

/// The members' sessions.
#[derive(Debug, Default)]
pub struct Sessions {
    joined_at: BTreeMap<MemberId, Instant>,
    /// The end of each member's latest fault.
    absent_until: BTreeMap<MemberId, Instant>,
}

impl Sessions {
    /// The member may lose any session that begins before `until`.
    pub fn on_absent(&mut self, member: MemberId, until: Instant) {
        let known = self.absent_until.entry(member).or_default();
        *known = until.max(*known);
    }

    /// Checks a change of a group in the directory.
    ///
    /// # Errors
    /// A healthy owner was removed, or a partition of a stable group moves.
    pub fn check(
        &mut self,
        now: Instant,
        topic: TopicId,
        before: &ConsumerGroup,
        after: &ConsumerGroup,
    ) -> Result<(), Violation> {
        let joined = after.members.keys().filter(|member| !before.members.contains_key(member));
        self.joined_at.extend(joined.map(|member| (*member, now)));
        let owners = |group: &ConsumerGroup| -> Vec<_> {
            let all = group.topics.get(&topic).into_iter().flat_map(|used| used.ownerships());
            all.map(|(_, owner)| (owner.member, owner.revoked)).collect()
        };
        let (old, new) = (owners(before), owners(after));
        let was_healthy = |member: &MemberId| self.absent_until.get(member) < self.joined_at.get(member);
        if let Some((member, _)) = old.iter().find(|(id, _)| !after.members.contains_key(id) && was_healthy(id)) {
            let what = format!("{} was removed although it was healthy", before.members[member].name);
            return Err(Violation::new(NAME, now, what));
        }
        if before.members == after.members && old.iter().all(|(_, revoked)| revoked.is_none()) && old != new {
            return Err(Violation::new(NAME, now, format!("the owners {old:?} became {new:?} with the same members")));
        }
        Ok(())
    }
}
