//! Tests of one member against a `model` of its partitions. The tests themselves play the observers.

mod failures;
mod gaps;
mod limits;
mod model;
mod progress;
mod random;
mod sessions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ids::{ClusterId, MemberId, Offset, PartitionNo, RaftGroupId, Term, Ticket, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::dead_letter::DeadLetter;
use super::*;
use crate::core::routes::{PartitionRoute, TopicRoutes};
use crate::core::start_at::StartAt;

const P0: PartitionNo = PartitionNo(0);
const P1: PartitionNo = PartitionNo(1);
const SECOND: Duration = Duration::from_secs(1);

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn refusal(reason: Reason) -> Refusal {
    Refusal::new(reason, "refused", "test", "none")
}

fn config() -> GroupConfig {
    GroupConfig { start_at: Some(StartAt::Earliest), ..GroupConfig::default() }
}

fn offsets(deliveries: &[Delivery]) -> Vec<u64> {
    deliveries.iter().map(|delivery| delivery.record().offset.get()).collect()
}

/// A member, its shell and its cluster.
struct Rig {
    core: GroupCore,
    config: GroupConfig,
    now: BootTime,
    partitions: Vec<model::Partition>,
    requests: BTreeMap<RequestId, Request>,
    /// Requests that it accepts get no response.
    stuck: fn(&Request) -> bool,
    /// The open streams, with their addresses and unanswered heartbeats.
    streams: BTreeMap<StreamId, (String, Option<u64>)>,
    /// The observer that answers heartbeats.
    observer: &'static str,
    heartbeat: v1::MemberHeartbeat,
    grants: Vec<v1::Grant>,
    epoch: u64,
    events: Vec<GroupEvent>,
    settled: BTreeMap<Ticket, Result<(), Reason>>,
    closed: Option<Result<(), Reason>>,
    /// The dead-letter topic, by idempotency key.
    dead_letters: BTreeMap<Bytes, DeadLetter>,
}

impl Rig {
    /// A member that owns one partition per string. Each character is the key of a record, and `-` means none.
    fn new(config: GroupConfig, logs: &[&str]) -> Self {
        let mut rig = Self {
            core: Self::member(&config, logs.len(), 0),
            config,
            now: BootTime::ZERO + SECOND,
            partitions: logs.iter().map(|_| model::Partition::default()).collect(),
            requests: BTreeMap::new(),
            stuck: |_| false,
            streams: BTreeMap::new(),
            observer: "a",
            heartbeat: v1::MemberHeartbeat::default(),
            grants: Vec::new(),
            epoch: 0,
            events: Vec::new(),
            settled: BTreeMap::new(),
            closed: None,
            dead_letters: BTreeMap::new(),
        };
        for (partition, log) in rig.partitions.iter_mut().zip(logs).filter(|(_, log)| !log.is_empty()) {
            partition.append(log.chars().map(|key| key.to_string().replace('-', "")), 1);
        }
        rig.grant_all();
        rig
    }

    fn member(config: &GroupConfig, partitions: usize, seed: u64) -> GroupCore {
        let route = PartitionRoute { group: RaftGroupId(2), leader: None, epoch: Term(1), handed_over: false };
        let routes = (0..partitions as u32).map(|number| (PartitionNo(number), route)).collect();
        let topic = Arc::new(TopicRoutes::round_robin(TopicId(1), "default/orders", routes));
        let mut core = GroupCore::new(config.clone(), "g".parse().unwrap(), topic, ClusterId(1), MemberId(1), seed);
        core.on_observers("a", &["a", "b", "c"].map(str::to_owned));
        core
    }

    /// Replaces the member by a new one, which gets all partitions.
    fn crash(&mut self) {
        self.core = Self::member(&self.config, self.partitions.len(), self.epoch);
        self.requests.clear();
        self.streams.clear();
        self.settled.clear();
        self.events.clear();
        self.closed = None;
        self.grant_all();
    }

    fn grant_all(&mut self) {
        (0..self.partitions.len() as u32).for_each(|number| self.grant(PartitionNo(number)));
    }

    /// The member learns of grants and revocations with the next response to a heartbeat.
    fn grant(&mut self, partition: PartitionNo) {
        self.revoke(partition);
        self.grants.push(v1::Grant { partition: partition.get(), epoch: self.epoch, ..Default::default() });
    }

    fn revoke(&mut self, partition: PartitionNo) {
        self.epoch += 1;
        self.grants.retain(|grant| grant.partition != partition.get());
    }

    /// Polls the core if it is due, as the shell does.
    fn poll(&mut self) {
        for round in 0.. {
            if self.core.deadline() > self.now {
                return;
            }
            assert!(round < 5, "the core keeps asking to be polled");
            self.core.poll(self.now).into_iter().for_each(|effect| self.execute(effect));
        }
    }

