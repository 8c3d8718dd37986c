//! The consumer groups of a run, and what happens to their members. Modes `groups` and `groups-mixed` use it.

use std::time::Duration;

use super::{at, MS};
use crate::hosts::{CONSUMER_GROUPS, MEMBER_HOSTS};
use crate::rng::SimRng;
use crate::time::Instant;

/// The consumer groups of a run.
#[derive(Clone, Debug)]
pub struct Consumers {
    /// What happens to them, in no particular order.
    pub actions: Vec<(Instant, GroupAction)>,
    /// Retention keeps the records that a group has not acknowledged.
    pub until_consumed: bool,
    /// A few records crash the member that processes them, until the faults heal.
    pub deadly_records: bool,
}

/// A fault of a member, or an action of an application or an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupAction {
    /// The member on this host ends, and a new one starts after the given time.
    Stop(u64, Exit, Duration),
    /// SIGSTOP and SIGCONT. The member then acknowledges what it was processing.
    Pause(u64, Duration),
    /// The member's host is cut off from all others.
    Isolate(u64, Duration),
    /// The member on this host seeks back in one of its partitions.
    Seek(u64),
    /// An operator has the group's latest dead letter delivered again.
    Requeue(&'static str),
    /// An operator changes the group, which is refused unless it is empty.
    Administer(&'static str, GroupOperation),
}

/// How a member ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It commits, releases its partitions and leaves.
    Close,
    /// The application drops its consumer, which leaves first and commits afterwards.
    Drop,
    /// SIGKILL. Its host closes the connections.
    Kill,
    /// Its host fails, so the connections fall silent.
    HostLost,
}

/// An operator's change of a group (protocol G3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupOperation {
    /// Sets random offsets.
    Reset,
    /// Reverses the latest reset.
    Undo,
    /// Deletes the group.
    Delete,
}

impl Consumers {
    /// Draws the actions from 2.5 s until `end` ms. Each member has one about every `interval` ms.
    pub(super) fn draw(rng: &mut SimRng, end: u64, interval: u64) -> Self {
        let mut actions = Vec::new();
        for (host, group) in MEMBER_HOSTS {
            let mut t = 2_500 + rng.between(0, interval);
            while t < end {
                // Up to well beyond the session timeout.
                let length = rng.between(50, 5_500);
                let (action, lasts) = match rng.between(0, 10) {
                    0 | 1 => (GroupAction::Stop(host, Exit::Close, MS(length / 2)), length / 2),
                    2 => (GroupAction::Stop(host, Exit::Drop, MS(length / 2)), length / 2),
                    3 => (GroupAction::Stop(host, Exit::Kill, MS(length / 2)), length / 2),
                    4 => (GroupAction::Stop(host, Exit::HostLost, MS(length)), length),
                    5..=7 => (GroupAction::Pause(host, MS(length)), length),
                    8 => (GroupAction::Isolate(host, MS(length)), length),
                    9 => (GroupAction::Seek(host), 0),
                    _ => (GroupAction::Requeue(group), 0),
                };
                actions.push((at(t), action));
                // Two short faults in a row must not add up to a session timeout.
                t += lasts + rng.between(1_500, 2 * interval);
            }
        }
        Self { actions, until_consumed: rng.per_mille(500), deadly_records: rng.per_mille(300) }
    }

    /// At `t` ms, an operator stops all members of a group and changes it. The members return during the changes or just
    /// after them. Returns the time of the first change, in ms.
    pub(super) fn administer(&mut self, rng: &mut SimRng, t: u64) -> u64 {
        use GroupOperation::{Delete, Reset, Undo};
        let group = *rng.pick(&CONSUMER_GROUPS);
        let sequences: [&[GroupOperation]; 6] =
            [&[Reset], &[Reset], &[Reset, Undo], &[Reset, Reset, Undo], &[Delete], &[Reset, Delete]];
        let first = t + rng.between(50, 500);
        let mut last = first;
        for operation in *rng.pick(&sequences) {
            self.actions.push((at(last), GroupAction::Administer(group, *operation)));
            last += rng.between(60, 400);
        }
        for (host, _) in MEMBER_HOSTS.into_iter().filter(|(_, of)| *of == group) {
            let exit = *rng.pick(&[Exit::Close, Exit::Drop, Exit::Kill]);
            self.actions.push((at(t), GroupAction::Stop(host, exit, MS(last - t + rng.between(0, 300) - 60))));
        }
        first
    }
}
