//! The arbiter decides which partitions need a leader, and which replica may campaign (protocol S1, S3, P2).
//!
//! It holds only soft state, and every observer leader starts with a new one.
//!
//! - `view`: the latest reports of the data nodes and the other observers.
//! - `health`: whether a partition's leader is healthy.
//! - `candidate`: which replica gets the permit.
//! - `handoff`: whether and where a leader may be transferred.
//! - `repair`: which replicas are lost, and the next step of a membership change.
//!
//! The first permit for a partition is issued immediately. Further ones back off by 500 ms, 1 s and 2 s, and any event
//! resets the backoff. Unless the log shows that the old leader has ended, voters refuse until it has been silent for
//! F + D (V1b). No second permit is issued before then, because it would only supersede a usable one. The next permit
//! skips the backoff if the holder dies, if a voter with a longer log rejects it, or if the old leader's death is
//! logged.

mod candidate;
mod handoff;
mod health;
mod repair;
mod usage;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::control::{LeadershipEnd, Permit, ReplicaReport};
use quorate_proto::ids::{Incarnation, NodeId, PermitEpoch, RaftGroupId, ReplicaId, Term};
use quorate_proto::time::BootTime;

pub use candidate::{
    all_replica_recovery, can_elect, choose_candidate, choose_including_leaving, count_trusted_logs,
    sole_survivor_permit,
};
pub(crate) use candidate::{permit_for, reporting_member};
pub(crate) use handoff::serving_leader;
pub use handoff::{automatic_handoff, plan_handoff};
pub use health::{assess, reported_leader, Cause, DecisionInputs, Leader, LeaderHealth};
pub use repair::{check_removable, loss_reason, next_step, place_replacement, ChangeStep, LossReason};
pub use usage::{reserved_keys, reserves_keys, stored_bytes};
pub use view::{ClusterView, NodeView, ReceivedReport, DISCONNECT_GRACE};

use quorate_consensus::directory::Partition;
use quorate_consensus::timing::Timing;

/// Delays between permits for one partition while nothing changes.
const PERMIT_BACKOFF: [Duration; 3] = [Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)];
/// A candidate that failed to win with its permit ranks last for this long (protocol P2).
const DEMOTION_PERIOD: Duration = Duration::from_secs(10);
/// The time allowed for an election once voters may vote. A candidate that had less time has not failed.
const ELECTION_TIME: Duration = Duration::from_millis(300);
/// A new topic waits this long for its preferred first leader once a majority of the replicas report.
const PREFERRED_LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// If no election has been possible for this long, an operator must decide (protocol B2).
pub const NEEDS_OPERATOR_AFTER: Duration = Duration::from_secs(15);

/// A failover in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspicion {
    /// The cause of the failover.
    pub cause: Cause,
    /// The old leader, if known.
    pub old_leader: Option<Leader>,
    /// When the old leader was last known to be healthy.
    pub last_healthy: BootTime,
    /// When the failure was detected.
    pub detected_at: BootTime,
}

/// The arbiter's state for one partition.
#[derive(Clone, Debug, Default)]
struct ElectionState {
    /// The leader was healthy at the last check, and nothing relevant has changed since.
    has_healthy_leader: bool,
    suspicion: Option<Suspicion>,
    last_permit: Option<LastPermit>,
    /// When the newest permit was applied, whatever its outcome.
    last_issued_at: Option<BootTime>,
    backoff_step: usize,
    /// Skip the backoff, because new evidence makes the last permit useless or allows a better one.
    urgent: bool,
    /// A permit is proposed and not yet applied.
    permit_pending: bool,
    failed_candidates: BTreeMap<ReplicaId, BootTime>,
    /// Since when neither an election nor all-replica recovery has been possible.
    stuck_since: Option<BootTime>,
    leader_seen: Option<(ReplicaId, Term, BootTime)>,
    majority_since: Option<BootTime>,
}

#[derive(Clone, Copy, Debug)]
struct LastPermit {
    epoch: PermitEpoch,
    candidate: ReplicaId,
    incarnation: Incarnation,
    issued_at: BootTime,
    /// The permit carries proof that the old leader has ended.
    old_leader_ended: bool,
    /// The candidate cannot have failed before this time, because voters may still be waiting for silence or voting.
    election_deadline: BootTime,
}

/// Decides, on the observer leader, when to issue permits and to which replicas.
#[derive(Clone, Debug, Default)]
pub struct Arbiter {
    elections: BTreeMap<RaftGroupId, ElectionState>,
    /// Partitions whose leader continues in the same term although a permit was issued to replace it.
    withdrawn: BTreeSet<RaftGroupId>,
}

