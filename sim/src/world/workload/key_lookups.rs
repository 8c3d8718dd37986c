//! Workload: looks up and resolves idempotency keys (protocol I8) of records that are in flight, old, or not yet sent.
//! Requests go to any node, and some are duplicated with a long delay. With a short delivery timeout, the workload also
//! resolves every abandoned record.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_node_core::node::effect::KeyReport;
use quorate_node_core::node::event::Resolve;
use quorate_node_core::node::NodeEvent;
use quorate_node_core::partition::KeyStatus;
use quorate_proto::entry::{BatchMeta, KeyToResolve};
use quorate_proto::hash::key_hash;
use quorate_proto::ids::{NodeId, RaftGroupId, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;

use crate::checker::delivery::key_outcomes::{check_across_recovery, ReportedOutcome, LOST_KEY, RECOVERED_VOIDS};
use crate::checker::liveness::availability;
use crate::model::client::{record_key, SentRecord};
use crate::model::network::Host;
use crate::time::Instant;
use crate::world::payload::KeyRequest;
use crate::world::{Event, Message, World};

/// Maximum pause between two requests: during faults, and after recovery.
const LOOKUP_INTERVAL: (Duration, Duration) = (Duration::from_millis(400), Duration::from_millis(1_200));
/// Share of requests that resolve instead of only looking up, per mille.
const RESOLVE_PER_MILLE: u64 = 400;
/// In a recovered topic: share of requests about a key of the lost cluster, per mille.
const OLD_KEY_PER_MILLE: u64 = 300;
/// Maximum delay of a duplicated request.
const MAX_DUPLICATE_DELAY: Duration = Duration::from_millis(4_000);
/// Deadline of a resolve request at the node.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between rounds of resolving abandoned records.
const RESOLVE_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of abandoned records resolved per round.
const RESOLVE_BATCH: usize = 1_024;

/// Key requests in flight.
#[derive(Debug, Default)]
pub(crate) struct KeyRequests {
    /// Each request and its start time, by request ID.
    in_flight: BTreeMap<u64, (KeyRequest, Instant)>,
    /// Stream and request ID of each request at a node, by ticket.
    tickets: BTreeMap<(NodeId, Ticket), (u64, u64)>,
    /// Abandoned records with an unknown outcome, by value.
    unresolved: BTreeMap<Bytes, SentRecord>,
}

impl KeyRequests {
    /// Registers an abandoned record, to be resolved.
    pub(crate) fn add_abandoned(&mut self, sent: SentRecord) {
        self.unresolved.insert(sent.value.clone(), sent);
    }

    /// Returns true if no outcome is unknown.
    pub(crate) fn all_resolved(&self) -> bool {
        self.unresolved.is_empty()
    }
}

impl World {
    /// Sends one request and schedules the next.
    pub(crate) fn look_up_key(&mut self) {
        if self.now >= self.plan.stop {
            return;
        }
        let pause = self.rng.duration(Duration::from_millis(50), self.max_interval(LOOKUP_INTERVAL));
        self.after(pause, Event::LookUpKey);
        let Some(request) = self.choose_key() else { return };
        if self.rng.per_mille(100) {
            let late = self.rng.duration(Duration::from_millis(500), MAX_DUPLICATE_DELAY);
            self.after(late, Event::DuplicateKeyRequest(Box::new(request.clone())));
        }
        self.send_key_request(request);
    }

    fn choose_key(&mut self) -> Option<KeyRequest> {
        let resolve = self.rng.per_mille(RESOLVE_PER_MILLE);
        let (record_key, sent) = self.client.pick(self.now, resolve, &mut self.rng)?;
        let request = self.key_request(&record_key, sent, resolve)?;
        if self.is_recovered() && self.rng.per_mille(OLD_KEY_PER_MILLE) {
            let key = Bytes::from(*self.rng.pick(&[LOST_KEY, RECOVERED_VOIDS[0], RECOVERED_VOIDS[1]]));
            return Some(KeyRequest { key, key_created_at: LogTime::ZERO, ..request });
        }
        Some(request)
    }

    /// Resolves some abandoned records and schedules the next round.
    pub(crate) fn resolve_abandoned(&mut self) {
        self.after(RESOLVE_INTERVAL, Event::ResolveAbandoned);
        let some = self.key_requests.unresolved.values().take(RESOLVE_BATCH);
        let requests = some.filter_map(|sent| self.key_request(&record_key(&sent.value), sent.clone(), true));
        for request in requests.collect::<Vec<_>>() {
            self.send_key_request(request);
        }
    }

    /// Checks at the end of a run that every abandoned record was resolved.
    pub(crate) fn check_resolved(&mut self) {
        let result = availability::check_resolved(self.now, self.key_requests.unresolved.keys());
        self.check(result);
    }

    fn key_request(&self, record_key: &str, sent: SentRecord, resolve: bool) -> Option<KeyRequest> {
        let key = sent.idempotency_key?;
        let (_, routes) = self.newest_routes.as_ref()?;
        let partition = routes.partition_of(Some(record_key.as_bytes()), Some(&key))?;
        Some(KeyRequest {
            group: self.group_of(partition)?,
            value: sent.value,
            key,
            key_created_at: sent.key_created_at,
            resolve,
        })
    }

    pub(crate) fn send_key_request(&mut self, request: KeyRequest) {
        let known = self.checkers.serving.holder(self.now, request.group);
        let nodes = self.data_nodes();
        let node = match known {
            Some(node) if self.rng.per_mille(800) => node,
            _ => *self.rng.pick(nodes),
        };
        let (a, b) = (Host::Reader, Host::Node(node.0));
        let Some(stream) = self.streams.values().find(|s| s.dialer == a && s.acceptor == b).map(|s| s.id) else {
            return;
        };
        let number = self.fresh_id();
        self.key_requests.in_flight.insert(number, (request.clone(), self.now));
        self.write(stream, true, Message::Key(number, Box::new(request)));
    }

    /// Delivers a request to a node.
    pub(crate) fn on_key_request(&mut self, node: NodeId, stream: u64, number: u64, request: &KeyRequest) {
        let (ticket, group) = (Ticket(self.fresh_id()), request.group);
        self.key_requests.tickets.insert((node, ticket), (stream, number));
        let asked = KeyToResolve { key: key_hash(&request.key), created_at: request.key_created_at };
        let event = if request.resolve {
            let deadline = self.nodes[&node].clock.read(self.now) + RESOLVE_TIMEOUT;
            NodeEvent::Resolve(Resolve { ticket, group, key: asked, meta: BatchMeta::default(), deadline })
        } else {
            NodeEvent::ReadKeyOutcome { ticket, group, key: asked }
        };
        self.post_to_node(node, event);
    }

    /// Returns the group if `ticket` belongs to a read-only lookup.
    pub(crate) fn lookup_group(&self, node: NodeId, ticket: Ticket) -> Option<RaftGroupId> {
        let (_, number) = self.key_requests.tickets.get(&(node, ticket))?;
        let (request, _) = self.key_requests.in_flight.get(number)?;
        (!request.resolve).then_some(request.group)
    }

    /// Forwards the core's response.
    pub(crate) fn send_key_response(&mut self, node: NodeId, ticket: Ticket, result: Result<KeyReport, Refusal>) {
        if let Some((stream, number)) = self.key_requests.tickets.remove(&(node, ticket)) {
            self.write(stream, false, Message::KeyResponse(number, Box::new(result)));
        }
    }

    /// Handles a response in the application.
    pub(crate) fn on_key_response(&mut self, number: u64, result: &Result<KeyReport, Refusal>) {
        let Some((request, began)) = self.key_requests.in_flight.remove(&number) else { return };
        let KeyRequest { group, value, key, resolve, .. } = request;
        let Ok(report) = result else {
            self.coverage.count("key requests refused");
            return;
        };
        if let Some(result) = check_across_recovery(self.now, &key, report.outcome) {
            self.coverage.count("lookups of a lost cluster's keys");
            return self.check(result);
        }
        let outcome = match report.outcome {
            KeyStatus::Committed(offset, _) => ReportedOutcome::Committed(offset),
            KeyStatus::Void => ReportedOutcome::Void,
            KeyStatus::Unseen => ReportedOutcome::Unseen,
            KeyStatus::MayBeLost => {
                // It cannot be resolved. It must not hide an outcome that this cluster has reported.
                self.key_requests.unresolved.remove(&value);
                ReportedOutcome::Unseen
            }
            KeyStatus::Evicted => {
                self.coverage.count("lookups outside the key window");
                let result = self.check_may_expire(&format!("the outcome of {value:?}"));
                return self.check(result);
            }
        };
        self.log(format_args!("lookup of {value:?} in {group} returns {outcome:?}"));
        self.coverage.count(match (resolve, outcome) {
            (true, ReportedOutcome::Void) => "keys voided",
            (true, _) => "keys resolved as committed",
            (false, _) => "outcomes looked up",
        });
        if outcome != ReportedOutcome::Unseen && self.key_requests.unresolved.remove(&value).is_some() {
            self.coverage.count(if outcome == ReportedOutcome::Void {
                "abandoned and voided"
            } else {
                "abandoned and committed"
            });
        }
        let result = self.checkers.key_outcomes.reported(self.now, group, &value, (began, outcome));
        self.check(result);
    }
}
