//! The application of a member. It processes deliveries concurrently, so it finishes them out of order. Some fail once,
//! poison records always fail, and deadly records crash the process.

use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;

use quorate_client::core::group::{Delivery, GroupCore};
use quorate_proto::refusal::{Reason, Refusal};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Member;
use crate::checker::groups::delivery;
use crate::checker::Violation;
use crate::model::client::record_key;
use crate::plan::{Exit, Mode};
use crate::time::Instant;
use crate::world::World;

/// A record is dead-lettered after this many deliveries.
pub(super) const MAX_DELIVERIES: u32 = 3;
/// One in this many records is poison.
const POISON_ONE_IN: u64 = 30;
/// One in this many records is deadly, if the plan has such records.
const DEADLY_ONE_IN: u64 = 151;

#[derive(Debug)]
pub(super) struct Application {
    /// It processes one record of a key at a time.
    exclusive_keys: bool,
    /// The deliveries by the time at which they are finished, each with the claim's number of seeks at its start.
    working: BTreeMap<(Instant, u64), (Delivery, u64)>,
}

impl Application {
    pub fn new(core: &mut GroupCore, exclusive_keys: bool) -> Self {
        if exclusive_keys {
            core.set_exclusive_keys();
        }
        Self { exclusive_keys, working: BTreeMap::new() }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.working.first_key_value().map(|((at, _), _)| *at)
    }
}

impl World {
    /// Finishes the deliveries that are due, and takes all new ones.
    pub(super) fn run_application(&mut self, member: &mut Member) {
        while member.exit.is_none() && member.application.deadline().is_some_and(|at| at <= self.now) {
            let (_, (delivery, seeks)) = member.application.working.pop_first().expect("it has a deadline");
            self.finish_delivery(member, delivery, seeks);
        }
        while member.exit.is_none() {
            match member.core.next(self.member_clock(member)) {
                Poll::Ready(Some(Ok(delivery))) => self.begin_delivery(member, delivery),
                Poll::Ready(Some(Err(refusal))) => self.on_consumer_error(member, &refusal),
                Poll::Ready(None) | Poll::Pending => return,
            }
        }
    }

    fn begin_delivery(&mut self, member: &mut Member, delivery: Delivery) {
        let (now, record, epoch, attempt) = (self.now, delivery.record(), delivery.epoch(), delivery.attempt());
        let (cursor, offset, key) = (member.cursor(record.partition), record.offset, record_key(&record.value));
        self.log(format_args!("member-{} gets {cursor} {offset} ({key}), attempt {attempt}", member.host));
        self.coverage.count(if attempt == 1 { "first deliveries" } else { "redeliveries" });
        if self.checkers.offsets.record(cursor.partition, offset) != Some(&record.value) || attempt > MAX_DELIVERIES {
            let what = format!("{cursor}: delivery {attempt} of {offset} as {:?} is wrong", record.value);
            self.check(Err(Violation::new(delivery::NAME, now, what)));
        }
        self.check(self.checkers.groups.commits.check_delivery(now, &cursor, epoch, (offset, attempt)));
        self.check(self.checkers.groups.key_order.check(now, &cursor, epoch, (offset, &key)));
        if member.application.exclusive_keys {
            self.checkers.groups.key_order.hold(&cursor, epoch, offset, key);
        }
        let longest = match self.is_calm() {
            true => 5,
            // Sometimes longer than the revoke timeout.
            false if self.rng.per_mille(20) => 2_000,
            false => 80,
        };
        let done = now + self.rng.duration(Duration::ZERO, Duration::from_millis(longest));
        let seeks = member.claim(record.partition).seeks;
        member.application.working.insert((done, self.fresh_id()), (delivery, seeks));
    }

    fn finish_delivery(&mut self, member: &mut Member, delivery: Delivery, seeks: u64) {
        let (record, epoch, clock) = (delivery.record(), delivery.epoch(), self.member_clock(member));
        let (cursor, offset) = (member.cursor(record.partition), record.offset);
        // All runs publish the same values, so the seed decides which of them are bad.
        let hash = xxh3_64_with_seed(&record.value, self.seed);
        let has_deadly = self.plan.consumers.as_ref().is_some_and(|plan| plan.deadly_records) && !self.is_calm();
        if has_deadly && hash.is_multiple_of(DEADLY_ONE_IN) {
            self.coverage.count("crashes by deadly records");
            member.exit = Some(Exit::Kill);
            return;
        }
        let fails = hash.is_multiple_of(POISON_ONE_IN) || self.rng.per_mille(80);
        self.log(format_args!("member-{} {} {cursor} {offset}", member.host, if fails { "fails" } else { "acks" }));
        // The core ignores the outcome of a delivery from before a seek.
        let (is_current, checkers) = (member.claim(record.partition).seeks == seeks, &mut self.checkers.groups);
        if !fails {
            checkers.delivery.on_finished(&cursor, epoch, offset..offset.next());
            if is_current {
                checkers.key_order.release(&cursor, epoch, offset);
            }
            member.core.ack(clock, delivery);
            return;
        }
        if is_current {
            checkers.key_order.hold(&cursor, epoch, offset, record_key(&record.value));
        }
        match self.rng.between(0, 9) {
            0 => member.core.abandon(clock, delivery),
            1 => drop(member.core.dead_letter(clock, delivery, "rejected")),
            2 if !self.is_calm() => drop(member.core.nack(clock, delivery, Some(Duration::from_secs(1)), "later")),
            _ => drop(member.core.nack(clock, delivery, None, "failed")),
        }
    }

    /// The application has policies for missing and trimmed offsets, so it expects only two errors.
    fn on_consumer_error(&mut self, member: &Member, refusal: &Refusal) {
        self.log(format_args!("member-{} gets the error {refusal}", member.host));
        match refusal.reason {
            // Retention has deleted a requeued record.
            Reason::OffsetOutOfRange if self.retention().bytes.is_some() || self.retention().age.is_some() => {}
            Reason::UnknownTopic | Reason::StaleIncarnation if self.mode == Mode::RecreateTopic => {}
            Reason::GroupActive if self.consumers.has_kafka_coordinators => {
                self.coverage.count("members excluded by a Kafka coordinator");
            }
            _ => self.check(Err(Violation::new(delivery::DRAINS, self.now, format!("a member failed: {refusal}")))),
        }
    }

    /// Whether the faults have healed, or the run is about to end without that.
    pub(super) fn is_calm(&self) -> bool {
        self.healed.is_some() || self.now >= self.plan.stop
    }
}
