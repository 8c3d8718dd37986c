//! The leaders that this voter has acknowledged, with the time of the last acknowledgement (protocol V1b, V2).
//!
//! A leader that has been silent for more than F + D can no longer block a vote, so it is dropped and the table stays
//! small.

use std::time::Duration;

use quorate_proto::ids::{Incarnation, ReplicaId, Term};
use quorate_proto::time::BootTime;

use crate::replica::leadership::ended::EndedLeaderships;
use crate::small_map::SmallMap;

/// A candidate: its replica, the incarnation of its node, and the term that it wants to lead.
pub type Candidate = (ReplicaId, Incarnation, Term);

#[derive(Clone, Copy, Debug)]
struct Ack {
    at: BootTime,
    incarnation: Incarnation,
}

#[derive(Clone, Debug, Default)]
pub struct LeaderAcks {
    acks: SmallMap<(ReplicaId, Term), Ack>,
}

impl LeaderAcks {
    /// `now` must be read after the message was dequeued, and the response must not have been sent yet (V2).
    pub fn record(&mut self, leader: ReplicaId, term: Term, incarnation: Incarnation, now: BootTime) {
        let ack = self.acks.entry((leader, term), Ack { at: now, incarnation });
        ack.at = ack.at.max(now);
        ack.incarnation = ack.incarnation.max(incarnation);
    }

    /// How long V1b still forbids a vote for `candidate`; zero if it does not.
    pub fn wait(
        &mut self,
        now: BootTime,
        window: Duration,
        ended: &EndedLeaderships,
        me: ReplicaId,
        candidate: Candidate,
    ) -> Duration {
        self.acks.retain(|ack| now.since(ack.at) <= window);
        let blocking = self.acks.iter().filter(|&((leader, term), ack)| {
            let is_candidate = leader == candidate.0 && ack.incarnation == candidate.1 && term < candidate.2;
            !(is_candidate || leader == me || ended.contains(leader, term, ack.incarnation))
        });
        // Add a nanosecond, because the rule requires *more than* F + D.
        let remaining = blocking.map(|(_, ack)| window - now.since(ack.at) + Duration::from_nanos(1)).max();
        remaining.unwrap_or_default()
    }
}
