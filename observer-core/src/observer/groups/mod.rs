//! The coordinator of consumer groups. The observer leader runs it for all groups (protocol G5, G6).
//!
//! Members and grants are in the directory. The coordinator adds what only the leader knows: the members' streams and
//! their latest heartbeats. It compares the two, proposes the difference, and sends members only what has been applied.
//! A proposal that fails needs no bookkeeping, because the next comparison finds the same difference.
//!
//! - `group`: the sessions of one group, and that comparison. `session`: one member's.
//! - `request`: validates what clients send. `clock`: the time that session timeouts count.
//! - `admin`: resets, their plans, and deletions. `describe`: listings.

mod admin;
mod clock;
mod describe;
mod group;
mod request;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::groups::{GroupName, MEMBERS_MAX, SESSION_TIMEOUT};
use quorate_proto::ids::{MemberId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use quorate_proto::v1;

pub use self::admin::{delete, note_move, ResetPlans};
use self::clock::SessionClock;
use self::group::GroupSessions;
use self::request::ensure_serving;
use super::context::Context;
use super::effect::ObserverEffect;
use super::nodes::Sessions;

/// The maximum number of open streams. A member briefly has two while it replaces one.
const MAX_STREAMS: usize = 2 * MEMBERS_MAX;
/// The subject of a refusal that concerns no particular group.
const SUBJECT: &str = "consumer groups";
/// How long a client should wait after `BUSY`.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The open member streams. Events of any other stream are ignored.
#[derive(Debug, Default)]
struct Streams {
    /// Streams without a heartbeat yet, with their principal and the session-clock time at which they opened.
    unidentified: BTreeMap<Ticket, (String, BootTime)>,
    members: BTreeMap<Ticket, (GroupName, MemberId)>,
}

impl Streams {
    /// Sends the last message of a stream, and forgets the stream.
    fn end(&mut self, ctx: &mut Context<'_>, stream: Ticket, refusal: Refusal) {
        self.unidentified.remove(&stream);
        self.members.remove(&stream);
        respond(ctx, stream, v1::join_response::Kind::Error(refusal.into()));
    }
}

fn respond(ctx: &mut Context<'_>, stream: Ticket, kind: v1::join_response::Kind) {
    ctx.emit(ObserverEffect::Member { stream, response: Box::new(v1::JoinResponse { kind: Some(kind) }) });
}

/// The observer leader's soft state of all consumer groups. It is empty on the other observers.
#[derive(Debug, Default)]
pub struct GroupCoordinator {
    streams: Streams,
    groups: BTreeMap<GroupName, GroupSessions>,
    clock: SessionClock,
    plans: ResetPlans,
}

impl GroupCoordinator {
    /// The plans of resets.
    pub fn plans(&self) -> &ResetPlans {
        &self.plans
    }

    pub fn plans_mut(&mut self) -> &mut ResetPlans {
        &mut self.plans
    }

    pub fn on_stream_opened(&mut self, ctx: &mut Context<'_>, nodes: &Sessions, stream: Ticket, principal: &str) {
        let refusal = match ensure_serving(ctx, nodes) {
            Ok(()) if self.streams.unidentified.len() + self.streams.members.len() < MAX_STREAMS => {
                self.streams.unidentified.insert(stream, (request::principal(principal), self.clock.advance(ctx.now)));
                return;
            }
            Ok(()) => busy(format!("the observer leader already has {MAX_STREAMS} member streams")),
            // The member keeps its partitions and retries until the directory has been rebuilt.
            Err(refusal) if refusal.reason == Reason::NeedsOperator => busy(refusal.message),
            Err(refusal) => refusal,
        };
        self.streams.end(ctx, stream, refusal);
    }

    pub fn on_heartbeat(&mut self, ctx: &mut Context<'_>, stream: Ticket, mut beat: v1::MemberHeartbeat) {
        if let Some((principal, _)) = self.streams.unidentified.remove(&stream) {
            if let Err(refusal) = self.identify(ctx, stream, beat.identity.take(), principal) {
                return self.streams.end(ctx, stream, refusal);
            }
        }
        let Some((name, member)) = self.streams.members.get(&stream).cloned() else { return };
        let now = self.clock.advance(ctx.now);
        if self.groups.get_mut(&name).is_some_and(|group| group.on_heartbeat(ctx, now, member, beat)) {
            self.reconcile(ctx, &name);
        }
    }

    /// Makes `stream` the current stream of the member that it names.
    fn identify(
        &mut self,
        ctx: &mut Context<'_>,
        stream: Ticket,
        identity: Option<v1::MemberIdentity>,
        principal: String,
    ) -> Result<(), Refusal> {
        let (name, id, member) = request::member(ctx, identity, principal)?;
        let now = self.clock.advance(ctx.now);
        let group = self.groups.entry(name.clone()).or_insert_with(|| GroupSessions::new(name.clone()));
        if let Some(replaced) = group.attach(now, stream, id, member)? {
            self.streams.end(ctx, replaced, busy("the member has opened a newer stream".to_owned()));
        }
        self.streams.members.insert(stream, (name, id));
        Ok(())
    }

    /// Handles the end of a stream. The member has left, unless the connection timed out or this observer may have
    /// caused the close by a pause of its own. In those cases the member has until its session timeout to return.
    ///
    /// A member that has left gets its last response once its removal is applied, so it can wait for that.
    pub fn on_stream_closed(&mut self, ctx: &mut Context<'_>, stream: Ticket, timed_out: bool) {
        let closed = || busy("the stream was closed".to_owned());
        if self.streams.unidentified.contains_key(&stream) {
            return self.streams.end(ctx, stream, closed());
        }
        let Some((name, member)) = self.streams.members.get(&stream).cloned() else { return };
        self.clock.advance(ctx.now);
        let left = !timed_out && !self.clock.has_just_resumed();
        if !self.groups.get_mut(&name).is_some_and(|group| group.on_stream_closed(member, left)) {
            self.streams.end(ctx, stream, closed());
        }
        self.reconcile(ctx, &name);
    }

    /// Checks all timeouts, and retries what could not be proposed. The first round of a new leader starts a fresh
    /// session for every member in the directory.
    pub fn on_round(&mut self, ctx: &mut Context<'_>) {
        let now = self.clock.advance(ctx.now);
        let silent = self.streams.unidentified.iter().filter(|(_, (_, opened))| now.since(*opened) >= SESSION_TIMEOUT);
        for stream in silent.map(|(stream, _)| *stream).collect::<Vec<_>>() {
            self.streams.end(ctx, stream, busy("the stream sent no heartbeat in time".to_owned()));
        }
        let active = ctx.directory().consumer_groups().iter().filter(|(_, group)| !group.members.is_empty());
        let names: BTreeSet<GroupName> = active.map(|(name, _)| name).chain(self.groups.keys()).cloned().collect();
        for name in &names {
            self.reconcile(ctx, name);
        }
    }

    /// Handles this observer's update of a group's members, once it has been applied.
    pub fn on_proposal_settled(&mut self, ctx: &mut Context<'_>, name: &GroupName) {
        if let Some(group) = self.groups.get_mut(name) {
            group.on_proposal_settled();
        }
        self.reconcile(ctx, name);
    }

    /// Sends the members to the next leader. None of them is removed.
    pub fn on_leadership_lost(&mut self, ctx: &mut Context<'_>) {
        let Streams { unidentified, members } = std::mem::take(self).streams;
        for stream in unidentified.into_keys().chain(members.into_keys()) {
            let refusal = ctx.not_leader(SUBJECT);
            self.streams.end(ctx, stream, refusal);
        }
    }

    fn reconcile(&mut self, ctx: &mut Context<'_>, name: &GroupName) {
        let now = self.clock.advance(ctx.now);
        let group = self.groups.entry(name.clone()).or_insert_with(|| GroupSessions::new(name.clone()));
        group.reconcile(ctx, now, &mut self.streams);
        if group.is_idle() {
            self.groups.remove(name);
        }
    }
}

fn busy(what: String) -> Refusal {
    Refusal::new(Reason::Busy, what, SUBJECT, "open a new stream unless the member has one").retry_after(RETRY_AFTER)
}
