//! What the observer leader knows about one member, beyond the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_consensus::directory::{Member, Ownership};
use quorate_consensus::rule::Rule;
use quorate_proto::groups::{GROUP_MEMBERS_MAX, HEARTBEAT_INTERVAL, SESSION_TIMEOUT, SLOW_DELIVERIES_MAX};
use quorate_proto::ids::{GroupEpoch, Ticket};
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use crate::observer::effect::RemovalCause;

/// A member's grants in the directory, including revoked ones.
pub(super) type Grants = [(v1::Grant, Ownership)];

/// How far a member's membership has been replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Its join has not been proposed.
    Waiting,
    /// Its join is in flight.
    Joining,
    /// It is in the directory.
    Joined,
    /// Its removal is in flight.
    Leaving(RemovalCause),
}

/// Why a grant ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GrantEnd {
    /// The member has released it, or has reported it as lost.
    Reported,
    RevokeTimeout,
}

#[derive(Debug)]
struct Stream {
    ticket: Ticket,
    /// The sequence number of the latest heartbeat.
    sequence: u64,
    /// The grants that were sent last. `None` while a response is due.
    sent: Option<Vec<v1::Grant>>,
}

/// The session of one member. All times are on the session clock.
#[derive(Debug)]
pub(super) struct Session {
    pub member: Member,
    pub phase: Phase,
    stream: Option<Stream>,
    /// The member has closed its latest stream.
    left: bool,
    last_heard: BootTime,
    /// The group epoch that `held` reflects.
    seen_epoch: GroupEpoch,
    /// The grants of the latest heartbeat, as partition and epoch. Only those that are still the member's are kept.
    held: BTreeSet<(u32, u64)>,
    lost: BTreeSet<(u32, u64)>,
    slow: Vec<v1::SlowDelivery>,
    kafka_members: Vec<v1::MemberDescription>,
    /// When this leader first saw each open revocation, by the group epoch that made it.
    revoked_since: BTreeMap<GroupEpoch, BootTime>,
}

impl Session {
    pub fn new(member: Member, phase: Phase, now: BootTime) -> Self {
        Self {
            member,
            phase,
            stream: None,
            left: false,
            last_heard: now,
            seen_epoch: GroupEpoch::ZERO,
            held: BTreeSet::new(),
            lost: BTreeSet::new(),
            slow: Vec::new(),
            kafka_members: Vec::new(),
            revoked_since: BTreeMap::new(),
        }
    }

    pub fn stream(&self) -> Option<Ticket> {
        self.stream.as_ref().map(|stream| stream.ticket)
    }

    /// Makes `ticket` the member's stream, and returns the one that it replaces.
    pub fn attach(&mut self, ticket: Ticket) -> Option<Ticket> {
        self.left = false;
        self.stream.replace(Stream { ticket, sequence: 0, sent: None }).map(|replaced| replaced.ticket)
    }

    pub fn detach(&mut self, left: bool) {
        (self.stream, self.left) = (None, left);
    }

    /// Returns whether the session keeps the stream, to confirm the member's removal on it.
    pub fn on_stream_closed(&mut self, left: bool) -> bool {
        self.left = left;
        self.stream.take_if(|_| !left || self.phase != Phase::Joined);
        self.stream.is_some()
    }

    pub fn on_heartbeat(&mut self, now: BootTime, heartbeat: v1::MemberHeartbeat, grants: &Grants) {
        let key = |grant: &v1::Grant| (grant.partition, grant.epoch);
        let current: BTreeSet<(u32, u64)> = grants.iter().map(|(grant, _)| key(grant)).collect();
        self.held = heartbeat.held.iter().map(key).filter(|grant| current.contains(grant)).collect();
        self.lost = heartbeat.lost.iter().map(key).filter(|grant| current.contains(grant)).collect();
        self.seen_epoch = GroupEpoch(heartbeat.group_epoch);
        self.slow = heartbeat.slow.iter().take(SLOW_DELIVERIES_MAX).copied().collect();
        if self.member.kafka_coordinator.is_some() {
            self.kafka_members = heartbeat.kafka_members.into_iter().take(GROUP_MEMBERS_MAX).collect();
        }
        self.last_heard = now;
        if let Some(stream) = &mut self.stream {
            (stream.sequence, stream.sent) = (heartbeat.sequence, None);
        }
    }

    /// Returns the assignment to send, if a heartbeat is unanswered or the member's grants have changed.
    pub fn take_assignment(&mut self, epoch: GroupEpoch, grants: &Grants) -> Option<(Ticket, v1::MemberAssignment)> {
        let stream = self.stream.as_mut()?;
        let valid = grants.iter().filter(|(_, ownership)| ownership.revoked.is_none()).map(|(grant, _)| grant);
        if stream.sent.as_ref().is_some_and(|sent| sent.iter().eq(valid.clone())) {
            return None;
        }
        let assignment = v1::MemberAssignment {
            group_epoch: epoch.get(),
            grants: stream.sent.insert(valid.copied().collect()).clone(),
            heartbeat_sequence: stream.sequence,
            heartbeat_interval_ms: HEARTBEAT_INTERVAL.as_millis() as u32,
            session_timeout_ms: SESSION_TIMEOUT.as_millis() as u32,
        };
        Some((stream.ticket, assignment))
    }

    /// Starts the timers of new revocations, and drops those of finished ones.
    pub fn track_revocations(&mut self, now: BootTime, grants: &Grants) {
        let open = grants.iter().filter_map(|(_, ownership)| ownership.revoked);
        self.revoked_since = open.map(|epoch| (epoch, *self.revoked_since.get(&epoch).unwrap_or(&now))).collect();
    }

    /// Why the grant must end now, if it must.
    pub fn grant_end(&self, now: BootTime, (grant, ownership): &(v1::Grant, Ownership)) -> Option<GrantEnd> {
        let key = (grant.partition, grant.epoch);
        if self.lost.contains(&key) {
            return Some(GrantEnd::Reported);
        }
        let revoked = ownership.revoked?;
        // An earlier heartbeat may omit the grant only because the member had not received it yet.
        if self.seen_epoch >= revoked && !self.held.contains(&key) {
            return Some(GrantEnd::Reported);
        }
        (now.since(*self.revoked_since.get(&revoked)?) >= self.member.revoke_timeout).then_some(GrantEnd::RevokeTimeout)
    }

    /// Why the member must be removed now, if it must.
    pub fn removal_cause(&self, now: BootTime) -> Option<RemovalCause> {
        if self.left {
            return Some(RemovalCause::StreamClosed);
        }
        let expired = self.silence(now) >= SESSION_TIMEOUT && Rule::SessionExpiry.is_enforced();
        expired.then_some(RemovalCause::SessionTimeout)
    }

    /// The time since the latest heartbeat, or since this observer became the leader.
    pub fn silence(&self, now: BootTime) -> Duration {
        now.since(self.last_heard)
    }

    /// The Kafka clients that a coordinator has reported in its latest heartbeat.
    pub fn kafka_members(&self) -> &[v1::MemberDescription] {
        &self.kafka_members
    }

    /// The slow deliveries of the latest heartbeat.
    pub fn slow(&self) -> &[v1::SlowDelivery] {
        &self.slow
    }
}
