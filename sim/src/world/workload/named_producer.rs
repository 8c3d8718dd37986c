//! Workload: a stateless application with a named producer (protocol I4). It can be killed at any time and exits on any
//! error. After a restart, it takes over its producer and publishes the source records that are not in the log.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::core::takeover::{Answer, Question, TakeOver, Taken};
use quorate_client::core::Progress;
use quorate_consensus::node::effect::ProducerReport;
use quorate_consensus::node::NodeEvent;
use quorate_consensus::policy::Policy;
use quorate_proto::hash::named_producer;
use quorate_proto::ids::{GroupId, NodeId, PartitionNo, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::Receipt;

use crate::checker::delivery::resume_gaps;
use crate::checker::Violation;
use crate::model::network::Host;
use crate::plan::Mode;
use crate::world::{publish_event, Message, PublishMessage, What, World};

/// Name of its producer.
const NAME: &str = "gw-3";
/// Resend a request to the current leader after this time without a response.
const PATIENCE: Duration = Duration::from_millis(250);
/// Restart delay after an exit on error.
const AGAIN: Duration = Duration::from_millis(20);
/// Maximum time that the requests of a dead process remain in flight.
const LATE: Duration = Duration::from_millis(3_000);

/// A takeover request to a partition's leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TakeQuestion {
    group: GroupId,
    question: Question,
}

/// Startup state of the application.
#[derive(Debug, Default)]
pub(crate) struct Application {
    /// The application has a named producer. Otherwise this workload is inactive.
    pub(crate) named: bool,
    /// Number of the current start. Timers and responses of earlier starts are ignored.
    starts: u64,
    steps: BTreeMap<PartitionNo, TakeOver>,
    taken: BTreeMap<PartitionNo, Taken>,
    /// ID of the latest request to each partition.
    asked: BTreeMap<PartitionNo, u64>,
    /// Stream, request ID and group of each request at a node, by ticket.
    tickets: BTreeMap<(NodeId, Ticket), (u64, u64, GroupId)>,
}

impl<P: Policy> World<P> {
    /// Kills the application. Its requests may still arrive, but the responses are dropped.
    pub(crate) fn kill_application(&mut self, down: Duration) {
        self.coverage.count("applications killed");
        self.coverage.count("effective faults");
        self.client.die();
        self.application.starts += 1;
        self.application.steps.clear();
        self.application.taken.clear();
        self.application.asked.clear();
        self.orphan_streams();
        self.after(down, What::Launch(self.application.starts));
    }

    /// Detaches the client's streams. Requests in flight may still arrive, but the responses are dropped.
    pub(crate) fn orphan_streams(&mut self) {
        let mut orphans = Vec::new();
        for stream in self.streams.values_mut().filter(|stream| stream.a == Host::Client) {
            stream.a = Host::Reader;
            orphans.push(stream.id);
        }
        for stream in orphans {
            let late = self.chance.span(Duration::from_millis(1), LATE);
            self.after(late, What::Close(stream));
        }
    }

    /// Exits if any record was refused or is unresolved. The next session settles it.
    pub(crate) fn end_if_failed(&mut self) {
        if self.client.failed {
            self.coverage.count("application exits on error");
            self.kill_application(AGAIN);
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
            self.after(PATIENCE, What::Launch(start));
            return;
        };
        let lowest = routes.partitions.keys().next().copied().unwrap_or_default();
        self.application.steps.insert(lowest, TakeOver::begin(named_producer(routes.id, NAME)));
        self.ask_to_take(start, lowest);
    }

    /// Sends the partition's next takeover request to its leader, and schedules a retry.
    pub(crate) fn ask_to_take(&mut self, start: u64, partition: PartitionNo) {
        if start != self.application.starts {
            return;
        }
        let Some(question) = self.application.steps.get(&partition).map(TakeOver::question) else { return };
        let number = self.fresh_id();
        self.application.asked.insert(partition, number);
        self.after(PATIENCE, What::AskToTake(start, partition, number));
        let route = self.newest_routes.as_ref().and_then(|(_, routes)| routes.partitions.get(&partition).copied());
        let Some((group, Some(leader))) = route.map(|route| (route.group, route.leader)) else { return };
        let (a, b) = (Host::Reader, Host::Node(leader.0));
        let Some(stream) = self.streams.values().find(|s| s.a == a && s.b == b).map(|s| s.id) else { return };
        self.write(stream, true, Message::Take(number, Box::new(TakeQuestion { group, question })));
    }

    /// Retries a request that got no response.
    pub(crate) fn ask_to_take_again(&mut self, start: u64, partition: PartitionNo, number: u64) {
        if self.application.asked.get(&partition) == Some(&number) {
            self.ask_to_take(start, partition);
        }
    }

