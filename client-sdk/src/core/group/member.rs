//! [`GroupCore`]: routes a member's events to its session and to the partitions that it owns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::groups::{GroupName, SLOW_DELIVERIES_MAX};
use quorate_proto::ids::{ClusterId, MemberId, Offset, PartitionNo};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::config::GroupConfig;
use super::context::Context;
use super::delivery::Delivery;
use super::effect::{Commit, Effect, RequestId, Response, StreamId};
use super::event::{GroupEvent, PartitionStatus};
use super::partition::{Departure, End, Outcome, Partition};
use super::session::{Session, StreamEnd};
use crate::core::routes::TopicRoutes;
use crate::core::start_at::StartAt;

/// The longest time from [`GroupCore::close`] to [`Effect::Closed`].
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time from [`GroupCore::abort`] to [`Effect::Closed`].
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A partition delivers this many records in a row before the next one has its turn.
const BURST: u32 = 64;
/// How long one partition's count-first delivery keeps the other partitions from starting theirs.
const COUNT_FIRST_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Joining,
    Running,
    /// The member is releasing its partitions, and keeps its session meanwhile.
    Closing,
    /// The member has left the group, and is still trying to commit.
    Aborting,
    Closed,
}

/// One member of a consumer group, without IO.
///
/// The shell calls [`Self::on_observers`] first. After every call, it reads [`Self::deadline`], calls [`Self::poll`] at
/// that time, and executes the effects. Any call may make [`Self::next`] ready.
#[derive(Debug)]
pub struct GroupCore {
    cx: Context,
    session: Session,
    phase: Phase,
    /// The latest assignment.
    granted: BTreeMap<PartitionNo, v1::Grant>,
    /// The highest epoch claimed so far. A second claim with it would reuse the sequence numbers of its commits.
    claimed: BTreeMap<PartitionNo, u64>,
    partitions: BTreeMap<PartitionNo, Partition>,
    paused: BTreeSet<PartitionNo>,
    /// The partition whose turn it is to deliver, and how many records it has delivered in this turn.
    turn: (PartitionNo, u32),
    /// The partition that is committing a delivery before handing it out, and until when the others wait. Otherwise a
    /// record that crashes the process would also use up the attempts of records that were never handed out.
    counting_first: Option<(PartitionNo, BootTime)>,
    /// The slow deliveries in the last heartbeat.
    slow: BTreeSet<(u32, u64)>,
    /// The error that has ended the member, until the application has seen it.
    fatal: Option<Refusal>,
    /// Why acknowledgements were lost while the member ended.
    uncommitted: Option<Refusal>,
    /// No partition needs [`Self::poll`] before this time.
    partitions_due: BootTime,
}

impl GroupCore {
    /// Creates a member. `member` and `seed` must be random, and `config` must be valid.
    #[must_use]
    pub fn new(
        config: GroupConfig,
        group: GroupName,
        topic: Arc<TopicRoutes>,
        cluster: ClusterId,
        member: MemberId,
        seed: u64,
    ) -> Self {
        let identity = v1::MemberIdentity {
            kafka_coordinator: 0,
            group: group.to_string(),
            topic: topic.name.to_string(),
            topic_id: Bytes::copy_from_slice(&topic.id.to_bytes()),
            member_id: Bytes::copy_from_slice(&member.to_bytes()),
            name: config.member_name.clone(),
            revoke_timeout_ms: u32::try_from(config.revoke_timeout.as_millis()).unwrap_or(u32::MAX),
            cluster_id: cluster.to_string(),
        };
        Self {
            cx: Context::new(config, group, topic, cluster, seed),
            session: Session::new(identity),
            phase: Phase::Joining,
            granted: BTreeMap::new(),
            claimed: BTreeMap::new(),
            partitions: BTreeMap::new(),
            paused: BTreeSet::new(),
            turn: (PartitionNo::ZERO, 0),
            counting_first: None,
            slow: BTreeSet::new(),
            fatal: None,
            uncommitted: None,
            partitions_due: BootTime::MAX,
        }
    }

    /// When [`Self::poll`] must be called next. It may be in the past.
    #[must_use]
    pub fn deadline(&self) -> BootTime {
        if !self.cx.effects.is_empty() {
            return BootTime::ZERO;
        }
        let session = if self.phase < Phase::Aborting { self.session.deadline() } else { BootTime::MAX };
        session.min(self.partitions_due).min(self.counting_first.map_or(BootTime::MAX, |(_, until)| until))
    }

