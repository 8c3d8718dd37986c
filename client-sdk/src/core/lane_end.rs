//! How records end without a receipt: deadlines, giving up, and the raised epoch that decides their fate (I4).

use std::sync::Arc;

use quorate_proto::hash::payload_hash;
use quorate_proto::ids::Sequence;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use super::effect::Effect;
use super::error::{SendError, Unresolved};
use super::lane::{Batch, Lane, Queued};
use super::shared::Shared;

impl<T> Lane<T> {
    /// Ends what ran out of time.
    ///
    /// A record in a batch that may be applied ends as unresolved at its own deadline, but its batch is repeated under
    /// the same identity as long as any record in flight is still worth it: repeating is the only way to learn the
    /// fate of the others. Only then is the epoch raised; but at once if one of them is halted by that record, which its application may
    /// declare void now: the repetition would carry the later one past the gap.
    pub(super) fn expire(&mut self, now: BootTime, shared: &mut Shared, out: &mut Vec<Effect<T>>) {
        let due = |batch: &Batch<T>| batch.next_expiry().is_some_and(|at| at <= now);
        // A batch whose own records have all run out stays for the sake of others; they may be decided by now.
        let over = |batch: &Batch<T>| batch.may_be_applied() && batch.deadline <= now;
        if self.window.iter().any(|batch| due(batch) || over(batch)) {
            if self.window.iter().any(Batch::may_be_applied) {
                self.expire_window(now, shared, out);
            } else {
                // Every attempt was refused, nothing was stored: back into the queue, under new identities.
                self.raise_epoch(shared, out);
            }
        }
        let mut expired = false;
        while self.queue.front().is_some_and(|queued| queued.deadline <= now) {
            let Some(queued) = self.queue.pop_front() else { break };
            let refusal = self.out_of_time(shared, "it was never sent");
            shared.gap(queued.record.record_key());
            expired = true;
            if let Some(token) = queued.token {
                shared.resolve(token, queued.size, Err(SendError::refused(refusal)), out);
            }
        }
        if expired {
            self.sweep(shared, out);
        }
    }

    fn expire_window(&mut self, now: BootTime, shared: &mut Shared, out: &mut Vec<Effect<T>>) {
        let refusal = self.out_of_time(shared, "it was sent and not answered");
        let refusal = Arc::new(Refusal { action: String::new(), ..refusal });
        for index in 0..self.window.len() {
            while self.window[index].next_expiry().is_some_and(|at| at <= now) {
                let at = self.window[index].resolved;
                self.unresolved(index, at, &refusal, shared, out);
                self.window[index].resolved += 1;
            }
        }
        let worth_it = |batch: &&Batch<T>| batch.may_be_applied() && batch.deadline > now;
        let halted = |queued: &Queued<T>| queued.token.is_some() && shared.halted.contains(queued.record.record_key());
        let overtakes = self.window.iter().flat_map(|batch| &batch.records).any(halted);
        if overtakes || self.window.iter().find(worth_it).is_none() {
            self.give_up(&refusal, shared, out);
        } else {
            self.sweep(shared, out);
        }
    }

    /// Gives up every batch that may be applied and raises the epoch, which decides their fate.
    pub(super) fn give_up(&mut self, why: &Arc<Refusal>, shared: &mut Shared, out: &mut Vec<Effect<T>>) {
        for index in 0..self.window.len() {
            if self.window[index].may_be_applied() {
                for at in 0..self.window[index].records.len() {
                    self.unresolved(index, at, why, shared, out);
                }
            }
        }
        for batch in self.window.iter().filter(|batch| batch.may_be_applied()) {
            shared.serials.remove(&batch.serial);
        }
        self.window.retain(|batch| !batch.may_be_applied());
        self.raise_epoch(shared, out);
        self.sweep(shared, out);
    }

    /// Begins a new epoch. Batches that were certainly not applied go back to the head of the queue, in order; those
    /// that may be applied are given up first.
    pub(super) fn raise_epoch(&mut self, shared: &mut Shared, out: &mut Vec<Effect<T>>) {
        if self.window.iter().any(Batch::may_be_applied) {
            let why = Arc::new(self.given_up(shared));
            self.give_up(&why, shared, out);
            return;
        }
        let by = self.raise_by.take().unwrap_or(1);
        while let Some(batch) = self.window.pop_back() {
            shared.serials.remove(&batch.serial);
            for queued in batch.records.into_iter().rev().filter(|queued| queued.token.is_some()) {
                self.queue.push_front(queued);
            }
        }
        self.begin_epoch(by);
        self.sweep(shared, out);
    }