impl Arbiter {
    /// Resets the permit backoff after a change to the partition.
    pub fn mark_changed(&mut self, group: RaftGroupId) {
        if let Some(election) = self.elections.get_mut(&group) {
            election.backoff_step = 0;
            election.has_healthy_leader = false;
        }
    }

    /// Skips the backoff, because the leader or the permit's holder is known to have ended.
    pub fn mark_urgent(&mut self, group: RaftGroupId) {
        let election = self.elections.entry(group).or_default();
        election.backoff_step = 0;
        election.has_healthy_leader = false;
        election.urgent = true;
    }

    /// Whether the leader was healthy at the last check, and nothing that affects elections has changed since.
    #[must_use]
    pub fn has_healthy_leader(&self, group: RaftGroupId) -> bool {
        self.elections.get(&group).is_some_and(|election| election.has_healthy_leader)
    }

    /// A permit for the group is proposed and not yet applied.
    #[must_use]
    pub fn is_pending(&self, group: RaftGroupId) -> bool {
        self.elections.get(&group).is_some_and(|w| w.permit_pending)
    }

    /// Whether the old leader's death needs no new permit. That holds if the newest permit was applied at `now`, in the
    /// same command as the death, or if it already proves that the leader has ended.
    #[must_use]
    pub fn permit_covers_death(&self, group: RaftGroupId, now: BootTime) -> bool {
        self.elections
            .get(&group)
            .and_then(|w| w.last_permit)
            .is_some_and(|last| last.issued_at == now || last.old_leader_ended)
    }

    /// Marks permits as proposed, or their proposal as finished.
    pub fn set_pending(&mut self, groups: impl IntoIterator<Item = RaftGroupId>, pending: bool) {
        for group in groups {
            self.elections.entry(group).or_default().permit_pending = pending;
        }
    }

    /// Records an applied permit, and returns the failover that it belongs to. `leaderless` is true if the directory
    /// shows no leader for the partition.
    pub fn on_permit_applied(
        &mut self,
        permit: &Permit,
        leaderless: bool,
        timing: &Timing,
        now: BootTime,
    ) -> Option<Suspicion> {
        let election = self.elections.entry(permit.group).or_default();
        // The previous candidate has failed if it had enough time to win.
        if let Some(last) =
            election.last_permit.filter(|last| now >= last.election_deadline && last.epoch < permit.epoch)
        {
            election.failed_candidates.insert(last.candidate, now);
        }
        // Voters need not wait for silence if the permit proves that the old leader has ended.
        let old_leader = election.suspicion.and_then(|s| s.old_leader);
        let old_leader_ended = leaderless
            && old_leader
                .is_some_and(|old_leader| permit.evidence.iter().any(|fact| ends_leadership(fact, old_leader)));
        let silence_ends = election.suspicion.map_or(now, |s| s.last_healthy) + timing.fence + timing.margin;
        election.backoff_step =
            if election.last_permit.is_some() { (election.backoff_step + 1).min(PERMIT_BACKOFF.len() - 1) } else { 0 };
        election.last_permit = Some(LastPermit {
            epoch: permit.epoch,
            candidate: permit.candidate,
            incarnation: permit.candidate_incarnation,
            issued_at: now,
            old_leader_ended,
            election_deadline: if old_leader_ended { now } else { now.max(silence_ends) } + ELECTION_TIME,
        });
        election.last_issued_at = Some(now);
        election.urgent = false;
        election.permit_pending = false;
        election.suspicion
    }

