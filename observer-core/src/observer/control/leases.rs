//! Lease requests in flight (protocol L1, L3).
//!
//! The first lease of a new partition leader is proposed immediately and answered when it is applied. Its commit in
//! the observer leader's own term proves that this observer still leads. A renewal is not logged. It waits for a
//! read index that was requested after the renewal arrived.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_consensus::directory::{CommandKind, Lease};
use quorate_consensus::effect::ReadId;
use quorate_consensus::rule::Rule;
use quorate_proto::control::{LeaseItem, LeaseRequest, LeaseResponse, LeaseVerdict, SessionDown};
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, RaftGroupId, Term, Ticket};
use quorate_proto::time::BootTime;

use crate::arbiter::Arbiter;
use crate::lease::{LeaseDecision, LeaseRequester};
use crate::observer::context::Context;
use crate::observer::log::Pending;
use crate::observer::nodes::Sessions;

/// A follower that becomes leader within this time after a request still serves it. The holder would retry only after
/// `lease_retry`.
const EARLY_REQUEST_MAX_AGE: Duration = Duration::from_millis(500);

/// The sender of a lease request.
#[derive(Clone, Copy, Debug)]
struct Requester {
    session: Ticket,
    node: NodeId,
    incarnation: Incarnation,
    /// Send time on the node's clock. The answer echoes it.
    sent: BootTime,
    write_proof: bool,
}

impl Requester {
    fn judge(self, ctx: &Context<'_>, arbiter: &Arbiter, item: &LeaseItem) -> LeaseDecision {
        let Self { node, incarnation, write_proof, .. } = self;
        let requester =
            LeaseRequester { node, incarnation, write_proof, permit_pending: arbiter.is_pending(item.group) };
        ctx.lease_table.decide(ctx.directory(), requester, item, ctx.now)
    }

    fn answer(self, ctx: &mut Context<'_>, sessions: &Sessions, results: Vec<(RaftGroupId, Term, LeaseVerdict)>) {
        if sessions.is_open(self.session) {
            let answer = LeaseResponse {
                sent: self.sent,
                cluster_time: ctx.cluster_time(),
                steady_time: ctx.steady.published(ctx.now),
                forward_jump_accepted: ctx.directory().clock_jump_accepted(),
                results,
            };
            ctx.send(self.session, SessionDown::Lease(answer));
        }
    }
}

/// A request that waits for its read index.
#[derive(Clone, Debug)]
struct Renewal {
    requester: Requester,
    items: Vec<LeaseItem>,
    /// The confirmed read index. The request is answered once it is applied.
    read_index: Option<LogIndex>,
}

/// The lease requests that have not been answered yet.
#[derive(Clone, Debug, Default)]
pub struct Leases {
    renewals: BTreeMap<ReadId, Renewal>,
    last_read_id: u64,
    /// Proposed grants, with the requests that wait for them.
    grants: BTreeMap<(RaftGroupId, Term), Vec<Requester>>,
    /// The recent requests, with their arrival times, while this observer does not lead. Oldest first.
    early_requests: VecDeque<(Ticket, BootTime, LeaseRequest)>,
}

impl Leases {
    pub fn on_request(
        &mut self,
        ctx: &mut Context<'_>,
        sessions: &Sessions,
        arbiter: &Arbiter,
        session: Ticket,
        request: LeaseRequest,
    ) {
        let Some((node, incarnation)) = sessions.identity(session) else { return };
        let now = ctx.now;
        if !ctx.is_leading() {
            let expired = self.early_requests.partition_point(|(_, at, _)| now.since(*at) > EARLY_REQUEST_MAX_AGE);
            self.early_requests.drain(..expired);
            self.early_requests.push_back((session, now, request));
            return;
        }
        let requester = Requester { session, node, incarnation, sent: request.sent, write_proof: request.write_proof };
        let mut items = Vec::new();
        for item in request.items {
            match requester.judge(ctx, arbiter, &item) {
                LeaseDecision::Grant(lease) => self.propose_grant(ctx, requester, item.group, lease),
                _ => items.push(item),
            }
        }
        if items.is_empty() {
            return;
        }
        // A read ID is never reused (protocol R1): this process counts it, and the replica adds the incarnation.
        self.last_read_id += 1;
        let read = Ticket(self.last_read_id);
        let read_index = (!Rule::RenewalConfirmed.is_enforced()).then_some(LogIndex::ZERO);
        self.renewals.insert(read, Renewal { requester, items, read_index });
        ctx.with_replica(|replica, fx| replica.read_index(now, read, fx));
    }

