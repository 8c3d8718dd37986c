//! Workload: looks up and resolves idempotency keys (protocol I8) of records that are in flight, old, or not yet sent.
//! Requests go to any node, and some are duplicated with a long delay. With a short delivery timeout, the workload also
//! resolves every abandoned record.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::node::effect::KeyReport;
use quorate_consensus::node::event::Resolve;
use quorate_consensus::node::NodeEvent;
use quorate_consensus::partition::KeyFate;
use quorate_consensus::policy::Policy;
use quorate_proto::entry::{BatchMeta, KeyToResolve};
use quorate_proto::hash::key_hash;
use quorate_proto::ids::{GroupId, NodeId, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;

use crate::checker::delivery::key_outcomes::Fate;
use crate::checker::liveness::availability;
use crate::model::client::{record_key, Sent};
use crate::model::network::Host;
use crate::time::Instant;
use crate::world::{Message, What, World};

/// Maximum pause between two requests: during faults, and after recovery.
const ASK: (Duration, Duration) = (Duration::from_millis(400), Duration::from_millis(1_200));
/// Share of requests that resolve instead of only looking up, per mille.
const DECIDES: u64 = 400;
/// Maximum delay of a duplicated request.
const LATE: Duration = Duration::from_millis(4_000);
/// Deadline of a resolve request at the node.
const PATIENCE: Duration = Duration::from_secs(5);

/// Interval between rounds of resolving abandoned records.
const DECIDE_EVERY: Duration = Duration::from_millis(100);
/// Maximum number of abandoned records resolved per round.
const DECIDE_AT_ONCE: usize = 1_024;

/// A lookup or resolve request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyQuestion {
    group: GroupId,
    /// The value, which identifies the record.
    value: Bytes,
    key: Bytes,
    /// Creation time of the key.
    made: LogTime,
    /// Resolve the key instead of only looking it up.
    decide: bool,
}

/// Key requests in flight.
#[derive(Debug, Default)]
pub(crate) struct Questions {
    /// Each request and its start time, by request ID.
    asked: BTreeMap<u64, (KeyQuestion, Instant)>,
    /// Stream and request ID of each request at a node, by ticket.
    tickets: BTreeMap<(NodeId, Ticket), (u64, u64)>,
    /// Abandoned records with an unknown outcome, by value.
    undecided: BTreeMap<Bytes, Sent>,
}

impl Questions {
    /// Registers an abandoned record, to be resolved.
    pub(crate) fn given_up(&mut self, sent: Sent) {
        self.undecided.insert(sent.value.clone(), sent);
    }

    /// Returns true if no outcome is unknown.
    pub(crate) fn all_decided(&self) -> bool {
        self.undecided.is_empty()
    }
}

impl<P: Policy> World<P> {
    /// Sends one request and schedules the next.
    pub(crate) fn ask_key(&mut self) {
        if self.now >= self.plan.stop {
            return;
        }
        let pause = self.chance.span(Duration::from_millis(50), self.slowest(ASK));
        self.after(pause, What::AskKey);
        let Some(question) = self.choose_key() else { return };
        if self.chance.one_in(100) {
            let late = self.chance.span(Duration::from_millis(500), LATE);
            self.after(late, What::AskAgain(Box::new(question.clone())));
        }
        self.ask_about(question);
    }

    fn choose_key(&mut self) -> Option<KeyQuestion> {
        let decide = self.chance.one_in(DECIDES);
        let (record_key, sent) = self.client.pick(self.now, decide, &mut self.chance)?;
        self.question(&record_key, sent, decide)
    }

    /// Resolves some abandoned records and schedules the next round.
    pub(crate) fn decide_given_up(&mut self) {
        self.after(DECIDE_EVERY, What::Decide);
        let some = self.questions.undecided.values().take(DECIDE_AT_ONCE);
        let questions = some.filter_map(|sent| self.question(&record_key(&sent.value), sent.clone(), true));
        for question in questions.collect::<Vec<_>>() {
            self.ask_about(question);
        }
    }

