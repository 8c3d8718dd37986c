//! The members' requests to partition leaders. Requests and responses can be lost, delayed and duplicated. A member
//! repeats a request until it gets a final response, as the SDK's shell does.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::core::group::{Request, RequestId, Response};
use quorate_client::core::leader_tracker::RetryClass;
use quorate_client::core::start_at::StartAt;
use quorate_node_core::node::{NodeEvent, OffsetsCall, OffsetsReport, OffsetsRequest, OffsetsResponse};
use quorate_proto::ids::{GroupEpoch, NodeId, Offset, RaftGroupId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;

use super::{Claim, Input, Member};
use crate::checker::groups::Cursor;
use crate::model::client::record_key;
use crate::model::network::Host;
use crate::model::storage::view;
use crate::time::Instant;
use crate::world::payload::{Call, Caller, ConsumerEvent};
use crate::world::{Event, World};

/// A request is repeated after this time without a response.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);
/// A request is repeated this long after a refusal that is not final.
const RETRY_DELAY: Duration = Duration::from_millis(40);
/// Share of claims and commits of which a copy arrives late, per mille, and its longest delay.
const LATE_COPIES: (u64, Duration) = (30, Duration::from_secs(4));
/// The traffic class of requests and responses.
const TRAFFIC_CLASS: u8 = 4;

/// A member's unanswered requests, each with its latest attempt and the time of the next one.
#[derive(Debug, Default)]
pub(super) struct Calls(BTreeMap<RequestId, (Request, u32, Instant)>);

impl Calls {
    pub fn cancel(&mut self, id: RequestId) {
        self.0.remove(&id);
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.0.values().map(|(.., at)| *at).min()
    }
}

/// The requests that wait at the nodes.
#[derive(Debug, Default)]
pub(super) struct NodeCalls {
    /// The calls in a core, each with the highest claim that had been acknowledged when it arrived.
    in_core: BTreeMap<(NodeId, Ticket), (Call, GroupEpoch)>,
    /// The fetches that wait for records, by node, partition and member host.
    long_polls: BTreeMap<(NodeId, RaftGroupId), BTreeMap<u64, Call>>,
}

fn refusal(reason: Reason, what: &str) -> Refusal {
    Refusal::new(reason, what, "sim", "retry")
}

/// The member's side.
impl World {
    pub(super) fn start_call(&mut self, member: &mut Member, id: RequestId, request: Request) {
        let (cursor, claim) = (member.cursor(id.partition), member.claim(id.partition));
        match &request {
            Request::Claim(v1::ClaimRequest { grant: Some(grant), .. }) => {
                *claim = Claim { epoch: GroupEpoch(grant.epoch), ..Claim::default() };
            }
            Request::Commit(commit) => self.checkers.groups.on_commit_sent(&cursor, commit, claim.has_offset),
            _ => {}
        }
        member.calls.0.insert(id, (request, 0, self.now));
    }

    pub(super) fn send_due_calls(&mut self, member: &mut Member) {
        let now = self.now;
        let mut due = Vec::new();
        for (id, (request, attempt, at)) in member.calls.0.iter_mut().filter(|(_, (.., at))| *at <= now) {
            (*attempt, *at) = (*attempt + 1, now + REQUEST_TIMEOUT);
            due.push((
                Caller { host: member.host, member: member.id, request: *id, attempt: *attempt },
                request.clone(),
            ));
        }
        for (caller, request) in due {
            let partition = caller.request.partition;
            let cursor = member.cursor(partition);
            let routes = self.newest_routes.as_ref().map(|(_, routes)| routes).filter(|new| new.id == member.topic.id);
            match (request, routes.map(|routes| routes.partitions[&partition].leader)) {
                (Request::DeadLetter { id, letter }, _) => {
                    self.publish_dead_letter(caller, (&cursor, member.claim(partition).epoch), letter.offset, id);
                }
                (request, Some(Some(leader))) => self.send_call(leader, Call { caller, cursor, request }),
                (_, Some(None)) => self.respond_at(now, caller, Err(refusal(Reason::NoLeader, "no route"))),
                (_, None) => self.respond_at(now, caller, Err(refusal(Reason::UnknownTopic, "the topic was deleted"))),
            }
        }
    }

    fn send_call(&mut self, node: NodeId, call: Call) {
        let (from, to) = (Host::Member(call.caller.host), Host::Node(node.0));
        let mut arrivals = self.net.datagram(&mut self.rng, self.now, from, to, TRAFFIC_CLASS);
        let is_write = matches!(call.request, Request::Claim(_) | Request::Commit(_));
        if is_write && !arrivals.is_empty() && !self.is_calm() && self.rng.per_mille(LATE_COPIES.0) {
            arrivals.push(self.now + self.rng.duration(Duration::ZERO, LATE_COPIES.1));
        }
        for at in arrivals {
            self.at(at, Event::Consumer(ConsumerEvent::Request(node, Box::new(call.clone()))));
        }
    }

    /// Stands in for an idempotent publish to the dead-letter topic. It can fail before or after it is stored.
    fn publish_dead_letter(&mut self, caller: Caller, (cursor, epoch): (&Cursor, GroupEpoch), offset: Offset, id: u64) {
        let fails = !self.is_calm() && self.rng.per_mille(300);
        if !fails || self.rng.per_mille(500) {
            self.checkers.groups.delivery.on_finished(cursor, epoch, offset..offset.next());
            match self.checkers.groups.dead_letters.store(self.now, cursor, offset, id) {
                Ok(true) => self.coverage.count("dead letters stored"),
                Ok(false) => self.coverage.count("dead letters deduplicated"),
                Err(violation) => self.check(Err(violation)),
            }
        }
        let longest = Duration::from_millis(if self.is_calm() { 5 } else { 200 });
        let at = self.now + self.rng.duration(Duration::from_millis(1), longest);
        let response =
            if fails { Err(refusal(Reason::Deadline, "the publish failed")) } else { Ok(Response::DeadLetter) };
        self.respond_at(at, caller, response);
    }

    fn respond_at(&mut self, at: Instant, caller: Caller, response: Result<Response, Refusal>) {
        self.at(at, Event::Consumer(ConsumerEvent::Response(caller, Box::new(response))));
    }

    pub(super) fn on_call_response(&mut self, caller: Caller, response: Result<Response, Refusal>) {
        self.post_to_member(caller.host, Input::Response(caller, response));
    }

    /// Passes a final response to the core. Responses to earlier attempts are dropped.
    pub(super) fn complete_call(&mut self, member: &mut Member, caller: Caller, response: Result<Response, Refusal>) {
        let id = caller.request;
        let current = member.calls.0.get_mut(&id).filter(|call| (member.id, call.1) == (caller.member, caller.attempt));
        let Some((request, _, retry_at)) = current else { return };
        let is_deleted = self.newest_routes.as_ref().is_some_and(|(_, routes)| routes.id != member.topic.id);
        let is_final = |refusal: &Refusal| {
            RetryClass::of(refusal) == RetryClass::Permanent || (is_deleted && refusal.reason == Reason::UnknownTopic)
        };
        if !matches!(request, Request::DeadLetter { .. }) && response.as_ref().is_err_and(|why| !is_final(why)) {
            *retry_at = self.now + RETRY_DELAY;
            return;
        }
        let (request, ..) = member.calls.0.remove(&id).expect("it was just found");
        if let Ok(response) = &response {
            self.track_claim(member.cursor(id.partition), member.claim(id.partition), &request, response);
        }
        member.core.on_response(self.member_clock(member), id, response);
    }

    /// Tells the checker of key order what the member has learned.
    fn track_claim(&mut self, cursor: Cursor, claim: &mut Claim, request: &Request, response: &Response) {
        let key_order = &mut self.checkers.groups.key_order;
        match (request, response) {
            (_, Response::Claim(v1::ClaimResponse { progress: Some(progress), .. })) => {
                claim.has_offset = progress.offset.is_some();
                // The core drops a requeued record that retention has deleted.
                for retry in progress.retries.iter().filter(|retry| !progress.requeued.contains(&retry.offset)) {
                    let offset = Offset(retry.offset);
                    let value = self.checkers.offsets.record(cursor.partition, offset).expect("it was delivered");
                    key_order.hold(&cursor, claim.epoch, offset, record_key(value));
                    self.coverage.count("failures taken over");
                }
            }
            (Request::Commit(commit), _) if commit.seek.is_some() => {
                (claim.has_offset, claim.seeks) = (true, claim.seeks + 1);
                key_order.clear(&cursor, claim.epoch);
            }
            (Request::DeadLetter { letter, .. }, _) => key_order.release(&cursor, claim.epoch, letter.offset),
            _ => {}
        }
    }
}

/// The node's side.
impl World {
    pub(super) fn serve_call(&mut self, node: NodeId, call: Call) {
        let offsets_call = match &call.request {
            Request::Claim(claim) => OffsetsCall::Claim(claim.clone()),
            Request::Commit(commit) => OffsetsCall::Commit(commit.clone()),
            _ => return self.serve_read(node, call),
        };
        let ticket = self.post_offsets_call(node, call.cursor.partition, offsets_call);
        let fence = self.checkers.groups.fencing.highest(&call.cursor);
        self.consumers.at_nodes.in_core.insert((node, ticket), (call, fence));
    }

    pub(super) fn post_offsets_call(&mut self, node: NodeId, group: RaftGroupId, call: OffsetsCall) -> Ticket {
        let (ticket, principal) = (Ticket(self.fresh_id()), "consumer@sim".to_owned());
        self.post_to_node(node, NodeEvent::Offsets(Box::new(OffsetsRequest { ticket, group, principal, call })));
        ticket
    }

    /// Returns the partition if `ticket` belongs to an empty commit, which only an unfenced leader may answer.
    pub(crate) fn polled_partition(&self, node: NodeId, ticket: Ticket) -> Option<RaftGroupId> {
        let (call, _) = self.consumers.at_nodes.in_core.get(&(node, ticket))?;
        matches!(&call.request, Request::Commit(commit) if commit.sequence == 0).then_some(call.cursor.partition)
    }

    /// Checks and forwards the core's response.
    pub(crate) fn on_offsets_answer(
        &mut self,
        node: NodeId,
        ticket: Ticket,
        result: Result<Box<OffsetsReport>, Refusal>,
    ) {
        let result = result.map(|report| report.response);
        let Some((call, fence)) = self.consumers.at_nodes.in_core.remove(&(node, ticket)) else {
            // The operator does not wait for the response to a requeue.
            return self.coverage.add("requeues", u64::from(result.is_ok()));
        };
        let (now, cursor, host) = (self.now, &call.cursor, call.caller.host);
        let response = match (&call.request, result) {
            (Request::Claim(claim), Ok(OffsetsResponse::Claim(response))) => {
                let (grant, progress) = (claim.grant.unwrap_or_default(), response.progress.as_ref());
                self.log(format_args!("node-{} accepts member-{host} for {cursor}: {grant:?}, {progress:?}", node.0));
                self.checkers.groups.fencing.on_claimed(cursor, GroupEpoch(grant.epoch));
                let found = progress.and_then(|progress| progress.offset).map(Offset);
                match self.checkers.groups.resets.check_claim(now, cursor, grant, found) {
                    Ok(is_first) => self.coverage.add("first claims after a reset", u64::from(is_first)),
                    Err(violation) => self.check(Err(violation)),
                }
                Ok(Response::Claim(response))
            }
            (Request::Commit(commit), Ok(OffsetsResponse::Commit(response))) => {
                if commit.sequence > 0 {
                    self.on_committed(cursor, commit, fence, response.offset);
                }
                Ok(Response::Commit(response))
            }
            (request, Err(refusal)) => {
                self.log(format_args!("node-{} refuses member-{host} for {cursor}: {}", node.0, refusal.message));
                let is_stale = matches!(request, Request::Commit(_)) && refusal.reason == Reason::StaleMember;
                self.coverage.add("commits refused as stale", u64::from(is_stale));
                Err(refusal)
            }
            (_, Ok(response)) => unreachable!("{response:?} is of another kind than its call"),
        };
        self.respond(node, call.caller, &response);
    }

    fn on_committed(&mut self, cursor: &Cursor, commit: &v1::CommitRequest, fence: GroupEpoch, offset: Option<u64>) {
        let v1::CommitRequest { epoch, sequence, seek, .. } = commit;
        self.log(format_args!("{cursor} is at {offset:?} after commit {sequence} of epoch {epoch}, seek {seek:?}"));
        self.coverage.count("commits");
        self.coverage.add("commits with gaps", u64::from(commit.acks.iter().any(|acked| Some(acked.end) > offset)));
        self.check(self.checkers.groups.fencing.check(self.now, cursor, GroupEpoch(*epoch), fence));
        self.checkers.groups.commits.on_committed(cursor, commit);
    }

    /// Serves a fetch or an offset lookup from the segments, as the node's shell does.
    fn serve_read(&mut self, id: NodeId, call: Call) {
        let (node, partition) = (&self.nodes[&id], call.cursor.partition);
        let Some(process) = node.process.as_ref().filter(|_| node.is_running(self.now)) else { return };
        let serves = process.serve_until.get(&partition).is_some_and(|until| node.clock.read(self.now) < *until);
        let segments = node.segments.get(&partition).filter(|files| serves && files.bad_checksum.is_none());
        let Some((segments, (_, low, high))) = segments.zip(process.core.applied_range(partition)) else {
            return self.respond(id, call.caller, &Err(refusal(Reason::NotLeader, "the replica does not serve")));
        };
        let response = match call.request {
            Request::ListOffset(at) => Ok(Response::ListOffset(if at == StartAt::Earliest { low } else { high })),
            Request::RequeuedCopy(_) => Ok(Response::RequeuedCopy(None)),
            Request::Fetch { offset, .. } if offset < low => Err(refusal(Reason::OffsetOutOfRange, "it was trimmed")),
            Request::Fetch { offset, .. } if offset < high => {
                let batches = segments.entries.iter().flat_map(|entry| &entry.batches);
                let wanted = batches.filter(|batch| batch.end_offset > offset).take(*self.rng.pick(&[1, 8, 64]));
                let batches: Vec<_> = wanted.map(view).collect();
                let next_offset = batches.last().map_or(offset, |last| last.end_offset());
                Ok(Response::Fetch { batches, next_offset, high_watermark: high })
            }
            _ => {
                self.consumers.at_nodes.long_polls.entry((id, partition)).or_default().insert(call.caller.host, call);
                return;
            }
        };
        self.respond(id, call.caller, &response);
    }

    /// Serves the fetches that wait for the records that the replica has just appended.
    pub(crate) fn wake_fetches(&mut self, node: NodeId, partition: RaftGroupId) {
        let waiting = self.consumers.at_nodes.long_polls.remove(&(node, partition)).unwrap_or_default();
        waiting.into_values().for_each(|call| self.serve_read(node, call));
    }

    fn respond(&mut self, node: NodeId, caller: Caller, response: &Result<Response, Refusal>) {
        let (from, to) = (Host::Node(node.0), Host::Member(caller.host));
        for at in self.net.datagram(&mut self.rng, self.now, from, to, TRAFFIC_CLASS) {
            self.respond_at(at, caller, response.clone());
        }
    }
}