    fn propose_grant(&mut self, ctx: &mut Context<'_>, requester: Requester, group: RaftGroupId, lease: Lease) {
        let key = (group, lease.term);
        if let Some(waiting) = self.grants.get_mut(&key) {
            waiting.push(requester);
        } else if ctx.propose(CommandKind::GrantLease { group, lease }, Pending::Detached) {
            self.grants.insert(key, vec![requester]);
        }
    }

    /// Answers the requests that waited for a grant, now that it is applied.
    pub fn answer_grant(
        &mut self,
        ctx: &mut Context<'_>,
        sessions: &Sessions,
        (group, term): (RaftGroupId, Term),
        verdict: LeaseVerdict,
    ) {
        for requester in self.grants.remove(&(group, term)).unwrap_or_default() {
            requester.answer(ctx, sessions, vec![(group, term, verdict)]);
        }
    }

    /// Handles the result of a read-index request. If it failed (`None`), the renewal is dropped and the node retries.
    pub fn on_read_index(&mut self, read: ReadId, index: Option<LogIndex>) {
        if index.is_none() {
            self.renewals.remove(&read);
        } else if let Some(renewal) = self.renewals.get_mut(&read) {
            renewal.read_index = index;
        }
    }

    /// Answers the renewals whose read index is confirmed and applied.
    pub fn answer_renewals(&mut self, ctx: &mut Context<'_>, sessions: &Sessions, arbiter: &Arbiter) {
        if self.renewals.is_empty() || !ctx.is_leading() {
            return;
        }
        let applied = ctx.directory().applied().0;
        let ready =
            self.renewals.iter().filter(|(_, renewal)| renewal.read_index.is_some_and(|index| index <= applied));
        let ready: Vec<ReadId> = ready.map(|(read, _)| *read).collect();
        for read in ready {
            let Some(Renewal { requester, items, .. }) = self.renewals.remove(&read) else { continue };
            let mut results = Vec::with_capacity(items.len());
            for item in &items {
                let verdict = match requester.judge(ctx, arbiter, item) {
                    LeaseDecision::Renew => {
                        ctx.extend_lease(item.group);
                        LeaseVerdict::Granted
                    }
                    LeaseDecision::Superseded => LeaseVerdict::Superseded,
                    LeaseDecision::Grant(_) | LeaseDecision::Retry => LeaseVerdict::RetryLater,
                };
                results.push((item.group, item.term, verdict));
            }
            requester.answer(ctx, sessions, results);
        }
    }

    /// Serves the requests that arrived shortly before this observer became leader.
    pub fn replay_early_requests(&mut self, ctx: &mut Context<'_>, sessions: &Sessions, arbiter: &Arbiter) {
        for (session, arrived, request) in std::mem::take(&mut self.early_requests) {
            if ctx.now.since(arrived) <= EARLY_REQUEST_MAX_AGE {
                self.on_request(ctx, sessions, arbiter, session, request);
            }
        }
    }

    pub fn forget_session(&mut self, session: Ticket) {
        self.early_requests.retain(|(from, ..)| *from != session);
        self.renewals.retain(|_, renewal| renewal.requester.session != session);
    }

    /// Drops the requests in flight, because this observer can no longer answer them.
    pub fn on_leadership_lost(&mut self) {
        self.renewals.clear();
        self.grants.clear();
    }
}
