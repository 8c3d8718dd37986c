//! The event queue, ordered by time and then by insertion.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Event;
use crate::time::Instant;

/// Scheduled events. The events stay in their slots; only small keys move in the heap.
#[derive(Debug, Default)]
pub(super) struct EventQueue {
    /// Time, insertion number and slot of each event.
    heap: BinaryHeap<Reverse<(Instant, u64, usize)>>,
    slots: Vec<Option<Event>>,
    free: Vec<usize>,
    inserted: u64,
}

impl EventQueue {
    pub(super) fn push(&mut self, at: Instant, event: Event) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot] = Some(event);
                slot
            }
            None => {
                self.slots.push(Some(event));
                self.slots.len() - 1
            }
        };
        self.inserted += 1;
        self.heap.push(Reverse((at, self.inserted, slot)));
    }

    pub(super) fn pop(&mut self) -> Option<(Instant, Event)> {
        let Reverse((at, _, slot)) = self.heap.pop()?;
        self.free.push(slot);
        let event = self.slots[slot].take().expect("every heap entry has a filled slot");
        Some((at, event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_insertion() {
        let mut queue = EventQueue::default();
        for (at, read) in [(5, 1), (3, 2), (5, 3), (3, 4)] {
            queue.push(Instant(at), Event::StreamUp(read));
        }
        let mut seen = Vec::new();
        while let Some((at, Event::StreamUp(read))) = queue.pop() {
            if read == 2 {
                queue.push(Instant(4), Event::StreamUp(9));
            }
            seen.push((at.0, read));
        }
        assert_eq!(seen, [(3, 2), (3, 4), (4, 9), (5, 1), (5, 3)]);
    }
}
