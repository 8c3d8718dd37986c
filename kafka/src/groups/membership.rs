//! The members of one group, and Kafka's classic rebalance protocol. It does no I/O and reads no clock.
//!
//! ```text
//!   Empty ─► Joining ─► Syncing ─► Stable
//!               ▲──────────┴─────────┘   a member joins, leaves, times out or changes its subscription
//! ```
//!
//! The members compute the assignment themselves, so eager and cooperative assignors (KIP-429) need the same rules.
//! Static members are specified by KIP-345.
//!
//! Before its node stops, a group is evacuated: it rebalances until no member owns a partition, and is then dissolved.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use quorate_proto::groups::GROUP_MEMBERS_MAX;
use quorate_server::limits::BytePermit;
use tokio::sync::oneshot;

use crate::wire::consumer::{owns_partitions, EMPTY_ASSIGNMENT};

/// The memory for the members of one group, so that it cannot take all of the coordinator's.
const GROUP_BYTES_MAX: usize = 8 << 20;

/// Receives an answer once the other members have caught up.
pub(super) type Answer<T> = oneshot::Receiver<Result<T, ResponseError>>;
type Waiter<T> = oneshot::Sender<Result<T, ResponseError>>;

/// Names the member that sends a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender<'a> {
    /// Empty in a member's first JoinGroup.
    pub member_id: &'a str,
    pub instance_id: Option<&'a str>,
}

/// What a member says about itself in JoinGroup.
#[derive(Debug)]
pub(crate) struct Profile {
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: IpAddr,
    pub principal: String,
    pub joined_at: SystemTime,
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    /// The assignors that it supports, in order of preference, each with its subscription.
    pub protocols: Vec<(String, Bytes)>,
    /// The subscribed topics that it may consume.
    pub topics: BTreeSet<String>,
    /// The memory that this value takes, and its share of the coordinator's.
    pub bytes: usize,
    pub _memory: Option<BytePermit>,
}

impl Profile {
    /// Its subscription for an assignor.
    pub fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, metadata)| metadata)
    }
}

/// The answer to JoinGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Joined {
    pub generation: i32,
    pub protocol: String,
    pub leader: String,
    pub member_id: String,
    /// For the leader: each member's ID, instance ID and subscription.
    pub members: Vec<(String, Option<String>, Bytes)>,
    /// The leader has only restarted, and the assignment stays (KIP-814).
    pub skip_assignment: bool,
}

#[derive(Debug)]
pub(crate) struct Member {
    pub profile: Profile,
    /// Empty until the leader has sent the assignment of this generation.
    pub assignment: Bytes,
    last_heard: Instant,
    /// It has not been told its ID yet.
    is_new: bool,
    joining: Option<Waiter<Joined>>,
    syncing: Option<Waiter<Bytes>>,
}

impl Member {
    fn is_joining(&self) -> bool {
        self.joining.as_ref().is_some_and(|waiter| !waiter.is_closed())
    }

    fn joins_as_owner(&self, protocol: &str) -> bool {
        let subscription = self.profile.metadata(protocol).filter(|_| self.is_joining());
        subscription.is_some_and(|metadata| owns_partitions(metadata.clone()).unwrap_or(false))
    }

    /// A member that waits for an answer sends no heartbeats.
    fn is_waiting(&self) -> bool {
        self.is_joining() || self.syncing.as_ref().is_some_and(|waiter| !waiter.is_closed())
    }

    fn refuse_waiting(&mut self, error: ResponseError) {
        answer(self.joining.take(), Err(error));
        answer(self.syncing.take(), Err(error));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Empty,
    /// Waits for every member's JoinGroup.
    Joining {
        not_before: Instant,
        deadline: Instant,
    },
    /// Waits for the leader's SyncGroup.
    Syncing {
        deadline: Instant,
    },
    Stable,
}

/// The members of one group.
#[derive(Debug)]
pub(crate) struct Membership {
    phase: Phase,
    generation: i32,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    /// Accounts for the assignments in the coordinator's memory.
    assignment_memory: Option<BytePermit>,
    /// How long an empty group waits for further members.
    initial_delay: Duration,
    /// See [`Self::evacuate`].
    is_evacuating: bool,
}

impl Membership {
    pub(super) fn new(initial_delay: Duration) -> Self {
        let (protocol, leader, members) = Default::default();
        Self {
            phase: Phase::Empty,
            generation: 0,
            protocol,
            leader,
            members,
            assignment_memory: None,
            initial_delay,
            is_evacuating: false,
        }
    }

