//! The event queue, ordered by time and then by insertion.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::What;
use crate::time::Instant;

/// Scheduled events. The events stay in their slots; only small keys move in the heap.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Time, insertion number and slot of each event.
    heap: BinaryHeap<Reverse<(Instant, u64, usize)>>,
    places: Vec<Option<What>>,
    free: Vec<usize>,
    asked: u64,
}

impl Queue {
    pub(super) fn push(&mut self, at: Instant, what: What) {
        let place = match self.free.pop() {
            Some(place) => {
                self.places[place] = Some(what);
                place
            }
            None => {
                self.places.push(Some(what));
                self.places.len() - 1
            }
        };
        self.asked += 1;
        self.heap.push(Reverse((at, self.asked, place)));
    }

    pub(super) fn pop(&mut self) -> Option<(Instant, What)> {
        let Reverse((at, _, place)) = self.heap.pop()?;
        self.free.push(place);
        let what = self.places[place].take().expect("every heap entry has a filled slot");
        Some((at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_insertion() {
        let mut queue = Queue::default();
        for (at, read) in [(5, 1), (3, 2), (5, 3), (3, 4)] {
            queue.push(Instant(at), What::StreamUp(read));
        }
        let mut seen = Vec::new();
        while let Some((at, What::StreamUp(read))) = queue.pop() {
            if read == 2 {
                queue.push(Instant(4), What::StreamUp(9));
            }
            seen.push((at.0, read));
        }
        assert_eq!(seen, [(3, 2), (3, 4), (4, 9), (5, 1), (5, 3)]);
    }
}
