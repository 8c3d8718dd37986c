//! The sessions of one group's members, and their comparison with the directory.

use std::collections::BTreeMap;

use quorate_consensus::directory::groups::{refusal, topic_deleted};
use quorate_consensus::directory::{
    CommandKind, ConsumerGroup, GroupChange, GroupCommand, Member, MemberUpdate, Ownership,
};
use quorate_proto::groups::{GrantKey, GroupName, SESSION_TIMEOUT};
use quorate_proto::ids::{GroupEpoch, MemberId, PartitionNo, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{human_duration, BootTime};
use quorate_proto::v1;

use super::session::{GrantEnd, Grants, Phase, Session};
use super::{respond, Streams};
use crate::observer::context::Context;
use crate::observer::effect::{GroupEvent, GroupEventKind, ObserverEffect, RemovalCause};
use crate::observer::log::Pending;

/// The maximum number of joins in one command.
const MAX_JOINS_PER_UPDATE: usize = 256;

/// The sessions of one group. At most one update is in flight, and the changes that arise meanwhile form the next one.
#[derive(Debug)]
pub(super) struct GroupSessions {
    name: GroupName,
    sessions: BTreeMap<MemberId, Session>,
    in_flight: bool,
    /// The group's epoch and its members' grants, as last read from the directory.
    epoch: GroupEpoch,
    grants: BTreeMap<MemberId, Vec<(v1::Grant, Ownership)>>,
}

impl GroupSessions {
    pub fn new(name: GroupName) -> Self {
        Self { name, sessions: BTreeMap::new(), in_flight: false, epoch: GroupEpoch::ZERO, grants: BTreeMap::new() }
    }

    pub fn is_idle(&self) -> bool {
        self.sessions.is_empty() && !self.in_flight
    }

    pub fn session(&self, member: MemberId) -> Option<&Session> {
        self.sessions.get(&member)
    }

    /// Makes `stream` the member's stream, and returns the one that it replaces.
    pub fn attach(
        &mut self,
        now: BootTime,
        stream: Ticket,
        id: MemberId,
        member: Member,
    ) -> Result<Option<Ticket>, Refusal> {
        let (topic, principal) = (member.topic, member.principal.clone());
        let session = self.sessions.entry(id).or_insert_with(|| Session::new(member, Phase::Waiting, now));
        // In a plaintext cluster the principal is only an address, which may change.
        if session.member.principal != principal && !session.member.principal.starts_with("anonymous@") {
            let what = format!("member {id} belongs to another principal than {principal}");
            return Err(refusal(Reason::Forbidden, what, &self.name, "use a new member_id"));
        }
        if session.member.topic != topic {
            let what = format!("member {id} already consumes another topic");
            return Err(refusal(Reason::InvalidArgument, what, &self.name, "use a new member_id for each topic"));
        }
        Ok(session.attach(stream))
    }

    /// Returns whether the member keeps the stream until it has been removed.
    pub fn on_stream_closed(&mut self, member: MemberId, left: bool) -> bool {
        self.sessions.get_mut(&member).is_some_and(|session| session.on_stream_closed(left))
    }

    /// Records and answers a heartbeat. Returns whether the group must be reconciled.
    pub fn on_heartbeat(
        &mut self,
        ctx: &mut Context<'_>,
        now: BootTime,
        member: MemberId,
        heartbeat: v1::MemberHeartbeat,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(&member) else { return false };
        let grants = grants_of(&self.grants, member);
        session.on_heartbeat(now, heartbeat, grants);
        let is_current = ctx.directory().consumer_groups().get(&self.name).is_some_and(|g| g.epoch == self.epoch);
        if session.phase != Phase::Joined || !is_current {
            return true;
        }
        push_assignment(ctx, session, self.epoch, grants);
        grants.iter().any(|grant| session.grant_end(now, grant).is_some())
    }

    pub fn on_proposal_settled(&mut self) {
        self.in_flight = false;
    }

    /// Tells the members what the directory says, and proposes what it lacks.
    pub fn reconcile(&mut self, ctx: &mut Context<'_>, now: BootTime, streams: &mut Streams) {
        self.read_directory(ctx, now);
        let mut sessions = std::mem::take(&mut self.sessions);
        sessions.retain(|id, session| self.update_session(ctx, now, streams, *id, session));
        self.sessions = sessions;
        if !self.in_flight {
            self.propose_update(ctx, now, streams);
        }
    }

    /// Reads the grants if the group has changed, and starts sessions for the members that an earlier leader admitted.
    fn read_directory(&mut self, ctx: &Context<'_>, now: BootTime) {
        let none = ConsumerGroup::default();
        let group = ctx.directory().consumer_groups().get(&self.name).unwrap_or(&none);
        if group.epoch == self.epoch {
            return;
        }
        (self.epoch, self.grants) = (group.epoch, group.grants_by_member());
        let key = ctx.directory().consumer_groups().grant_key();
        for (id, member) in &group.members {
            for (grant, _) in self.grants.get_mut(id).into_iter().flatten() {
                grant.proof = key.proof(&self.name, member.topic, grant);
            }
            self.sessions.entry(*id).or_insert_with(|| Session::new(member.clone(), Phase::Joined, now));
        }
    }

    /// Brings one session up to date with the directory. Returns `false` if the session has ended.
    fn update_session(
        &self,
        ctx: &mut Context<'_>,
        now: BootTime,
        streams: &mut Streams,
        id: MemberId,
        session: &mut Session,
    ) -> bool {
        let is_member = ctx.directory().consumer_groups().get(&self.name).is_some_and(|g| g.members.contains_key(&id));
        let cause = match (session.phase, is_member) {
            (Phase::Waiting | Phase::Joining, true) => {
                session.phase = Phase::Joined;
                self.report(ctx, session, GroupEventKind::Joined);
                None
            }
            (_, true) => None,
            (Phase::Joining, false) if self.in_flight => return true,
            // A join that was skipped at apply is checked again, and then refused.
            (Phase::Waiting | Phase::Joining, false) => {
                session.phase = Phase::Waiting;
                return session.stream().is_some();
            }
            // Nothing but the deletion of its topic removes a member without a proposal of the coordinator.
            (Phase::Joined, false) => Some(RemovalCause::TopicDeleted),
            (Phase::Leaving(cause), false) => Some(cause),
        };
        if let Some(cause) = cause {
            self.report(ctx, session, GroupEventKind::Removed(cause));
            if let Some(stream) = session.stream() {
                streams.end(ctx, stream, self.removed(cause));
            }
            return false;
        }
        let grants = grants_of(&self.grants, id);
        session.track_revocations(now, grants);
        push_assignment(ctx, session, self.epoch, grants);
        true
    }

    fn propose_update(&mut self, ctx: &mut Context<'_>, now: BootTime, streams: &mut Streams) {
        let (mut update, mut phases, mut timeouts) = (MemberUpdate::default(), Vec::new(), Vec::new());
        for (id, session) in &mut self.sessions {
            if session.phase == Phase::Waiting {
                if update.join.len() >= MAX_JOINS_PER_UPDATE {
                    continue;
                }
                if let Err(refusal) = ctx.directory().check_join(&self.name, &session.member) {
                    session.stream().into_iter().for_each(|stream| streams.end(ctx, stream, refusal.clone()));
                    session.detach(true);
                    continue;
                }
                update.join.push((*id, session.member.clone()));
                phases.push((*id, Phase::Joining));
            } else if let Some(cause) = session.removal_cause(now) {
                update.remove.push(*id);
                phases.push((*id, Phase::Leaving(cause)));
            } else {
                for granted @ (grant, ownership) in grants_of(&self.grants, *id) {
                    let Some(end) = session.grant_end(now, granted) else { continue };
                    update.end.push((PartitionNo(grant.partition), *ownership));
                    timeouts.extend((end == GrantEnd::RevokeTimeout).then_some((*id, PartitionNo(grant.partition))));
                }
            }
        }
        if update.is_empty() {
            return;
        }
        update.grant_key = GrantKey::from_seed(ctx.cfg.seed);
        let command = GroupCommand { group: self.name.clone(), change: GroupChange::Members(update) };
        self.in_flight = ctx.propose(CommandKind::ConsumerGroup(command), Pending::ConsumerGroup(self.name.clone()));
        if !self.in_flight {
            return;
        }
        for (id, phase) in phases {
            self.sessions.entry(id).and_modify(|session| session.phase = phase);
        }
        for (id, partition) in timeouts {
            self.report(ctx, &self.sessions[&id], GroupEventKind::RevokeTimedOut(partition));
        }
    }

    fn report(&self, ctx: &mut Context<'_>, session: &Session, kind: GroupEventKind) {
        let (group, member) = (self.name.clone(), session.member.name.clone());
        ctx.emit(ObserverEffect::GroupEvent(GroupEvent { group, member, kind }));
    }

    /// The last message to a member that has been removed.
    fn removed(&self, cause: RemovalCause) -> Refusal {
        let what = match cause {
            RemovalCause::TopicDeleted => return topic_deleted(&self.name),
            RemovalCause::StreamClosed => "the member was removed because it closed its stream".to_owned(),
            RemovalCause::SessionTimeout => {
                format!("the member was removed after {} without a heartbeat", human_duration(SESSION_TIMEOUT))
            }
        };
        refusal(Reason::StaleMember, what, &self.name, "stop consuming its partitions, and open a new stream")
    }
}

fn grants_of(grants: &BTreeMap<MemberId, Vec<(v1::Grant, Ownership)>>, member: MemberId) -> &Grants {
    grants.get(&member).map_or(&[], Vec::as_slice)
}

fn push_assignment(ctx: &mut Context<'_>, session: &mut Session, epoch: GroupEpoch, grants: &Grants) {
    if let Some((stream, assignment)) = session.take_assignment(epoch, grants) {
        respond(ctx, stream, v1::join_response::Kind::Assignment(assignment));
    }
}
