//! Chooses which node to contact for a partition, and when, from routes, redirects and backoff.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::ids::NodeId;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use super::backoff::Jitter;
use super::routes::PartitionRoute;

/// How long to avoid a node that denied being the leader, unless a newer route arrives first. The limit keeps the
/// client from waiting forever if a route update is lost.
const NON_LEADER_TTL: Duration = Duration::from_secs(2);

/// How a client reacts to a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryClass {
    /// The node is not the leader. Follow its hint or wait for a route update. Does not count as a retry.
    Redirect,
    /// The leader cannot serve now. Try again after a delay. Does not count as a retry.
    Backoff,
    /// The request was interrupted and its outcome is unknown. Counts as a retry.
    Interrupted,
    /// The refusal is permanent.
    Permanent,
}

impl RetryClass {
    /// Classifies a refusal. The caller handles sequence and producer epoch errors first.
    #[must_use]
    pub fn of(refusal: &Refusal) -> Self {
        match refusal.reason {
            Reason::NotLeader | Reason::NoLeader | Reason::Handoff | Reason::StaleIncarnation => Self::Redirect,
            // The observers can know a topic before its leader does.
            Reason::UnknownTopic => Self::Backoff,
            Reason::Fenced
            | Reason::Busy
            | Reason::Degraded
            | Reason::ObjectStoreUnavailable
            | Reason::Quota
            | Reason::StorageFull
            | Reason::Lagging
            | Reason::NeedsOperator => Self::Backoff,
            // Stored data is corrupt, and the leader is about to step down (B6).
            Reason::Corrupt if refusal.retry_after.is_some() => Self::Backoff,
            Reason::Unauthenticated if !denies_access(refusal) => Self::Backoff,
            Reason::Unreachable | Reason::Deadline => Self::Interrupted,
            _ if refusal.maybe_applied => Self::Interrupted,
            _ => Self::Permanent,
        }
    }
}

/// Whether the credentials or the rights have to change before a retry can succeed. That is not the case for a throttled
/// login, whose credentials were not checked.
#[must_use]
pub fn denies_access(refusal: &Refusal) -> bool {
    refusal.reason == Reason::Forbidden || (refusal.reason == Reason::Unauthenticated && refusal.retry_after.is_none())
}

/// Tracks the leader of one partition and the backoff for contacting it.
#[derive(Clone, Debug)]
pub struct LeaderTracker {
    route: PartitionRoute,
    /// The leader named in a redirect. Takes precedence over the route that led to the redirect.
    hint: Option<NodeId>,
    /// Nodes known not to lead in this epoch.
    non_leaders: BTreeSet<NodeId>,
    non_leaders_expire_at: BootTime,
    not_before: BootTime,
    /// Number of consecutive refusals that required a delay.
    backoffs: u32,
}

impl LeaderTracker {
    /// Creates a tracker from the current route.
    #[must_use]
    pub fn new(route: PartitionRoute) -> Self {
        Self {
            route,
            hint: None,
            non_leaders: BTreeSet::new(),
            non_leaders_expire_at: BootTime::MAX,
            not_before: BootTime::ZERO,
            backoffs: 0,
        }
    }

    /// Returns the latest pushed route.
    #[must_use]
    pub fn route(&self) -> &PartitionRoute {
        &self.route
    }

