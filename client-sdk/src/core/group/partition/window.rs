//! The records that have been read and are not yet acknowledged. Each is either outstanding, which means that the
//! application has it, or held here.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::ids::Offset;
use quorate_proto::time::BootTime;

use super::key_order::KeyOrder;
use crate::core::consumer_record::ConsumerRecord;
use crate::core::group::context::Context;
use crate::core::group::delivery::Unacked;

/// What a held record waits for, apart from earlier records with its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    Nothing,
    Until(BootTime),
    /// A commit, or the publication of its dead letter.
    Request,
}

#[derive(Debug)]
struct Held {
    unacked: Unacked,
    wait: Wait,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    /// When each outstanding record was handed out or last extended.
    outstanding: BTreeMap<Offset, BootTime>,
    held: BTreeMap<Offset, Held>,
    held_bytes: usize,
    /// The held and the outstanding records that have failed.
    failed: BTreeSet<Offset>,
    keys: KeyOrder,
    timers: BTreeSet<(BootTime, Offset)>,
    /// Includes every held record that can be handed out.
    candidates: BTreeSet<Offset>,
}

/// The approximate memory that a held record uses, in bytes.
fn size_of_held(record: &ConsumerRecord) -> usize {
    let keys: usize = [&record.key, &record.idempotency_key].into_iter().flatten().map(bytes::Bytes::len).sum();
    let headers: usize = record
        .headers
        .iter()
        .map(|header| size_of_val(header) + header.0.len() + header.1.as_ref().map_or(0, |v| v.len()))
        .sum();
    size_of::<Held>() + keys + headers + record.value.len()
}

impl Window {
    pub fn outstanding(&self) -> impl ExactSizeIterator<Item = (&Offset, &BootTime)> {
        self.outstanding.iter()
    }

    pub fn held_count(&self) -> usize {
        self.held.len()
    }

    pub fn failed_count(&self) -> usize {
        self.failed.len()
    }

    pub fn is_out_of_memory(&self, cx: &Context) -> bool {
        self.held_bytes >= cx.memory.share || cx.memory.held >= cx.memory.limit
    }

    pub fn permits(&self, record: &ConsumerRecord) -> bool {
        self.keys.permits(record)
    }

    pub fn get_mut(&mut self, offset: Offset) -> Option<&mut Unacked> {
        self.held.get_mut(&offset).map(|held| &mut held.unacked)
    }

    /// Keeps a record, which then holds back later records with its key.
    pub fn hold(&mut self, cx: &mut Context, mut unacked: Unacked, wait: Wait) {
        let offset = unacked.record.offset;
        unacked.record = unacked.record.detached();
        let size = size_of_held(&unacked.record);
        self.held_bytes += size;
        cx.memory.held += size;
        if unacked.has_failed {
            self.failed.insert(offset);
        }
        self.outstanding.remove(&offset);
        self.candidates.extend(self.keys.insert(&unacked.record, false));
        self.held.insert(offset, Held { unacked, wait });
        self.set_wait(offset, wait);
    }

    /// Changes what a held record waits for. It must not be waiting for a time.
    pub fn set_wait(&mut self, offset: Offset, wait: Wait) {
        let Some(held) = self.held.get_mut(&offset) else { return };
        held.wait = wait;
        match wait {
            Wait::Nothing => self.candidates.insert(offset),
            Wait::Until(at) => self.timers.insert((at, offset)),
            Wait::Request => false,
        };
    }

    pub fn deadline(&self) -> BootTime {
        self.timers.first().map_or(BootTime::MAX, |(at, _)| *at)
    }

    pub fn on_time(&mut self, now: BootTime) {
        while self.deadline() <= now {
            let Some((_, offset)) = self.timers.pop_first() else { return };
            self.set_wait(offset, Wait::Nothing);
        }
    }

    /// Removes the first held record that can be handed out. Pass it to `hand_out`, `hold` or `forget`.
    pub fn take_ready(&mut self, cx: &mut Context) -> Option<Unacked> {
        loop {
            let offset = self.candidates.pop_first()?;
            let is_ready = |held: &Held| held.wait == Wait::Nothing && self.keys.permits(&held.unacked.record);
            if self.held.get(&offset).is_some_and(is_ready) {
                return self.take(cx, offset);
            }
        }
    }

    /// Removes a held record. Pass it to `hand_out`, `hold` or `forget`.
    pub fn take(&mut self, cx: &mut Context, offset: Offset) -> Option<Unacked> {
        let unacked = self.held.remove(&offset)?.unacked;
        let size = size_of_held(&unacked.record);
        self.held_bytes -= size;
        cx.memory.held -= size;
        Some(unacked)
    }

    pub fn hand_out(&mut self, cx: &Context, unacked: &Unacked) {
        self.outstanding.insert(unacked.record.offset, cx.now);
        if unacked.has_failed || cx.exclusive_keys {
            self.keys.insert(&unacked.record, true);
        } else {
            self.candidates.extend(self.keys.remove(&unacked.record));
        }
    }

    pub fn extend(&mut self, now: BootTime, offset: Offset) {
        self.outstanding.entry(offset).and_modify(|since| *since = now);
    }

    /// Removes an acknowledged record, and lets the next one with its key go.
    pub fn forget(&mut self, record: &ConsumerRecord) {
        self.outstanding.remove(&record.offset);
        self.failed.remove(&record.offset);
        self.candidates.extend(self.keys.remove(record));
    }

    pub fn clear(&mut self, cx: &mut Context) {
        cx.memory.held -= std::mem::take(self).held_bytes;
    }
}
