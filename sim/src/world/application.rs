//! An application with a named producer. It stores nothing; it is killed at any moment, ends by itself with any error, and is
//! started again: then it takes its producer over, and publishes its source from the beginning, but for what the log has (I4).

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

use super::{publish_event, Message, PublishMessage, What, World};
use crate::checker::{gapless, Violation};
use crate::net::Host;
use crate::plan::Mode;

/// Name of its producer.
const NAME: &str = "gw-3";
/// A question that has no answer after so long is asked again, of whoever leads then.
const PATIENCE: Duration = Duration::from_millis(250);
/// It is started again so soon after it ended with an error.
const AGAIN: Duration = Duration::from_millis(20);
/// What a dead process had sent is on its way for so long at most.
const LATE: Duration = Duration::from_millis(3_000);

/// A question to a partition's leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TakeQuestion {
    group: GroupId,
    question: Question,
}

/// The application's start.
#[derive(Debug, Default)]
pub(crate) struct Application {
    /// It has a named producer; else nothing here happens.
    pub(crate) named: bool,
    /// Which start this is: what earlier ones asked for concerns nobody.
    starts: u64,
    steps: BTreeMap<PartitionNo, TakeOver>,
    taken: BTreeMap<PartitionNo, Taken>,
    /// Number of the question that each partition was asked last.
    asked: BTreeMap<PartitionNo, u64>,
    /// By the node's ticket: the stream that it came on, its number, and the partition's group.
    tickets: BTreeMap<(NodeId, Ticket), (u64, u64, GroupId)>,
}

impl<P: Policy> World<P> {
    /// The process is gone; what it has sent may still arrive, and nobody hears the answers.
    pub(crate) fn kill_application(&mut self, down: Duration) {
        self.coverage.count("applications killed");
        self.coverage.count("faults that bit");
        self.client.die();
        self.application.starts += 1;
        self.application.steps.clear();
        self.application.taken.clear();
        self.application.asked.clear();
        self.orphan_streams();
        self.after(down, What::Launch(self.application.starts));
    }

    /// What was sent may still arrive, and nobody hears the answers.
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

    /// It ends by itself when any record is refused or of unknown fate: the next start decides.
    pub(crate) fn end_if_failed(&mut self) {
        if self.client.failed {
            self.coverage.count("applications ended by an error");
            self.kill_application(AGAIN);
        }
    }

    /// It has no producer yet, and is about to have one.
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

    /// Asks the partition's leader, and again if nothing comes of it.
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

    /// Nothing came for a while.
    pub(crate) fn ask_to_take_again(&mut self, start: u64, partition: PartitionNo, number: u64) {
        if self.application.asked.get(&partition) == Some(&number) {
            self.ask_to_take(start, partition);
        }
    }

    /// It arrived at a node.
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

    /// The partition that is being taken over with this ticket, if it is one of these.
    pub(crate) fn takes(&self, node: NodeId, ticket: Ticket) -> Option<GroupId> {
        self.application.tickets.get(&(node, ticket)).map(|(.., group)| *group)
    }

    /// The core answered what is known.
    pub(crate) fn producer_answer(&mut self, node: NodeId, ticket: Ticket, result: Result<ProducerReport, Refusal>) {
        self.take_answer(node, ticket, result.map(|report| Answer::Known((&report).into())));
    }

    /// The core answered a fence.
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

    /// The answer arrived. A refusal is a matter of patience.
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
                let what = format!("the only application was refused its producer: {refusal}");
                self.check(Err(Violation::new(gapless::NAME, self.now, what)));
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
            // Fetching a committed record; what it holds is in the log or nowhere.
            let found = self.checkers.offsets.record(group, last.offset).and_then(|value| self.client.content(value));
            progress.reach(
                no,
                (last.offset, last.log_time),
                found.as_ref().map(|(at, key, value)| (*at, Some(key), value)),
            );
        }
        self.coverage.count("producers resumed");
        self.say(format_args!("the application goes on as {}", taken.producer));
        let (mut out, now) = (Vec::new(), self.now);
        let told = self.client.go_on(now, routes, taken.identity(), &progress, &mut self.chance, &mut out);
        match told {
            Ok((skipped, again)) => {
                self.coverage.add("records not sent again", skipped);
                self.coverage.add("records sent by a later run", again);
            }
            Err(refusal) => self.check(Err(Violation::new(gapless::NAME, now, refusal.to_string()))),
        }
        self.client_effects([out, Vec::new()]);
    }

    /// Everything that the source gave is in the log.
    pub(crate) fn check_source(&mut self) {
        let due = self.application.named || (self.mode == Mode::Failovers && self.plan.deadline.is_none());
        if !due || self.client.waiting() > 0 || self.is_starting() {
            return;
        }
        let logs = self.groups.iter().map(|group| self.checkers.offsets.log(*group));
        let there = logs.flat_map(BTreeMap::into_values).collect();
        let result = gapless::check(self.now, self.client.sent.iter().map(|sent| &sent.value), &there);
        self.check(result);
    }
}