    /// Returns the presumed leader, ignoring any backoff.
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        self.hint.or(self.route.leader).filter(|node| !self.non_leaders.contains(node))
    }

    /// Returns the node to contact now. On `None`, wait for [`Self::deadline`] or the next route update.
    pub fn choose(&mut self, now: BootTime) -> Option<NodeId> {
        if self.non_leaders_expire_at <= now {
            self.non_leaders.clear();
            self.hint = None;
            self.non_leaders_expire_at = BootTime::MAX;
        }
        if now < self.not_before {
            return None;
        }
        self.node()
    }

    /// Returns when the result of [`Self::choose`] may change without a route update.
    #[must_use]
    pub fn deadline(&self, now: BootTime) -> Option<BootTime> {
        let wait = (self.not_before > now).then_some(self.not_before);
        let forget = (self.non_leaders_expire_at > now && self.non_leaders_expire_at != BootTime::MAX)
            .then_some(self.non_leaders_expire_at);
        wait.into_iter().chain(forget).min()
    }

    /// Returns true if the route names this node as leader and the node has not denied it.
    #[must_use]
    pub fn is_routed_leader(&self, node: NodeId) -> bool {
        self.route.leader == Some(node) && !self.non_leaders.contains(&node)
    }

    /// Applies a pushed route. Returns true if it changed, which also ends any backoff.
    pub fn on_route(&mut self, route: PartitionRoute) -> bool {
        let stale = route.group == self.route.group && route.epoch < self.route.epoch;
        if stale || route == self.route {
            return false;
        }
        self.route = route;
        self.hint = None;
        self.non_leaders.clear();
        self.non_leaders_expire_at = BootTime::MAX;
        self.not_before = BootTime::ZERO;
        self.backoffs = 0;
        true
    }

    /// Avoids a node that announced its shutdown.
    pub fn on_going_away(&mut self, now: BootTime, node: NodeId) {
        self.mark_non_leader(now, node);
    }

    /// Applies a refusal from `node`: follows a redirect or backs off.
    pub fn on_refusal(&mut self, now: BootTime, node: NodeId, refusal: &Refusal, jitter: &mut Jitter) {
        match RetryClass::of(refusal) {
            RetryClass::Redirect => {
                self.mark_non_leader(now, node);
                self.hint = refusal.leader.filter(|leader| !self.non_leaders.contains(leader));
            }
            RetryClass::Backoff => {
                let delay = match refusal.retry_after {
                    Some(given) => jitter.apply_jitter(given),
                    None => jitter.delay(self.backoffs),
                };
                self.backoffs = self.backoffs.saturating_add(1);
                self.back_off_until(now + delay);
            }
            RetryClass::Interrupted | RetryClass::Permanent => {}
        }
    }

    /// Backs off until `at`.
    pub fn back_off_until(&mut self, at: BootTime) {
        self.not_before = self.not_before.max(at);
    }

    /// Resets the backoff after a successful response.
    pub fn on_success(&mut self) {
        self.backoffs = 0;
    }

    fn mark_non_leader(&mut self, now: BootTime, node: NodeId) {
        self.non_leaders.insert(node);
        self.non_leaders_expire_at = now + NON_LEADER_TTL;
        if self.hint == Some(node) {
            self.hint = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{RaftGroupId, Term};

    use super::*;

    const T0: BootTime = BootTime(1_000_000_000);

    fn route(leader: u64, epoch: u64) -> PartitionRoute {
        PartitionRoute {
            group: RaftGroupId(2),
            leader: NodeId(leader).non_zero(),
            epoch: Term(epoch),
            handed_over: false,
        }
    }

    fn refusal(reason: Reason) -> Refusal {
        Refusal::new(reason, "", "", "")
    }

    #[test]
    fn a_non_leader_is_not_contacted_again_before_a_route_update() {
        let mut tracker = LeaderTracker::new(route(1, 3));
        let mut jitter = Jitter::new(1);
        assert_eq!(tracker.choose(T0), Some(NodeId(1)));
        tracker.on_refusal(T0, NodeId(1), &refusal(Reason::NotLeader), &mut jitter);
        assert_eq!(tracker.choose(T0 + Duration::from_millis(1_900)), None);
        assert!(!tracker.on_route(route(1, 3)), "the route is unchanged");
        assert_eq!(tracker.choose(T0 + Duration::from_millis(1_900)), None);
        assert!(tracker.on_route(route(1, 4)));
        assert_eq!(tracker.choose(T0), Some(NodeId(1)));
    }

    #[test]
    fn a_lost_route_update_does_not_block_the_client_forever() {
        let mut tracker = LeaderTracker::new(route(1, 3));
        tracker.on_refusal(T0, NodeId(1), &refusal(Reason::NoLeader), &mut Jitter::new(1));
        let at = tracker.deadline(T0).expect("a timer is set");
        assert_eq!(tracker.choose(at), Some(NodeId(1)));
    }

    #[test]
    fn a_hint_is_followed_unless_that_node_denied_too() {
        let mut tracker = LeaderTracker::new(route(1, 3));
        let mut jitter = Jitter::new(1);
        tracker.on_refusal(T0, NodeId(1), &refusal(Reason::NotLeader).with_leader(Some(NodeId(2))), &mut jitter);
        assert_eq!(tracker.choose(T0), Some(NodeId(2)));
        tracker.on_refusal(T0, NodeId(2), &refusal(Reason::NotLeader).with_leader(Some(NodeId(1))), &mut jitter);
        assert_eq!(tracker.choose(T0), None);
    }

    #[test]
    fn a_fenced_leader_is_retried_after_its_delay_or_a_route_update() {
        let mut tracker = LeaderTracker::new(route(1, 3));
        let fenced = refusal(Reason::Fenced).retry_after(Duration::from_millis(300));
        tracker.on_refusal(T0, NodeId(1), &fenced, &mut Jitter::new(1));
        assert_eq!(tracker.choose(T0 + Duration::from_millis(200)), None);
        assert_eq!(tracker.choose(T0 + Duration::from_millis(361)), Some(NodeId(1)));
        assert!(tracker.on_route(route(2, 4)));
        assert_eq!(tracker.choose(T0), Some(NodeId(2)), "a route update ends the backoff");
    }

    #[test]
    fn jitter_spreads_the_retries_of_a_thousand_refused_clients() {
        let busy = refusal(Reason::Busy).retry_after(Duration::from_secs(1));
        let mut back = [0; 20];
        for seed in 0..1_000 {
            let mut tracker = LeaderTracker::new(route(1, 3));
            tracker.on_refusal(T0, NodeId(1), &busy, &mut Jitter::new(seed));
            let tenths = tracker.deadline(T0).expect("a retry is scheduled").since(T0).as_millis() / 100;
            back[usize::try_from(tenths).expect("a small number")] += 1;
        }
        assert!(back.iter().all(|within_100_ms| *within_100_ms < 333), "{back:?}");
    }

    #[test]
    fn corruption_on_the_leader_is_retried_but_a_corrupt_request_is_not() {
        let damage = refusal(Reason::Corrupt);
        assert_eq!(RetryClass::of(&damage), RetryClass::Permanent);
        assert_eq!(RetryClass::of(&damage.retry_after(Duration::from_millis(500))), RetryClass::Backoff);
    }

    #[test]
    fn an_older_route_is_ignored() {
        let mut tracker = LeaderTracker::new(route(1, 3));
        assert!(!tracker.on_route(route(2, 2)));
        assert_eq!(tracker.node(), Some(NodeId(1)));
    }
}