    /// Checks one partition, and returns a permit to propose if one is due.
    pub fn examine(&mut self, inputs: &DecisionInputs<'_>, partition: &Partition) -> Option<Permit> {
        let election = self.elections.entry(partition.group).or_default();
        if election.permit_pending {
            // A permit is in flight. An older report that still shows the old leader must not clear the suspicion.
            return None;
        }
        let health = election.assess(inputs, partition);
        election.has_healthy_leader = matches!(health, LeaderHealth::Healthy(_));
        let now = inputs.now;
        match health {
            LeaderHealth::Healthy(leader) => {
                if election.last_permit.is_some() && election.suspicion.is_some_and(|s| s.old_leader == Some(leader)) {
                    self.withdrawn.insert(partition.group);
                }
                election.suspicion = None;
                election.last_permit = None;
                election.backoff_step = 0;
                election.urgent = false;
                election.stuck_since = None;
                return None;
            }
            LeaderHealth::Unknown => return None,
            LeaderHealth::New => {
                if !election.new_topic_ready(inputs, partition) {
                    return None;
                }
            }
            LeaderHealth::Leaderless { cause, old_leader: was, since } => {
                let first = Suspicion { cause, old_leader: was, last_healthy: since, detected_at: now };
                let known = election.suspicion.get_or_insert(first);
                // Proof of an exit replaces a suspected cause. The start time is kept.
                if cause == Cause::ExitNotice {
                    known.cause = cause;
                }
            }
        }
        if can_elect(inputs, partition) || all_replica_recovery(inputs, partition).is_some() {
            election.stuck_since = None;
        } else {
            election.stuck_since.get_or_insert(now);
        }
        let rejecting_voters = election.rejecting_voters(inputs, partition);
        let due = election.is_permit_due(inputs, partition);
        if !due && rejecting_voters.is_empty() {
            return None;
        }
        election.failed_candidates.retain(|_, at| now.since(*at) < DEMOTION_PERIOD);
        let failed = |replica| election.failed_candidates.get(&replica).copied();
        let refused = |replica: ReplicaId| rejecting_voters.contains(&replica);
        let longest = all_replica_recovery(inputs, partition).filter(|permit| due || refused(permit.candidate));
        // A voter that refused because its log is longer goes first, even if it is draining. The others cannot win
        // without its vote.
        let permit = longest
            .or_else(|| choose_including_leaving(inputs, partition, failed, |replica, _| refused(replica)))
            .or_else(|| due.then(|| choose_candidate(inputs, partition, failed, |_, _| true)).flatten())?;
        // A draining candidate may step down again immediately, so rate-limit its permits.
        let draining =
            partition.node_of(permit.candidate).is_some_and(|node| inputs.view.is_draining(inputs.directory, node));
        let backoff_elapsed = election.last_issued_at.is_none_or(|at| now >= at + PERMIT_BACKOFF[0]);
        (!draining || backoff_elapsed).then_some(permit)
    }

    /// The partitions that lose their leader by a node's death, each with a permit if there is a candidate. The caller
    /// logs them all in one command.
    pub fn examine_death(
        &mut self,
        inputs: &DecisionInputs<'_>,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Vec<(RaftGroupId, Option<Permit>)> {
        let affected: Vec<&Partition> = inputs
            .directory
            .partitions()
            .values()
            .filter(|p| {
                let holds = p.leader(inputs.directory.nodes());
                let by_lease = holds.is_some_and(|(n, lease)| n == node && lease.incarnation <= incarnation);
                let reported = reported_leader(inputs, p);
                (by_lease && reported.is_none_or(|l| l.node == node)) || reported.is_some_and(|l| l.node == node)
            })
            .collect();
        affected
            .into_iter()
            .map(|partition| {
                let election = self.elections.entry(partition.group).or_default();
                let old_leader = reported_leader(inputs, partition)
                    .or_else(|| partition.lease.map(|l| Leader { node, replica: l.replica, term: l.term }));
                let since = inputs.view.failure_time(node, inputs.now);
                let first =
                    Suspicion { cause: Cause::ExitNotice, old_leader, last_healthy: since, detected_at: inputs.now };
                election.suspicion.get_or_insert(first).cause = Cause::ExitNotice;
                election.urgent = true;
                let failed = |replica| election.failed_candidates.get(&replica).copied();
                // The death is not applied yet: the dead node itself must not be chosen.
                let permit = if election.permit_pending {
                    None
                } else {
                    choose_candidate(inputs, partition, failed, |_, on| on != node)
                };
                (partition.group, permit)
            })
            .collect()
    }

    /// How long neither an election nor all-replica recovery has been possible (protocol B2). After
    /// [`NEEDS_OPERATOR_AFTER`], the partition needs an operator.
    #[must_use]
    pub fn stuck_for(&self, group: RaftGroupId, now: BootTime) -> Option<Duration> {
        self.elections.get(&group).and_then(|w| w.stuck_since).map(|since| now.since(since))
    }

    /// The failover in progress, if any.
    #[must_use]
    pub fn suspicion(&self, group: RaftGroupId) -> Option<Suspicion> {
        self.elections.get(&group).and_then(|w| w.suspicion)
    }

    /// Takes the partitions whose leader continues although a permit was issued. Each is returned once.
    pub fn take_withdrawn(&mut self) -> BTreeSet<RaftGroupId> {
        std::mem::take(&mut self.withdrawn)
    }

