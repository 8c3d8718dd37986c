//! Workload: a stateless application with a named producer (protocol I4). It can be killed at any time and exits on any
//! error. After a restart, it takes over its producer and publishes the source records that are not in the log.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::core::takeover::{Takeover, TakeoverRequest, TakeoverResponse, TakeoverResult};
use quorate_client::core::SourceProgress;
use quorate_node_core::node::effect::ProducerReport;
use quorate_node_core::node::NodeEvent;
use quorate_proto::hash::named_producer;
use quorate_proto::ids::{NodeId, PartitionNo, RaftGroupId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::Receipt;

use crate::checker::delivery::resume_gaps;
use crate::checker::Violation;
use crate::model::network::Host;
use crate::plan::Mode;
use crate::world::payload::TakeoverCall;
use crate::world::{publish_event, Event, Message, PublishMessage, World};

/// Name of its producer.
const PRODUCER_NAME: &str = "gw-3";
/// Resend a request to the current leader after this time without a response.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(250);
/// Restart delay after an exit on error.
const RESTART_DELAY: Duration = Duration::from_millis(20);
/// Maximum time that the requests of a dead process remain in flight.
const MAX_ORPHAN_DELAY: Duration = Duration::from_millis(3_000);

/// Startup state of the application.
#[derive(Debug, Default)]
pub(crate) struct Application {
    /// The application has a named producer. Otherwise this workload is inactive.
    pub(crate) named: bool,
    /// Number of the current start. Timers and responses of earlier starts are ignored.
    starts: u64,
    takeovers: BTreeMap<PartitionNo, Takeover>,
    results: BTreeMap<PartitionNo, TakeoverResult>,
    /// ID of the latest request to each partition.
    last_request: BTreeMap<PartitionNo, u64>,
    /// Stream, request ID and group of each request at a node, by ticket.
    tickets: BTreeMap<(NodeId, Ticket), (u64, u64, RaftGroupId)>,
}

impl World {
    /// Kills the application. Its requests may still arrive, but the responses are dropped.
    pub(crate) fn kill_application(&mut self, down: Duration) {
        self.coverage.count("applications killed");
        self.coverage.count("effective faults");
        self.client.kill();
        self.application.starts += 1;
        self.application.takeovers.clear();
        self.application.results.clear();
        self.application.last_request.clear();
        self.orphan_streams();
        self.after(down, Event::Launch(self.application.starts));
    }

    /// Detaches the client's streams. Requests in flight may still arrive, but the responses are dropped.
    pub(crate) fn orphan_streams(&mut self) {
        let mut orphans = Vec::new();
        for stream in self.streams.values_mut().filter(|stream| stream.dialer == Host::Client) {
            stream.dialer = Host::Reader;
            orphans.push(stream.id);
        }
        for stream in orphans {
            let late = self.rng.duration(Duration::from_millis(1), MAX_ORPHAN_DELAY);
            self.after(late, Event::Close(stream));
        }
    }

    /// Exits if any record was refused or is unresolved. The next session settles it.
    pub(crate) fn exit_if_failed(&mut self) {
        if self.client.failed {
            self.coverage.count("application exits on error");
            self.kill_application(RESTART_DELAY);
        }
    }

    /// Returns true while the takeover is in progress.
    pub(crate) fn is_starting(&self) -> bool {
        self.application.named && self.client.producer.is_none()
    }

    pub(crate) fn launch(&mut self, start: u64) {
        if start != self.application.starts {
            return;
        }
        let Some((_, routes)) = self.newest_routes.clone() else {
            self.after(REQUEST_TIMEOUT, Event::Launch(start));
            return;
        };
        let lowest = routes.partitions.keys().next().copied().unwrap_or_default();
        self.application.takeovers.insert(lowest, Takeover::begin(named_producer(routes.origin_id, PRODUCER_NAME)));
        self.send_takeover(start, lowest);
    }

    /// Sends the partition's next takeover request to its leader, and schedules a retry.
    pub(crate) fn send_takeover(&mut self, start: u64, partition: PartitionNo) {
        if start != self.application.starts {
            return;
        }
        let Some(request) = self.application.takeovers.get(&partition).map(Takeover::request) else { return };
        let number = self.fresh_id();
        self.application.last_request.insert(partition, number);
        self.after(REQUEST_TIMEOUT, Event::TakeoverTimeout(start, partition, number));
        let route = self.newest_routes.as_ref().and_then(|(_, routes)| routes.partitions.get(&partition).copied());
        let Some((group, Some(leader))) = route.map(|route| (route.group, route.leader)) else { return };
        let (a, b) = (Host::Reader, Host::Node(leader.0));
        let Some(stream) = self.streams.values().find(|s| s.dialer == a && s.acceptor == b).map(|s| s.id) else {
            return;
        };
        self.write(stream, true, Message::Takeover(number, Box::new(TakeoverCall { group, request })));
    }

    /// Retries a request that got no response.
    pub(crate) fn retry_takeover(&mut self, start: u64, partition: PartitionNo, number: u64) {
        if self.application.last_request.get(&partition) == Some(&number) {
            self.send_takeover(start, partition);
        }
    }

    /// Delivers a takeover request to a node.
    pub(crate) fn on_takeover_request(&mut self, node: NodeId, stream: u64, number: u64, call: TakeoverCall) {
        let (ticket, group) = (Ticket(self.fresh_id()), call.group);
        self.application.tickets.insert((node, ticket), (stream, number, group));
        let event = match call.request {
            TakeoverRequest::Describe(producer) => NodeEvent::DescribeProducer {
                ticket,
                group,
                producer,
                principal: bytes::Bytes::from_static(b"anonymous@sim"),
            },
            TakeoverRequest::Fence(batch) => {
                let deadline = self.nodes[&node].clock.read(self.now) + REQUEST_TIMEOUT;
                publish_event(ticket, &PublishMessage::unary(group, batch), deadline)
            }
        };
        self.post_to_node(node, event);
    }

    /// Returns the group if `ticket` belongs to a takeover request.
    pub(crate) fn takeover_group(&self, node: NodeId, ticket: Ticket) -> Option<RaftGroupId> {
        self.application.tickets.get(&(node, ticket)).map(|(.., group)| *group)
    }

    /// Forwards the core's response to `DescribeProducer`.
    pub(crate) fn on_describe_producer_response(
        &mut self,
        node: NodeId,
        ticket: Ticket,
        result: Result<ProducerReport, Refusal>,
    ) {
        self.send_takeover_response(node, ticket, result.map(|report| TakeoverResponse::Described((&report).into())));
    }

    /// Forwards the core's response to a fence.
    pub(crate) fn on_fence_response(&mut self, node: NodeId, ticket: Ticket, result: Result<Receipt, Refusal>) {
        let response = match result {
            Ok(receipt) => Ok(TakeoverResponse::FenceCommitted(receipt)),
            Err(refusal) if refusal.reason == Reason::ProducerFenced => Ok(TakeoverResponse::Superseded),
            Err(refusal) => Err(refusal),
        };
        self.send_takeover_response(node, ticket, response);
    }

    fn send_takeover_response(&mut self, node: NodeId, ticket: Ticket, response: Result<TakeoverResponse, Refusal>) {
        if let Some((stream, number, _)) = self.application.tickets.remove(&(node, ticket)) {
            self.write(stream, false, Message::TakeoverResponse(number, Box::new(response)));
        }
    }

    /// Handles a response in the application. Refusals are left to the retry timer.
    pub(crate) fn on_takeover_response(&mut self, number: u64, response: &Result<TakeoverResponse, Refusal>) {
        let start = self.application.starts;
        let Some(partition) =
            self.application.last_request.iter().find(|(_, last)| **last == number).map(|(no, _)| *no)
        else {
            return;
        };
        let Ok(response) = response else { return };
        let Some(step) = self.application.takeovers.get_mut(&partition) else { return };
        match step.on_response(response) {
            Ok(None) => self.send_takeover(start, partition),
            Ok(Some(taken)) => self.on_taken_over(start, partition, taken),
            Err(refusal) => {
                let what = format!("the only application could not take over its producer: {refusal}");
                self.check(Err(Violation::new(resume_gaps::NAME, self.now, what)));
            }
        }
    }

    fn on_taken_over(&mut self, start: u64, partition: PartitionNo, taken: TakeoverResult) {
        self.application.takeovers.remove(&partition);
        self.application.last_request.remove(&partition);
        self.application.results.insert(partition, taken);
        let Some((_, routes)) = self.newest_routes.clone() else { return };
        if self.application.results.len() == 1 {
            for other in routes.partitions.keys().copied().filter(|no| *no != partition) {
                self.application.takeovers.insert(other, Takeover::with_session(taken.producer));
                self.send_takeover(start, other);
            }
        }
        if self.application.results.len() < routes.partitions.len() {
            return;
        }
        let mut progress = SourceProgress::new(routes.clone());
        for (no, last) in self.application.results.iter().filter_map(|(no, taken)| Some((*no, taken.last_record?))) {
            let group = routes.partitions[&no].group;
            // Stands in for fetching the committed record.
            let found = self.checkers.offsets.record(group, last.offset).and_then(|value| self.client.content(value));
            progress.set_last_record(
                no,
                (last.offset, last.log_time),
                found.as_ref().map(|(at, key, value)| (*at, Some(key), value)),
            );
        }
        self.coverage.count("producers resumed");
        self.log(format_args!("the application resumes as {}", taken.producer));
        let (mut out, now) = (Vec::new(), self.now);
        let resumed = self.client.resume(now, routes, taken.identity(), &progress, &mut self.rng, &mut out);
        match resumed {
            Ok((skipped, again)) => {
                self.coverage.add("records skipped on resume", skipped);
                self.coverage.add("records sent on resume", again);
            }
            Err(refusal) => self.check(Err(Violation::new(resume_gaps::NAME, now, refusal.to_string()))),
        }
        self.client_effects([out, Vec::new()]);
    }

    /// Checks that every source record is in the log.
    pub(crate) fn check_source(&mut self) {
        let due = self.application.named || (self.mode == Mode::Failovers && self.plan.delivery_timeout.is_none());
        if !due || self.client.buffered_records() > 0 || self.is_starting() {
            return;
        }
        let logs = self.groups.iter().map(|group| self.checkers.offsets.log(*group));
        let in_log = logs.flat_map(BTreeMap::into_values).collect();
        let result = resume_gaps::check(self.now, self.client.sent.iter().map(|sent| &sent.value), &in_log);
        self.check(result);
    }
}