    /// Checks at the end of a run that every abandoned record was resolved.
    pub(crate) fn check_decided(&mut self) {
        let result = availability::decided(self.now, self.questions.undecided.keys());
        self.check(result);
    }

    fn question(&self, record_key: &str, sent: Sent, decide: bool) -> Option<KeyQuestion> {
        let key = sent.idempotency_key?;
        let (_, routes) = self.newest_routes.as_ref()?;
        let partition = routes.partition_of(Some(record_key.as_bytes()), Some(&key))?;
        Some(KeyQuestion { group: self.group_of(partition)?, value: sent.value, key, made: sent.made, decide })
    }

    pub(crate) fn ask_about(&mut self, question: KeyQuestion) {
        let known = self.checkers.serving.holder(self.now, question.group);
        let nodes = self.data_nodes();
        let node = match known {
            Some(node) if self.chance.one_in(800) => node,
            _ => *self.chance.pick(nodes),
        };
        let (a, b) = (Host::Reader, Host::Node(node.0));
        let Some(stream) = self.streams.values().find(|s| s.a == a && s.b == b).map(|s| s.id) else { return };
        let number = self.fresh_id();
        self.questions.asked.insert(number, (question.clone(), self.now));
        self.write(stream, true, Message::Key(number, Box::new(question)));
    }

    /// Delivers a request to a node.
    pub(crate) fn key_asked(&mut self, node: NodeId, stream: u64, number: u64, question: &KeyQuestion) {
        let (ticket, group) = (Ticket(self.fresh_id()), question.group);
        self.questions.tickets.insert((node, ticket), (stream, number));
        let asked = KeyToResolve { key: key_hash(&question.key), created_at: question.made };
        let event = if question.decide {
            let deadline = self.nodes[&node].clock.read(self.now) + PATIENCE;
            NodeEvent::Resolve(Resolve { ticket, group, asked, meta: BatchMeta::default(), deadline })
        } else {
            NodeEvent::Outcome { ticket, group, asked }
        };
        self.post_to_node(node, event);
    }

    /// Returns the group if `ticket` belongs to a read-only lookup.
    pub(crate) fn only_looks(&self, node: NodeId, ticket: Ticket) -> Option<GroupId> {
        let (_, number) = self.questions.tickets.get(&(node, ticket))?;
        let (question, _) = self.questions.asked.get(number)?;
        (!question.decide).then_some(question.group)
    }

    /// Forwards the core's response.
    pub(crate) fn key_answer(&mut self, node: NodeId, ticket: Ticket, result: Result<KeyReport, Refusal>) {
        if let Some((stream, number)) = self.questions.tickets.remove(&(node, ticket)) {
            self.write(stream, false, Message::KeyAnswer(number, Box::new(result)));
        }
    }

    /// Handles a response in the application.
    pub(crate) fn key_answered(&mut self, number: u64, result: &Result<KeyReport, Refusal>) {
        let Some((question, began)) = self.questions.asked.remove(&number) else { return };
        let KeyQuestion { group, value, decide, .. } = question;
        let Ok(report) = result else {
            self.coverage.count("key requests refused");
            return;
        };
        let told = match report.fate {
            KeyFate::Committed(offset, _) => Fate::Committed(offset),
            KeyFate::Void => Fate::Void,
            KeyFate::Unseen => Fate::Unseen,
            KeyFate::Forgotten => {
                self.coverage.count("lookups outside the key window");
                let result = self.may_forget(&format!("the outcome of {value:?}"));
                return self.check(result);
            }
        };
        self.say(format_args!("lookup of {value:?} in {group} returns {told:?}"));
        self.coverage.count(match (decide, told) {
            (true, Fate::Void) => "keys voided",
            (true, _) => "keys resolved as committed",
            (false, _) => "outcomes looked up",
        });
        if told != Fate::Unseen && self.questions.undecided.remove(&value).is_some() {
            self.coverage.count(if told == Fate::Void { "abandoned and voided" } else { "abandoned and committed" });
        }
        let result = self.checkers.fates.told(self.now, group, &value, (began, told));
        self.check(result);
    }
}