    /// Resolves what waits in the queue behind a gap.
    pub(super) fn sweep(&mut self, shared: &mut Shared, out: &mut Vec<Effect<T>>) {
        if shared.halted.is_empty() {
            return;
        }
        let refusal = Arc::new(shared.halted_refusal());
        let mut kept = std::collections::VecDeque::with_capacity(self.queue.len());
        for queued in std::mem::take(&mut self.queue) {
            let Queued { record, token, size, deadline } = queued;
            match token {
                Some(token) if shared.halted.contains(record.record_key()) => {
                    shared.resolve(token, size, Err(SendError::Refused(Arc::clone(&refusal))), out);
                }
                token => kept.push_back(Queued { record, token, size, deadline }),
            }
        }
        self.queue = kept;
    }

    /// Ends everything, because the producer ends or the topic is gone.
    pub(super) fn abort(&mut self, why: &Arc<Refusal>, shared: &mut Shared, out: &mut Vec<Effect<T>>) {
        if self.window.iter().any(Batch::may_be_applied) {
            self.give_up(why, shared, out);
        } else if !self.window.is_empty() {
            self.raise_epoch(shared, out);
        }
        for queued in std::mem::take(&mut self.queue) {
            if let Some(token) = queued.token {
                shared.resolve(token, queued.size, Err(SendError::Refused(Arc::clone(why))), out);
            }
        }
    }

    /// Record `at` of batch `index` ends with unknown fate, and is a gap from then on: once, so that a release holds.
    fn unresolved(
        &mut self,
        index: usize,
        at: usize,
        why: &Arc<Refusal>,
        shared: &mut Shared,
        out: &mut Vec<Effect<T>>,
    ) {
        let batch = &mut self.window[index];
        let sequence = Sequence(batch.first.0 + at as u64);
        let queued = &mut batch.records[at];
        let Some(token) = queued.token.take() else { return };
        let size = queued.size;
        shared.gap(queued.record.record_key());
        let error = self.of_unknown_fate(&self.window[index].records[at], sequence, Refusal::clone(why), shared);
        shared.resolve(token, size, Err(error), out);
    }

    /// A record of this epoch that may be in the log. What to do next is said here unless `why` says it.
    pub(super) fn of_unknown_fate(
        &self,
        queued: &Queued<T>,
        sequence: Sequence,
        mut why: Refusal,
        shared: &Shared,
    ) -> SendError {
        if why.action.is_empty() {
            why.action = what_next(queued, shared).to_owned();
        }
        SendError::Unresolved(Arc::new(Unresolved {
            refusal: why.of_unknown_fate(),
            partition: self.partition,
            producer: shared.identity.id,
            epoch: self.epoch,
            sequence,
            idempotency_key: queued.record.content.idempotency_key.clone(),
            payload: payload_hash(queued.record.content.key.as_deref(), &queued.record.content.value),
            key_created_at: queued.record.content.key_created_at,
            admitted: queued.deadline - shared.config.deadline,
            after: self.decided_to,
            named: shared.identity.named,
        }))
    }

    /// The partition and who leads it, for a person.
    pub(super) fn subject(&self, shared: &Shared) -> String {
        let route = self.target.route();
        let leader = match route.leader {
            Some(node) => format!("the observers name {node} as leader in {}", route.epoch),
            None => format!("the observers name no leader after {}", route.epoch),
        };
        format!("{}/{}; {leader}", shared.topic, self.partition.get())
    }

    fn last_trouble(&self) -> String {
        self.trouble.as_ref().map_or_else(String::new, |t| format!("; last: {} ({})", t.what, t.reason.as_str_name()))
    }

    fn out_of_time(&self, shared: &Shared, how_far: &str) -> Refusal {
        // When only this client cannot reach the leader, the error says so.
        let unreachable = self.trouble.as_ref().filter(|t| t.reason == Reason::Unreachable);
        let reason = match (unreachable, self.target.route().leader) {
            (Some(_), Some(_)) => Reason::Unreachable,
            _ => Reason::Deadline,
        };
        Refusal::new(
            reason,
            format!("the record's deadline of {:?} passed: {how_far}{}", shared.config.deadline, self.last_trouble()),
            self.subject(shared),
            "send it again",
        )
    }

    pub(super) fn given_up(&self, shared: &Shared) -> Refusal {
        let reason = self.trouble.as_ref().map_or(Reason::Unreachable, |trouble| trouble.reason);
        Refusal::new(
            reason,
            format!("the record was given up after it had been sent{}", self.last_trouble()),
            self.subject(shared),
            "",
        )
    }
}

/// For the application, of a record that may be in the log.
fn what_next<T>(queued: &Queued<T>, shared: &Shared) -> &'static str {
    if queued.record.content.idempotency_key.is_some() {
        "send it again with the same idempotency key, or ask what became of it (`resolve`)"
    } else if shared.identity.named {
        "start this producer again under its name: `resume` tells then what became of it"
    } else {
        "ask what became of it (`resolve`) before you send it again: without an idempotency key that may be a second message"
    }
}