    /// Since when this observer has seen the reported leader in its term.
    #[must_use]
    pub fn leader_first_seen(&self, group: RaftGroupId) -> Option<(Term, BootTime)> {
        self.elections.get(&group).and_then(|w| w.leader_seen).map(|(_, term, at)| (term, at))
    }

    /// When the newest permit was applied by this observer as leader.
    #[must_use]
    pub fn permitted_at(&self, group: RaftGroupId) -> Option<BootTime> {
        self.elections.get(&group).and_then(|w| w.last_issued_at)
    }

    /// Forgets partitions that are gone.
    pub fn retain(&mut self, exists: impl Fn(RaftGroupId) -> bool) {
        self.elections.retain(|group, _| exists(*group));
    }
}

fn ends_leadership(fact: &LeadershipEnd, leader: Leader) -> bool {
    match fact {
        LeadershipEnd::Released { replica, term } => *replica == leader.replica && *term >= leader.term,
        // The leader was reported by, or holds a lease of, an incarnation that was registered before the death.
        LeadershipEnd::Dead { replica, .. } => *replica == leader.replica,
    }
}

/// The report of a replica that can vote now, as far as is known.
fn available_voter<'a>(
    inputs: &DecisionInputs<'a>,
    partition: &Partition,
    replica: ReplicaId,
    node: NodeId,
) -> Option<&'a ReplicaReport> {
    let view = inputs.view.node(node)?;
    let able = view.session.is_some() && view.disk_healthy(inputs.timing) && !inputs.view.is_suspect(node, inputs.now);
    inputs.view.report(inputs.directory, partition.group, replica, node).filter(|_| able).map(|seen| &seen.report)
}

impl ElectionState {
    fn assess(&mut self, inputs: &DecisionInputs<'_>, partition: &Partition) -> LeaderHealth {
        let seen = &mut self.leader_seen;
        let current = reported_leader(inputs, partition);
        if let Some(leader) = current {
            if seen.is_none_or(|(r, t, _)| (r, t) != (leader.replica, leader.term)) {
                *seen = Some((leader.replica, leader.term, inputs.now));
            }
        }
        let since = seen.map_or(inputs.now, |(_, _, at)| at);
        assess(inputs, partition, |_| since)
    }

    /// Whether a new partition can elect: a majority reports, and the preferred leader reports or has timed out.
    fn new_topic_ready(&mut self, inputs: &DecisionInputs<'_>, partition: &Partition) -> bool {
        let reporting =
            inputs.view.count_reporting(inputs.directory, partition, inputs.timing.max_report_age, inputs.now);
        if reporting < partition.majority() {
            self.majority_since = None;
            return false;
        }
        let since = *self.majority_since.get_or_insert(inputs.now);
        let preferred = partition.replicas.first().is_some_and(|(replica, node)| {
            inputs.view.report(inputs.directory, partition.group, *replica, *node).is_some()
        });
        preferred || inputs.now.since(since) >= PREFERRED_LEADER_TIMEOUT
    }

    /// P2: the voters that refused the permit's holder for its shorter log, if it cannot win without them or has run
    /// out of time. Reports can be stale, so another follower may be ahead of the one that looked best. The holder is
    /// demoted, and the next permit is issued without waiting.
    fn rejecting_voters(&mut self, inputs: &DecisionInputs<'_>, partition: &Partition) -> Vec<ReplicaId> {
        let Some(last) = self.last_permit else { return Vec::new() };
        let voters =
            partition.replicas.iter().filter_map(|(replica, node)| available_voter(inputs, partition, *replica, *node));
        let (rejecting, accepting): (Vec<_>, Vec<_>) = voters.partition(|report| report.refused_epoch == last.epoch);
        let majority = accepting.iter().filter(|report| report.hears_quorum).count() >= partition.majority();
        if rejecting.is_empty() || (majority && inputs.now < last.election_deadline) {
            return Vec::new();
        }
        self.failed_candidates.entry(last.candidate).or_insert(inputs.now);
        rejecting.into_iter().map(|report| report.replica).collect()
    }

    fn is_permit_due(&self, inputs: &DecisionInputs<'_>, partition: &Partition) -> bool {
        let Some(last) = self.last_permit else { return true };
        let holder_dead = partition
            .node_of(last.candidate)
            .and_then(|n| inputs.directory.node(n))
            .is_some_and(|n| last.incarnation <= n.dead_incarnation);
        if self.urgent || holder_dead {
            return true;
        }
        inputs.now >= (last.issued_at + PERMIT_BACKOFF[self.backoff_step]).max(last.election_deadline)
    }
}

#[cfg(test)]
mod tests;