    fn execute(&mut self, effect: Effect) {
        match effect {
            Effect::OpenStream { stream, address, heartbeat } => {
                self.streams.insert(stream, (address, None));
                self.execute(Effect::Heartbeat(stream, heartbeat));
            }
            Effect::Heartbeat(stream, heartbeat) => {
                self.streams.get_mut(&stream).unwrap().1 = Some(heartbeat.sequence);
                self.heartbeat = heartbeat;
            }
            Effect::CloseStream(stream) => drop(self.streams.remove(&stream)),
            Effect::Request(id, request) => drop(self.requests.insert(id, request)),
            Effect::Cancel(id) => drop(self.requests.remove(&id)),
            Effect::Settled(ticket, outcome) => {
                assert_eq!(self.settled.insert(ticket, outcome.map_err(|refusal| refusal.reason)), None);
            }
            Effect::Event(event) => self.events.push(event),
            Effect::Joined => {}
            Effect::Closed(outcome) => self.closed = Some(outcome.map_err(|refusal| refusal.reason)),
        }
    }

    fn answer_heartbeat(&mut self) -> bool {
        let stream = self.streams.iter_mut().find(|(_, (address, _))| address == self.observer);
        let Some((id, heartbeat_sequence)) = stream.and_then(|(id, (_, sent))| Some((*id, sent.take()?))) else {
            return false;
        };
        let (group_epoch, grants) = (self.epoch, self.grants.clone());
        let assignment = v1::MemberAssignment { group_epoch, grants, heartbeat_sequence, ..Default::default() };
        self.core.on_stream(self.now, id, Ok(assignment));
        true
    }

    fn end_streams(&mut self, reason: Reason) {
        for id in self.streams.keys() {
            self.core.on_stream(self.now, *id, Err(refusal(reason)));
        }
        self.poll();
    }

    /// Executes a request at the server, without responding.
    fn serve(&mut self, id: RequestId) -> Option<Result<Response, Refusal>> {
        let request = self.requests.get(&id).filter(|request| !(self.stuck)(request))?;
        if let Request::DeadLetter { id, letter } = request {
            let key = letter.to_record(TopicId(1), *id).content.idempotency_key.unwrap();
            self.dead_letters.entry(key).or_insert_with(|| (**letter).clone());
        }
        self.partitions[id.partition.get() as usize].handle(request, self.now)
    }

    fn respond(&mut self, id: RequestId, response: Result<Response, Refusal>) {
        self.requests.remove(&id);
        self.core.on_response(self.now, id, response);
    }

    /// Exchanges messages until nothing is left to do at this time.
    fn run(&mut self) {
        loop {
            self.poll();
            let ids: Vec<RequestId> = self.requests.keys().copied().collect();
            match ids.into_iter().find_map(|id| Some((id, self.serve(id)?))) {
                Some((id, response)) => self.respond(id, response),
                None if self.answer_heartbeat() => {}
                None => return,
            }
        }
    }

    fn pass(&mut self, duration: Duration) {
        let end = self.now + duration;
        self.run();
        while self.now < end {
            self.now = self.core.deadline().min(end);
            self.run();
        }
    }

    /// What a waiting application receives without time passing.
    fn next(&mut self) -> Option<Result<Delivery, Reason>> {
        for _ in 0..100 {
            match self.core.next(self.now) {
                Poll::Ready(next) => return next.map(|next| next.map_err(|refusal| refusal.reason)),
                Poll::Pending => self.run(),
            }
        }
        None
    }

    fn take(&mut self) -> Delivery {
        self.next().expect("a delivery").expect("no error")
    }

    fn take_all(&mut self) -> Vec<Delivery> {
        std::iter::from_fn(|| self.next()).map(Result::unwrap).collect()
    }

    fn error(&mut self) -> Option<Reason> {
        self.next().map(|next| next.expect_err("no delivery"))
    }

    fn ack(&mut self, delivery: Delivery) -> Commit {
        self.core.ack(self.now, delivery)
    }

    fn ack_all(&mut self, deliveries: Vec<Delivery>) {
        deliveries.into_iter().for_each(|delivery| drop(self.ack(delivery)));
        self.run();
    }

    fn nack(&mut self, delivery: Delivery, delay: impl Into<Option<Duration>>) -> Commit {
        self.core.nack(self.now, delivery, delay.into(), "failed")
    }

    fn outcome(&mut self, commit: &Commit) -> Option<Result<(), Reason>> {
        self.run();
        match commit {
            Commit::Pending(ticket) => self.settled.get(ticket).copied(),
            Commit::Done(outcome) => Some(outcome.clone().map_err(|refusal| refusal.reason)),
        }
    }

    fn progress(&mut self) -> &mut model::Progress {
        self.run();
        &mut self.partitions[0].progress
    }

    fn take_events(&mut self) -> Vec<GroupEvent> {
        self.run();
        std::mem::take(&mut self.events)
    }
}

fn is_commit(request: &Request) -> bool {
    matches!(request, Request::Commit(_))
}