    /// Handles timers, sends what has accumulated, and returns all effects since the last call.
    pub fn poll(&mut self, now: BootTime) -> Vec<Effect> {
        self.cx.now = now;
        self.counting_first.take_if(|(_, until)| *until <= now);
        if self.partitions_due <= now {
            self.partitions_due = BootTime::MAX;
            // Start after the partition that delivered last, so that all get their share of a scarce buffer.
            let mut numbers: Vec<PartitionNo> = self.partitions.keys().copied().collect();
            let first = numbers.partition_point(|number| *number <= self.turn.0);
            numbers.rotate_left(first);
            for number in numbers {
                self.with_partition(number, Partition::send_commit);
            }
        }
        if self.phase < Phase::Aborting && self.session.deadline() <= now {
            let state = self.heartbeat();
            self.session.send(&mut self.cx, state);
        }
        std::mem::take(&mut self.cx.effects)
    }

    /// Sets the address of the observer leader (empty if unknown), and those of all observers.
    pub fn on_observers(&mut self, leader: &str, observers: &[String]) {
        self.session.on_observers(leader, observers);
    }

    /// Handles a response on a `Groups.Join` stream. Any end of the stream is an error, such as `UNREACHABLE`.
    pub fn on_stream(&mut self, now: BootTime, stream: StreamId, response: Result<v1::MemberAssignment, Refusal>) {
        self.cx.now = now;
        match response {
            Ok(assignment) if self.session.on_assignment(&mut self.cx, stream, &assignment) => {
                if self.phase == Phase::Joining {
                    self.phase = Phase::Running;
                    self.cx.effects.push(Effect::Joined);
                }
                self.on_grants(assignment.grants);
            }
            Ok(_) => {}
            Err(cause) => match self.session.on_end(&mut self.cx, stream, cause) {
                StreamEnd::Reconnect => {}
                StreamEnd::Expired => {
                    self.granted.clear();
                    self.for_all(|partition, cx| partition.lose(cx.not_owner(partition.number())));
                }
                StreamEnd::Fatal(cause) => self.fail(cause),
            },
        }
    }

    /// Handles the result of a request. The result of a cancelled request is ignored.
    pub fn on_response(&mut self, now: BootTime, id: RequestId, response: Result<Response, Refusal>) {
        self.cx.now = now;
        if self.cx.complete(id) {
            self.with_partition(id.partition, |partition, cx| partition.on_response(cx, id, response));
        }
    }

    /// Hands out the next record. An error concerns one partition or record, unless `Ready(None)` follows it.
    pub fn next(&mut self, now: BootTime) -> Poll<Option<Result<Delivery, Refusal>>> {
        self.cx.now = now;
        if self.phase > Phase::Running {
            return Poll::Ready(self.fatal.take().map(Err));
        }
        if let Some((number, _)) = self.counting_first {
            if !self.partitions.get(&number).is_some_and(Partition::is_counting_first) {
                self.counting_first = None;
                self.turn = (number, BURST - 1);
            }
        }
        for _ in 0..self.partitions.len() {
            let from = if self.turn.1 < BURST { self.turn.0 } else { self.turn.0.next() };
            let found = self.partitions.range(from..).next().or_else(|| self.partitions.first_key_value());
            let Some((&number, partition)) = found else { break };
            if number != self.turn.0 || self.turn.1 >= BURST {
                self.turn = (number, 0);
            }
            if self.session.covers(now, partition.confirmed_at()) {
                let may_count_first = self.counting_first.is_none();
                let step = |partition: &mut Partition, cx: &mut Context| {
                    let was_counting = partition.is_counting_first();
                    (partition.next(cx, may_count_first), !was_counting && partition.is_counting_first())
                };
                match self.with_partition(number, step) {
                    Some((Some(next), _)) => {
                        self.turn.1 += 1;
                        return Poll::Ready(Some(next));
                    }
                    Some((None, true)) => self.counting_first = Some((number, now + COUNT_FIRST_TIMEOUT)),
                    _ => {}
                }
            }
            self.turn.1 = BURST;
        }
        Poll::Pending
    }

    /// Acknowledges a delivery.
    pub fn ack(&mut self, now: BootTime, delivery: Delivery) -> Commit {
        self.finish(now, delivery, Outcome::Ack)
    }

    /// Has a record delivered again after `delay` (`None` = the configured backoff), or dead-lettered if this was its
    /// last attempt.
    pub fn nack(&mut self, now: BootTime, delivery: Delivery, delay: Option<Duration>, reason: &str) -> Commit {
        self.finish(now, delivery, Outcome::Nack { delay, reason })
    }

