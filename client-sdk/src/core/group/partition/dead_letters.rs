//! Publishes the dead letters whose ID is committed (protocol G4).

use std::collections::BTreeMap;

use quorate_proto::ids::Offset;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use crate::core::group::context::Context;
use crate::core::group::dead_letter::DeadLetter;
use crate::core::group::delivery::Unacked;
use crate::core::group::effect::{Request, RequestId};
use crate::core::group::event::GroupEvent;

#[derive(Debug)]
struct Job {
    id: u64,
    letter: Box<DeadLetter>,
    failures: u32,
}

/// It has at most one job per entry of `Progress.retries`.
#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    in_flight: BTreeMap<RequestId, Job>,
    waiting: BTreeMap<(BootTime, Offset), Job>,
}

impl DeadLetters {
    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.waiting.is_empty()
    }

    pub fn push(&mut self, cx: &Context, unacked: &Unacked, id: u64) {
        let Unacked { record, attempts, failures, .. } = unacked;
        let letter =
            DeadLetter::new(cx.group.clone(), &cx.topic.name, cx.topic.id, record, *attempts, failures.clone());
        self.waiting.insert((cx.now, record.offset), Job { id, letter: Box::new(letter), failures: 0 });
    }

    pub fn deadline(&self) -> BootTime {
        self.waiting.first_key_value().map_or(BootTime::MAX, |((at, _), _)| *at)
    }

    pub fn publish(&mut self, cx: &mut Context) {
        while self.deadline() <= cx.now {
            let Some((_, job)) = self.waiting.pop_first() else { return };
            let request = Request::DeadLetter { id: job.id, letter: job.letter.clone() };
            self.in_flight.insert(cx.request(job.letter.partition, request), job);
        }
    }

    pub fn is_waiting_for(&self, id: RequestId) -> bool {
        self.in_flight.contains_key(&id)
    }

    /// Returns the record's offset if its dead letter is stored.
    pub fn on_response(&mut self, cx: &mut Context, id: RequestId, error: Option<Refusal>) -> Option<Offset> {
        let mut job = self.in_flight.remove(&id)?;
        let (partition, offset) = (job.letter.partition, job.letter.offset);
        // A conflict means that an earlier owner has stored it, and only one of the two copies is truncated.
        let Some(cause) = error.filter(|cause| cause.reason != Reason::KeyConflict) else {
            cx.emit(GroupEvent::DeadLettered { partition, offset });
            return Some(offset);
        };
        if job.failures == 0 {
            cx.emit(GroupEvent::DeadLetterDelayed { partition, offset, cause: Box::new(cause) });
        }
        let retry_at = cx.now + cx.jitter.delay(job.failures);
        job.failures = job.failures.saturating_add(1);
        self.waiting.insert((retry_at, offset), job);
        None
    }

    pub fn clear(&mut self, cx: &mut Context) {
        std::mem::take(self).in_flight.into_keys().for_each(|id| cx.cancel(id));
    }
}