    /// Delivers a takeover request to a node.
    pub(crate) fn take_asked(&mut self, node: NodeId, stream: u64, number: u64, asked: TakeQuestion) {
        let (ticket, group) = (Ticket(self.fresh_id()), asked.group);
        self.application.tickets.insert((node, ticket), (stream, number, group));
        let event = match asked.question {
            Question::Known(producer) => NodeEvent::DescribeProducer { ticket, group, producer },
            Question::Fence(batch) => {
                let deadline = self.nodes[&node].clock.read(self.now) + PATIENCE;
                publish_event(ticket, &PublishMessage::alone(group, batch), deadline)
            }
        };
        self.post_to_node(node, event);
    }

    /// Returns the group if `ticket` belongs to a takeover request.
    pub(crate) fn takes(&self, node: NodeId, ticket: Ticket) -> Option<GroupId> {
        self.application.tickets.get(&(node, ticket)).map(|(.., group)| *group)
    }

    /// Forwards the core's response to `DescribeProducer`.
    pub(crate) fn producer_answer(&mut self, node: NodeId, ticket: Ticket, result: Result<ProducerReport, Refusal>) {
        self.take_answer(node, ticket, result.map(|report| Answer::Known((&report).into())));
    }

    /// Forwards the core's response to a fence.
    pub(crate) fn fence_answer(&mut self, node: NodeId, ticket: Ticket, result: Result<Receipt, Refusal>) {
        let answer = match result {
            Ok(receipt) => Ok(Answer::Fenced(receipt)),
            Err(refusal) if refusal.reason == Reason::ProducerFenced => Ok(Answer::TakenOver),
            Err(refusal) => Err(refusal),
        };
        self.take_answer(node, ticket, answer);
    }

    fn take_answer(&mut self, node: NodeId, ticket: Ticket, answer: Result<Answer, Refusal>) {
        if let Some((stream, number, _)) = self.application.tickets.remove(&(node, ticket)) {
            self.write(stream, false, Message::Taken(number, Box::new(answer)));
        }
    }

    /// Handles a response in the application. Refusals are left to the retry timer.
    pub(crate) fn take_answered(&mut self, number: u64, answer: &Result<Answer, Refusal>) {
        let start = self.application.starts;
        let Some(partition) = self.application.asked.iter().find(|(_, last)| **last == number).map(|(no, _)| *no)
        else {
            return;
        };
        let Ok(answer) = answer else { return };
        let Some(step) = self.application.steps.get_mut(&partition) else { return };
        match step.answered(answer) {
            Ok(None) => self.ask_to_take(start, partition),
            Ok(Some(taken)) => self.taken(start, partition, taken),
            Err(refusal) => {
                let what = format!("the only application could not take over its producer: {refusal}");
                self.check(Err(Violation::new(resume_gaps::NAME, self.now, what)));
            }
        }
    }

    fn taken(&mut self, start: u64, partition: PartitionNo, taken: Taken) {
        self.application.steps.remove(&partition);
        self.application.asked.remove(&partition);
        self.application.taken.insert(partition, taken);
        let Some((_, routes)) = self.newest_routes.clone() else { return };
        if self.application.taken.len() == 1 {
            for other in routes.partitions.keys().copied().filter(|no| *no != partition) {
                self.application.steps.insert(other, TakeOver::go_on(taken.producer));
                self.ask_to_take(start, other);
            }
        }
        if self.application.taken.len() < routes.partitions.len() {
            return;
        }
        let mut progress = Progress::new(routes.clone());
        for (no, last) in self.application.taken.iter().filter_map(|(no, taken)| Some((*no, taken.last?))) {
            let group = routes.partitions[&no].group;
            // Stands in for fetching the committed record.
            let found = self.checkers.offsets.record(group, last.offset).and_then(|value| self.client.content(value));
            progress.reach(
                no,
                (last.offset, last.log_time),
                found.as_ref().map(|(at, key, value)| (*at, Some(key), value)),
            );
        }
        self.coverage.count("producers resumed");
        self.say(format_args!("the application resumes as {}", taken.producer));
        let (mut out, now) = (Vec::new(), self.now);
        let told = self.client.go_on(now, routes, taken.identity(), &progress, &mut self.chance, &mut out);
        match told {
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
        let due = self.application.named || (self.mode == Mode::Failovers && self.plan.deadline.is_none());
        if !due || self.client.waiting() > 0 || self.is_starting() {
            return;
        }
        let logs = self.groups.iter().map(|group| self.checkers.offsets.log(*group));
        let there = logs.flat_map(BTreeMap::into_values).collect();
        let result = resume_gaps::check(self.now, self.client.sent.iter().map(|sent| &sent.value), &there);
        self.check(result);
    }
}