    /// Dead-letters a record without further attempts.
    pub fn dead_letter(&mut self, now: BootTime, delivery: Delivery, reason: &str) -> Commit {
        self.finish(now, delivery, Outcome::DeadLetter { reason })
    }

    /// Takes back a delivery that the application has dropped. It is delivered again after the configured backoff.
    pub fn abandon(&mut self, now: BootTime, delivery: Delivery) {
        self.finish(now, delivery, Outcome::Dropped);
    }

    /// Restarts the `max_processing` timer of a delivery.
    pub fn extend(&mut self, now: BootTime, delivery: &Delivery) {
        self.cx.now = now;
        self.with_partition(delivery.record().partition, |partition, cx| partition.extend(cx, delivery));
    }

    /// Commits a new position, and discards the partition's other progress.
    pub fn seek(&mut self, now: BootTime, number: PartitionNo, at: StartAt) -> Commit {
        self.commit(now, number, |partition, cx| partition.seek(cx, at))
    }

    /// Commits the string that is stored with the partition's offset.
    pub fn set_metadata(&mut self, now: BootTime, number: PartitionNo, metadata: String) -> Commit {
        self.commit(now, number, |partition, cx| partition.set_metadata(cx, metadata))
    }

    /// Pauses or resumes a partition, whether or not the member owns it at present.
    pub fn set_paused(&mut self, now: BootTime, number: PartitionNo, paused: bool) {
        self.cx.now = now;
        if paused && self.cx.topic.partitions.contains_key(&number) {
            self.paused.insert(number);
        } else {
            self.paused.remove(&number);
        }
        self.with_partition(number, |partition, _| partition.set_paused(paused));
    }

    /// From now on, hands out a record only while no other record with its key is outstanding.
    pub fn set_exclusive_keys(&mut self) {
        self.cx.exclusive_keys = true;
    }

    /// The partitions between their `Assigned` and their `Revoked` or `Lost` event, in order.
    #[must_use]
    pub fn status(&self) -> Vec<PartitionStatus> {
        self.partitions.values().filter_map(Partition::status).collect()
    }

    /// Why the last stream to an observer ended, unless one has been answered since.
    #[must_use]
    pub fn session_error(&self) -> Option<&Refusal> {
        self.session.last_error()
    }