    /// The members, by ID.
    pub fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    /// The assignor of the current generation.
    pub fn protocol(&self) -> &str {
        &self.protocol
    }

    /// Kafka's name for the phase.
    pub fn state(&self) -> &'static str {
        match self.phase {
            Phase::Empty => "Empty",
            Phase::Joining { .. } => "PreparingRebalance",
            Phase::Syncing { .. } => "CompletingRebalance",
            Phase::Stable => "Stable",
        }
    }

    /// Handles JoinGroup. A sender without a `member_id` is given `new_id`.
    pub(super) fn join(
        &mut self,
        member_id: &str,
        new_id: String,
        profile: Profile,
        can_skip_assignment: bool,
        now: Instant,
    ) -> Result<Answer<Joined>, ResponseError> {
        if self.is_evacuating && self.members.is_empty() {
            return Err(ResponseError::NotCoordinator);
        }
        let sender = Sender { member_id, instance_id: profile.instance_id.as_deref() };
        let previous_id = match member_id {
            "" => self.static_member(sender.instance_id).cloned(),
            _ => self.member(sender).map(|_| Some(member_id.to_owned()))?,
        };
        let others = || self.members.iter().filter(|(id, _)| Some(*id) != previous_id.as_ref());
        if !profile.protocols.iter().any(|(name, _)| others().all(|(_, other)| other.profile.metadata(name).is_some()))
        {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        let bytes = profile.bytes + others().map(|(_, other)| other.profile.bytes).sum::<usize>();
        if others().count() >= GROUP_MEMBERS_MAX || bytes > GROUP_BYTES_MAX {
            return Err(ResponseError::GroupMaxSizeReached);
        }
        let is_new = member_id.is_empty();
        let id = if is_new { new_id } else { member_id.to_owned() };
        let mut previous = previous_id.as_ref().and_then(|id| self.members.remove(id));
        let is_leader = previous_id.as_ref() == Some(&self.leader);
        let keeps_generation = previous.as_ref().is_some_and(|previous| match self.phase {
            // A static member has restarted. Its subscription no longer lists the partitions that it owns.
            Phase::Stable if is_new => {
                previous.profile.topics == profile.topics && profile.metadata(&self.protocol).is_some()
            }
            // The leader joins again when it has seen a topic change.
            Phase::Stable => !is_leader && previous.profile.protocols == profile.protocols,
            Phase::Syncing { .. } => !is_new && previous.profile.protocols == profile.protocols,
            Phase::Empty | Phase::Joining { .. } => false,
        });
        let superseded = if is_new { ResponseError::FencedInstanceId } else { ResponseError::RebalanceInProgress };
        previous.iter_mut().for_each(|previous| previous.refuse_waiting(superseded));
        let (waiter, joined) = oneshot::channel();
        let assignment = previous.map(|previous| previous.assignment).unwrap_or_default();
        let mut member = Member { profile, assignment, last_heard: now, is_new, joining: None, syncing: None };
        let told_leader = self.leader.clone();
        if is_leader {
            self.leader.clone_from(&id);
        }
        if keeps_generation {
            member.is_new = false;
            self.members.insert(id.clone(), member);
            let result = match self.joined(&id) {
                // An older client would compute an assignment for nothing, so it is not told that it leads.
                result if is_new && !can_skip_assignment => {
                    Joined { leader: told_leader, members: Vec::new(), ..result }
                }
                result => Joined { skip_assignment: is_new && is_leader, ..result },
            };
            answer(Some(waiter), Ok(result));
        } else {
            self.members.insert(id, Member { joining: Some(waiter), ..member });
            self.begin_rebalance(now);
            self.tick(now);
        }
        Ok(joined)
    }

    /// Handles SyncGroup. Only the leader's `assignments` count.
    pub(super) fn sync(
        &mut self,
        sender: Sender<'_>,
        generation: i32,
        (mut assignments, memory): (BTreeMap<String, Bytes>, Option<BytePermit>),
        now: Instant,
    ) -> Result<Answer<Bytes>, ResponseError> {
        self.heartbeat(sender, generation, now)?;
        let (waiter, assigned) = oneshot::channel();
        let member = self.members.get_mut(sender.member_id).ok_or(ResponseError::UnknownMemberId)?;
        answer(member.syncing.replace(waiter), Err(ResponseError::RebalanceInProgress));
        if self.phase != Phase::Stable && sender.member_id == self.leader {
            (self.phase, self.assignment_memory) = (Phase::Stable, memory);
            for (id, member) in &mut self.members {
                member.assignment =
                    if self.is_evacuating { EMPTY_ASSIGNMENT } else { assignments.remove(id).unwrap_or_default() };
            }
        }
        if self.phase == Phase::Stable {
            for member in self.members.values_mut().filter(|member| member.syncing.is_some()) {
                member.last_heard = now;
                answer(member.syncing.take(), Ok(member.assignment.clone()));
            }
        }
        Ok(assigned)
    }

    /// Handles Heartbeat.
    pub(super) fn heartbeat(&mut self, sender: Sender<'_>, generation: i32, now: Instant) -> Result<(), ResponseError> {
        self.hear_from(sender, generation, now)?;
        match self.phase {
            Phase::Joining { .. } => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Whether the sender may commit offsets now. Members commit before they join again, so that phase is allowed. A
    /// negative generation stands for a client that assigns partitions itself. It may commit only to an empty group.
    pub(super) fn check_commit(
        &mut self,
        sender: Sender<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ResponseError> {
        if generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        self.hear_from(sender, generation, now)?;
        match self.phase {
            Phase::Syncing { .. } if !self.is_evacuating => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Handles LeaveGroup. An administrator may name a static member by its instance ID alone.
    pub(super) fn leave(&mut self, sender: Sender<'_>, now: Instant) -> Result<(), ResponseError> {
        let id = match sender.member_id {
            "" => self.static_member(sender.instance_id).ok_or(ResponseError::UnknownMemberId)?.clone(),
            id => self.member(sender).map(|_| id.to_owned())?,
        };
        self.remove(now, |other, _| *other == id);
        self.tick(now);
        Ok(())
    }

    /// Starts to send the members to another coordinator. That one will not accept their commits, so each member must
    /// first commit and revoke its partitions here. An eager member does that before it joins again. A cooperative member
    /// does it when it gets an empty assignment.
    pub(super) fn evacuate(&mut self) {
        self.is_evacuating = true;
    }

    /// Removes all members. They look for the coordinator and join again.
    pub(super) fn dissolve(&mut self) {
        self.members.values_mut().for_each(|member| member.refuse_waiting(ResponseError::NotCoordinator));
        self.members.clear();
        self.phase = Phase::Empty;
    }

    /// Removes the members that have timed out, and ends a phase whose condition is met.
    pub(super) fn tick(&mut self, now: Instant) {
        for member in self.members.values_mut().filter(|member| member.is_waiting()) {
            member.last_heard = now;
        }
        // A client that disconnects before it has learnt its ID can never come back as this member.
        let is_orphan = |member: &Member| member.is_new && !member.is_waiting() && member.profile.instance_id.is_none();
        self.remove(now, |_, member| is_orphan(member) || now >= member.last_heard + member.profile.session_timeout);
        match self.phase {
            Phase::Joining { deadline, .. } if now >= deadline => {
                self.remove(now, |_, member| !member.is_joining() && member.profile.instance_id.is_none());
                self.begin_generation(now);
            }
            Phase::Joining { not_before, .. } if now >= not_before && self.members.values().all(Member::is_joining) => {
                self.begin_generation(now);
            }
            Phase::Syncing { deadline } if now >= deadline => self.remove(now, |_, member| member.syncing.is_none()),
            Phase::Stable if self.is_evacuating => self.begin_rebalance(now),
            _ => {}
        }
    }

    fn remove(&mut self, now: Instant, condition: impl Fn(&String, &Member) -> bool) {
        let before = self.members.len();
        self.members.retain(|id, member| {
            let is_removed = condition(id, member);
            if is_removed {
                member.refuse_waiting(ResponseError::UnknownMemberId);
            }
            !is_removed
        });
        if self.members.is_empty() {
            self.phase = Phase::Empty;
        } else if self.members.len() < before {
            self.begin_rebalance(now);
        }
    }

    fn begin_rebalance(&mut self, now: Instant) {
        let deadline = now + self.rebalance_timeout();
        self.phase = match self.phase {
            Phase::Empty => Phase::Joining { not_before: now + self.initial_delay, deadline },
            // Each member that arrives during the initial delay extends it.
            Phase::Joining { not_before, deadline } if now < not_before => {
                Phase::Joining { not_before: now + self.initial_delay, deadline }
            }
            joining @ Phase::Joining { .. } => joining,
            Phase::Syncing { .. } | Phase::Stable => Phase::Joining { not_before: now, deadline },
        };
        for member in self.members.values_mut() {
            answer(member.syncing.take(), Err(ResponseError::RebalanceInProgress));
        }
    }

    /// Does nothing if only absent static members remain.
    fn begin_generation(&mut self, now: Instant) {
        let present = self.members.iter().filter(|(_, member)| member.is_joining());
        let Some((leader, _)) = present.max_by_key(|(id, _)| **id == self.leader) else { return };
        self.leader = leader.clone();
        self.protocol = self.elect_protocol();
        if self.is_evacuating && !self.members.values().any(|member| member.joins_as_owner(&self.protocol)) {
            return self.dissolve();
        }
        // A cooperative member keeps committing while it joins. An evacuation creates no new owner, so it need not
        // fence those commits.
        if !self.is_evacuating {
            self.generation = self.generation.checked_add(1).unwrap_or(1);
        }
        self.phase = Phase::Syncing { deadline: now + self.rebalance_timeout() };
        metrics::counter!("quorate_kafka_rebalances_total").increment(1);
        let results: Vec<Joined> = self.members.keys().map(|id| self.joined(id)).collect();
        for (member, result) in self.members.values_mut().zip(results) {
            (member.is_new, member.assignment) = (false, Bytes::new());
            answer(member.joining.take(), Ok(result));
        }
    }

    /// Each member votes for its favourite among the assignors that all support.
    fn elect_protocol(&self) -> String {
        let is_common = |name: &&String| self.members.values().all(|member| member.profile.metadata(name).is_some());
        let leader = self.members.get(&self.leader).into_iter().flat_map(|leader| &leader.profile.protocols);
        let mut votes: BTreeMap<&String, usize> =
            leader.map(|(name, _)| name).filter(is_common).map(|name| (name, 0)).collect();
        for member in self.members.values() {
            let favourite = member.profile.protocols.iter().map(|(name, _)| name).find(|name| votes.contains_key(name));
            if let Some(count) = favourite.and_then(|name| votes.get_mut(name)) {
                *count += 1;
            }
        }
        votes.into_iter().max_by_key(|(_, count)| *count).map(|(name, _)| name.clone()).unwrap_or_default()
    }

    fn joined(&self, id: &str) -> Joined {
        let describe = |(id, Member { profile, .. }): (&String, &Member)| {
            (id.clone(), profile.instance_id.clone(), profile.metadata(&self.protocol).cloned().unwrap_or_default())
        };
        Joined {
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            member_id: id.to_owned(),
            members: if id == self.leader { self.members.iter().map(describe).collect() } else { Vec::new() },
            skip_assignment: false,
        }
    }

    fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.profile.rebalance_timeout).max().unwrap_or_default()
    }

    fn hear_from(&mut self, sender: Sender<'_>, generation: i32, now: Instant) -> Result<(), ResponseError> {
        let is_current = generation == self.generation;
        let member = self.member(sender)?;
        is_current.then(|| member.last_heard = now).ok_or(ResponseError::IllegalGeneration)
    }

    fn member(&mut self, sender: Sender<'_>) -> Result<&mut Member, ResponseError> {
        let is_named = |member: &Member| member.profile.instance_id.as_deref() == sender.instance_id;
        if !self.members.get(sender.member_id).is_some_and(is_named) && self.static_member(sender.instance_id).is_some()
        {
            return Err(ResponseError::FencedInstanceId);
        }
        self.members.get_mut(sender.member_id).ok_or(ResponseError::UnknownMemberId)
    }

    fn static_member(&self, instance_id: Option<&str>) -> Option<&String> {
        let instance_id = Some(instance_id?);
        self.members.iter().find(|(_, member)| member.profile.instance_id.as_deref() == instance_id).map(|(id, _)| id)
    }
}

fn answer<T>(waiter: Option<Waiter<T>>, result: Result<T, ResponseError>) {
    // The client may have disconnected.
    let _ = waiter.map(|waiter| waiter.send(result));
}
