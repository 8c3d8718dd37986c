//! A random application under random delays, duplicates, refusals, revocations, requeues, gaps and crashes.

use std::collections::BTreeSet;

use super::*;
use crate::core::backoff::Jitter;

const MAX_DELIVERIES: u32 = 3;

/// A record within one claim: its partition, the claim's epoch, and its offset.
type Id = (usize, u64, u64);

fn id_of(delivery: &Delivery) -> Id {
    (delivery.record().partition.get() as usize, delivery.epoch().get(), delivery.record().offset.get())
}

struct World {
    rig: Rig,
    random: Jitter,
    exclusive_keys: bool,
    outstanding: Vec<Delivery>,
    /// Records that the application has failed, and those that it has acknowledged.
    failed: BTreeSet<Id>,
    acked: BTreeSet<Id>,
    /// Across all claims: how often each record was requeued, and whether the application has acknowledged it.
    requeues: BTreeMap<(usize, u64), usize>,
    ever_acked: BTreeSet<(usize, u64)>,
    commits: Vec<(Ticket, Option<Id>)>,
    has_gaps: bool,
    /// How often the member reported that a requeued record is gone.
    gone: usize,
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.random.next_u64() as usize % bound.max(1)
    }

    fn step(&mut self) {
        let (number, now) = (self.below(2), self.rig.now);
        let request = self.below(self.rig.requests.len());
        let request = self.rig.requests.keys().nth(request).copied();
        match (self.below(200), request) {
            (0, _) => self.crash(),
            (1, _) => self.rig.grant(PartitionNo(number as u32)),
            (2, _) => {
                self.rig.end_streams(Reason::StaleMember);
                self.rig.grant_all();
            }
            (3, _) => self.rig.end_streams(Reason::NotLeader),
            (4..=6, _) => self.requeue(number),
            (7..=14, _) => {
                let keys: Vec<_> = (0..=self.below(4)).map(|_| ["", "a", "b", "c"][self.below(4)]).collect();
                self.rig.partitions[number].append(keys, 3_000);
            }
            (15..=30, _) => self.rig.now = now + millis(self.below(400) as u64),
            (31..=40, _) => drop(self.rig.answer_heartbeat()),
            // The response is lost, so the shell sends the request again.
            (41..=45, Some(id)) => drop(self.rig.serve(id)),
            (46..=110, Some(id)) => {
                self.rig.partitions[id.partition.get() as usize].refusals = u32::from(self.below(20) == 0);
                self.rig.serve(id).into_iter().for_each(|response| self.rig.respond(id, response));
                self.rig.partitions[id.partition.get() as usize].refusals = 0;
            }
            (111..=150, _) if !self.outstanding.is_empty() => self.finish(),
            (151..=153, _) if self.has_gaps => {
                let length = [1, 3, 1 << 32][self.below(3)];
                self.rig.partitions[number].skip(length);
            }
            (154, _) if self.has_gaps => {
                let offset = self.any_record(number);
                self.rig.partitions[number].remove(offset);
            }
            _ => self.receive(),
        }
        self.rig.poll();
        self.check_commits();
    }

    fn crash(&mut self) {
        self.rig.crash();
        self.outstanding.clear();
        self.commits.clear();
        if self.exclusive_keys {
            self.rig.core.set_exclusive_keys();
        }
    }

    fn any_record(&mut self, number: usize) -> u64 {
        let index = self.below(self.rig.partitions[number].keys.len());
        self.rig.partitions[number].keys.keys().nth(index).copied().unwrap_or(u64::MAX)
    }

    fn requeue(&mut self, number: usize) {
        let offset = self.any_record(number);
        let progress = &mut self.rig.partitions[number].progress;
        let is_awaited = self.commits.iter().any(|(_, id)| id.is_some_and(|id| (id.0, id.2) == (number, offset)));
        if !progress.needs_delivery(offset) && !is_awaited {
            progress.requeued.insert(offset);
            *self.requeues.entry((number, offset)).or_default() += 1;
            self.acked.retain(|id| (id.0, id.2) != (number, offset));
            self.failed.retain(|id| (id.0, id.2) != (number, offset));
        }
    }

    fn receive(&mut self) {
        let Poll::Ready(next) = self.rig.core.next(self.rig.now) else { return };
        let delivery = match next.unwrap() {
            Ok(delivery) => delivery,
            Err(refusal) => {
                assert!(self.has_gaps && refusal.message.contains("is no longer in the log"), "{refusal}");
                self.gone += 1;
                return;
            }
        };
        let id @ (number, epoch, offset) = id_of(&delivery);
        let model::Partition { keys, removed, progress, .. } = &self.rig.partitions[number];
        assert!(progress.needs_delivery(offset) && !self.acked.contains(&id), "{id:?} is acknowledged");
        assert!(progress.retries.get(&offset).is_none_or(|retry| retry.dead_letter_id == 0), "{id:?} is dead");
        assert!((progress.attempts.get(&offset).copied().unwrap_or(1)..=MAX_DELIVERIES).contains(&delivery.attempt()));
        let has_same_key = |other: u64| keys[&offset].is_some() && keys[&other] == keys[&offset];
        let retained = keys.range(..offset).map(|(earlier, _)| *earlier).filter(|earlier| !removed.contains(earlier));
        for earlier in retained.filter(|earlier| has_same_key(*earlier) && progress.needs_delivery(*earlier)) {
            let id = (number, epoch, earlier);
            let has_failed = self.failed.contains(&id) || progress.retries.contains_key(&earlier);
            let is_dead = self
                .rig
                .dead_letters
                .values()
                .any(|l| (l.partition.get() as usize, l.offset.get()) == (number, earlier));
            // A newly requeued record has no order until the member has read it.
            let must_precede = has_failed || (self.exclusive_keys && !progress.requeued.contains(&earlier));
            assert!(!must_precede || is_dead || self.acked.contains(&id), "{offset} overtakes {id:?}");
        }
        for other in self.outstanding.iter().map(id_of).filter(|other| (other.0, other.1) == (number, epoch)) {
            assert!(other != id && !(self.exclusive_keys && has_same_key(other.2)), "{other:?} is outstanding");
        }
        self.outstanding.push(delivery);
    }

    fn finish(&mut self) {
        let (index, choice, now) = (self.below(self.outstanding.len()), self.below(12), self.rig.now);
        let delivery = self.outstanding.swap_remove(index);
        let id = id_of(&delivery);
        self.failed.insert(id);
        let commit = match choice {
            0 => return self.rig.core.abandon(now, delivery),
            1 => self.rig.core.dead_letter(now, delivery, "malformed"),
            2..=4 => self.rig.nack(delivery, millis(100)),
            _ => return self.ack(delivery),
        };
        if let Commit::Pending(ticket) = commit {
            self.commits.push((ticket, None));
        }
    }

    fn ack(&mut self, delivery: Delivery) {
        let id = id_of(&delivery);
        self.acked.insert(id);
        self.ever_acked.insert((id.0, id.2));
        if let Commit::Pending(ticket) = self.rig.ack(delivery) {
            self.commits.push((ticket, Some(id)));
        }
    }

    fn check_commits(&mut self) {
        for (ticket, id) in self.commits.extract_if(.., |(ticket, _)| self.rig.settled.contains_key(ticket)) {
            if let (Ok(()), Some((number, _, offset))) = (self.rig.settled[&ticket], id) {
                assert!(!self.rig.partitions[number].progress.needs_delivery(offset), "{id:?} is not durable");
            }
        }
    }

    /// Without faults, everything is acknowledged or dead-lettered.
    fn drain(&mut self) {
        for _ in 0..100 {
            for _ in 0..20 {
                self.receive();
                std::mem::take(&mut self.outstanding).into_iter().for_each(|delivery| self.ack(delivery));
                self.rig.run();
            }
            self.rig.pass(millis(500));
            self.check_commits();
        }
        assert_eq!((self.commits.len(), self.rig.core.buffered_bytes()), (0, 0));
        for (number, partition) in self.rig.partitions.iter().enumerate() {
            assert_eq!(partition.progress.offset, Some(partition.high()), "a gap is left");
            for &offset in partition.keys.keys() {
                let origin = (PartitionNo(number as u32), Offset(offset));
                let letters = self.rig.dead_letters.values().filter(|l| (l.partition, l.offset) == origin).count();
                assert!(!partition.progress.needs_delivery(offset), "{origin:?} is left");
                let is_done = letters > 0 || self.ever_acked.contains(&(number, offset));
                assert!(is_done || partition.removed.contains(&offset), "{origin:?} was skipped");
                assert!(letters <= 1 + self.requeues.get(&(number, offset)).unwrap_or(&0), "{origin:?} is duplicated");
            }
        }
    }
}

#[test]
fn every_record_is_acknowledged_or_dead_lettered_once_and_keys_keep_their_order() {
    let mut dead_letters = 0;
    let mut gone = 0;
    for seed in 0..200 {
        println!("seed {seed}");
        let config = GroupConfig {
            max_deliveries: MAX_DELIVERIES,
            max_unacked: 8,
            buffer_bytes: 64 << 10,
            revoke_timeout: SECOND,
            ..config()
        };
        let mut world = World {
            rig: Rig::new(config, &["", ""]),
            random: Jitter::new(seed),
            exclusive_keys: seed % 2 == 0,
            outstanding: Vec::new(),
            failed: BTreeSet::new(),
            acked: BTreeSet::new(),
            requeues: BTreeMap::new(),
            ever_acked: BTreeSet::new(),
            commits: Vec::new(),
            has_gaps: seed >= 100,
            gone: 0,
        };
        world.crash();
        (0..1_500).for_each(|_| world.step());
        world.drain();
        dead_letters += world.rig.dead_letters.len();
        gone += world.gone;
    }
    assert!(dead_letters > 200 && gone > 20, "{dead_letters}, {gone}");
}