    /// The size of the prefetched and the held-back records, in bytes.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.cx.memory.prefetched + self.cx.memory.held
    }

    /// Commits all acknowledgements, releases the partitions and leaves the group. It does not wait for outstanding
    /// deliveries.
    pub fn close(&mut self, now: BootTime) {
        let dead_letters_until = now + CLOSE_TIMEOUT / 2;
        let departure = Departure { deliveries_until: now, dead_letters_until, deadline: now + CLOSE_TIMEOUT };
        self.leave(now, Phase::Closing, departure);
    }

    /// Leaves the group at once, and tries to commit the acknowledgements before the next owners claim.
    pub fn abort(&mut self, now: BootTime) {
        let departure = Departure { deliveries_until: now, dead_letters_until: now, deadline: now + ABORT_TIMEOUT };
        self.leave(now, Phase::Aborting, departure);
        self.session.close(&mut self.cx);
    }

    fn leave(&mut self, now: BootTime, phase: Phase, departure: Departure) {
        self.cx.now = now;
        self.phase = self.phase.max(phase);
        self.for_all(|partition, cx| {
            partition.leave(cx, departure);
            partition.send_commit(cx);
        });
        self.finish_closing();
    }

    fn fail(&mut self, cause: Refusal) {
        self.phase = self.phase.max(Phase::Aborting);
        self.fatal.get_or_insert_with(|| cause.clone());
        self.for_all(|partition, _| partition.lose(cause.clone()));
        self.finish_closing();
    }

    fn finish_closing(&mut self) {
        if matches!(self.phase, Phase::Closing | Phase::Aborting) && self.partitions.is_empty() {
            self.phase = Phase::Closed;
            self.session.close(&mut self.cx);
            self.cx.effects.push(Effect::Closed(self.uncommitted.take().map_or(Ok(()), Err)));
        }
    }

    fn finish(&mut self, now: BootTime, delivery: Delivery, outcome: Outcome<'_>) -> Commit {
        self.commit(now, delivery.record().partition, |partition, cx| partition.finish(cx, delivery, outcome))
    }

    fn commit(
        &mut self,
        now: BootTime,
        number: PartitionNo,
        operation: impl FnOnce(&mut Partition, &mut Context) -> Commit,
    ) -> Commit {
        self.cx.now = now;
        self.with_partition(number, operation).unwrap_or_else(|| Commit::Done(Err(self.cx.not_owner(number))))
    }

    fn on_grants(&mut self, grants: Vec<v1::Grant>) {
        let granted: BTreeMap<_, _> = grants.into_iter().map(|grant| (PartitionNo(grant.partition), grant)).collect();
        if granted == self.granted {
            return;
        }
        // Leave a tenth of the timeout for the last commit and the release.
        let (now, timeout) = (self.cx.now, self.cx.config.revoke_timeout);
        let until = now + (timeout - timeout / 10);
        let departure = Departure { deliveries_until: until, dead_letters_until: until, deadline: now + timeout };
        self.granted.clone_from(&granted);
        self.for_all(|partition, cx| {
            if granted.get(&partition.number()) != Some(partition.grant()) {
                partition.leave(cx, departure);
            }
        });
        granted.into_keys().for_each(|number| self.claim(number));
        self.session.heartbeat_now();
    }

    /// Claims a partition if it has a new grant, and the member has finished with the previous one.
    fn claim(&mut self, number: PartitionNo) {
        let Some(grant) = self.granted.get(&number).filter(|grant| !self.was_claimed(grant)).copied() else { return };
        if self.phase == Phase::Running && !self.partitions.contains_key(&number) {
            self.claimed.insert(number, grant.epoch);
            self.partitions.insert(number, Partition::claim(&mut self.cx, grant, self.paused.contains(&number)));
            self.share_memory();
        }
    }

    fn was_claimed(&self, grant: &v1::Grant) -> bool {
        self.claimed.get(&PartitionNo(grant.partition)).is_some_and(|epoch| *epoch >= grant.epoch)
    }

    fn share_memory(&mut self) {
        self.cx.memory.share = (self.cx.memory.limit / self.partitions.len().max(1)).max(1);
    }

    fn for_all(&mut self, mut operation: impl FnMut(&mut Partition, &mut Context)) {
        for number in self.partitions.keys().copied().collect::<Vec<_>>() {
            self.with_partition(number, &mut operation);
        }
    }

    /// Applies an operation to a partition, and then does everything that has become possible in it.
    fn with_partition<T>(
        &mut self,
        number: PartitionNo,
        operation: impl FnOnce(&mut Partition, &mut Context) -> T,
    ) -> Option<T> {
        let partition = self.partitions.get_mut(&number)?;
        let could_fetch = self.cx.memory.can_fetch();
        let result = operation(partition, &mut self.cx);
        match partition.advance(&mut self.cx) {
            None => self.partitions_due = self.partitions_due.min(partition.deadline(self.cx.now)),
            Some(end) => self.remove(number, end),
        }
        if !could_fetch && self.cx.memory.can_fetch() {
            self.partitions_due = BootTime::ZERO;
        }
        Some(result)
    }

    fn remove(&mut self, number: PartitionNo, end: End) {
        let Some(partition) = self.partitions.remove(&number) else { return };
        let uncommitted = partition.discard(&mut self.cx, &end);
        if self.phase > Phase::Running || matches!(end, End::Fatal(_)) {
            self.uncommitted = self.uncommitted.take().or(uncommitted);
        }
        self.share_memory();
        self.session.heartbeat_now();
        match end {
            End::Fatal(cause) => self.fail(cause),
            End::Released | End::Lost(_) => self.claim(number),
        }
        self.finish_closing();
    }

    fn heartbeat(&mut self) -> v1::MemberHeartbeat {
        let mut held: Vec<v1::Grant> = self.partitions.values().map(|partition| *partition.grant()).collect();
        let mut lost = Vec::new();
        for (number, grant) in &self.granted {
            if self.partitions.get(number).map(Partition::grant) != Some(grant) {
                // A closing member wants no replacement for the grants that it has released.
                let is_lost = self.was_claimed(grant) && self.phase == Phase::Running;
                if is_lost { &mut lost } else { &mut held }.push(*grant);
            }
        }
        let mut slow: Vec<_> = self.partitions.values().flat_map(|partition| partition.slow(&self.cx)).collect();
        slow.sort_by_key(|delivery| std::cmp::Reverse(delivery.elapsed_ms));
        slow.truncate(SLOW_DELIVERIES_MAX);
        let reported = std::mem::replace(&mut self.slow, slow.iter().map(|s| (s.partition, s.offset)).collect());
        for (partition, offset) in self.slow.difference(&reported) {
            self.cx.emit(GroupEvent::Slow { partition: PartitionNo(*partition), offset: Offset(*offset) });
        }
        v1::MemberHeartbeat { held, lost, slow, ..Default::default() }
    }
}
