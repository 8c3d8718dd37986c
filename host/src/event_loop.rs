//! The event loop of a node: a bounded mailbox, drained by the one thread that owns the core.
//!
//! On up to two CPUs, the same current-thread runtime serves the peers' sockets and runs the loop, so a message is
//! handled without a thread switch. All other threads post to the mailbox. Any number of posts cause one wake-up.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum number of events per iteration, about 2 ms of work. The sockets are served between iterations.
pub const EVENTS_PER_ITERATION: usize = 512;

#[derive(Debug)]
struct Inner<T> {
    queue: Mutex<VecDeque<T>>,
    limit: usize,
    posted: Notify,
}

impl<T> Inner<T> {
    fn queue(&self) -> MutexGuard<'_, VecDeque<T>> {
        // Each critical section is a single push or drain, so a poisoned lock still guards a consistent queue.
        self.queue.lock()
    }
}

/// The sending end of a mailbox. It is cheap to clone and usable from any thread.
#[derive(Debug)]
pub struct MailboxSender<T>(Arc<Inner<T>>);

impl<T> Clone for MailboxSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// The receiving end of a mailbox.
#[derive(Debug)]
pub struct Mailbox<T>(Arc<Inner<T>>);

/// Creates a mailbox that [`MailboxSender::offer`] fills up to `limit` events.
#[must_use]
pub fn mailbox<T>(limit: usize) -> (MailboxSender<T>, Mailbox<T>) {
    let inner = Arc::new(Inner { queue: Mutex::new(VecDeque::new()), limit, posted: Notify::new() });
    (MailboxSender(Arc::clone(&inner)), Mailbox(inner))
}

impl<T> MailboxSender<T> {
    /// Posts an external event, subject to the limit.
    ///
    /// # Errors
    /// Returns the event if the mailbox is full.
    pub fn offer(&self, event: T) -> Result<(), T> {
        {
            let mut queue = self.0.queue();
            if queue.len() >= self.0.limit {
                return Err(event);
            }
            queue.push_back(event);
        }
        self.0.posted.notify_one();
        Ok(())
    }

    /// Posts an event regardless of the limit. Use it for completions of the loop's own requests, which bound their
    /// number.
    pub fn push(&self, event: T) {
        self.0.queue().push_back(event);
        self.0.posted.notify_one();
    }

    /// Like [`Self::push`] for several events, with one wake-up.
    pub fn push_all(&self, events: impl IntoIterator<Item = T>) {
        self.0.queue().extend(events);
        self.0.posted.notify_one();
    }

    /// Whether [`Self::offer`] would accept an event now.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.0.queue().len() < self.0.limit
    }

    /// The number of queued events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.queue().len()
    }

    /// Whether no event is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<T> Mailbox<T> {
    /// Moves up to `max` events into `into`, in order. Returns whether more are queued.
    pub fn drain(&self, into: &mut Vec<T>, max: usize) -> bool {
        let mut queue = self.0.queue();
        let count = queue.len().min(max);
        into.extend(queue.drain(..count));
        !queue.is_empty()
    }

    /// Waits until an event has been posted since the last wait. Spurious wake-ups are possible.
    pub async fn posted(&self) {
        self.0.posted.notified().await;
    }

    /// Creates another sender for this mailbox.
    #[must_use]
    pub fn sender(&self) -> MailboxSender<T> {
        MailboxSender(Arc::clone(&self.0))
    }
}

/// The callbacks through which [`run`] drives a node.
pub trait EventHandler {
    /// The type of the events in its mailbox.
    type Event;

    /// Handles one event. The implementation reads the clock again for each event (protocol V2).
    fn handle(&mut self, event: Self::Event);

    /// Called once per tick interval, between events, unless the node is quiescent.
    fn tick(&mut self);

    /// For how long from now the node needs no ticks.
    fn quiescent_for(&self) -> Duration {
        Duration::ZERO
    }

    /// Requests another iteration within this time, even if no event arrives and no tick is due.
    fn next_wakeup(&self) -> Option<Duration> {
        None
    }

    /// Ends an iteration: flush the core, execute its effects, and submit frames and WAL requests. `Break` stops the
    /// loop.
    fn end_iteration(&mut self) -> ControlFlow<()>;
}

/// Runs the loop until the node returns `Break`. Each iteration handles up to [`EVENTS_PER_ITERATION`] events, ticks if
/// a tick is due, and calls [`EventHandler::end_iteration`].
pub async fn run<H: EventHandler>(mailbox: &Mailbox<H::Event>, tick: Duration, node: &mut H) {
    let mut events = Vec::with_capacity(EVENTS_PER_ITERATION);
    let mut last_tick = Instant::now();
    let mut next_tick = last_tick + tick;
    loop {
        let more = mailbox.drain(&mut events, EVENTS_PER_ITERATION);
        for event in events.drain(..) {
            node.handle(event);
        }
        let now = Instant::now();
        if now >= next_tick {
            node.tick();
            // Missed ticks are not replayed.
            last_tick = now;
        }
        if node.end_iteration().is_break() {
            return;
        }
        next_tick = (Instant::now() + node.quiescent_for()).max(last_tick + tick);
        if more {
            tokio::task::yield_now().await;
        } else {
            let wake = node.next_wakeup().map_or(next_tick, |after| next_tick.min(Instant::now() + after));
            tokio::select! {
                biased;
                () = mailbox.posted() => {}
                () = tokio::time::sleep_until(wake) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Recorder {
        seen: Vec<u32>,
        iterations: usize,
        ticks: usize,
        stop_at: u32,
    }

    impl EventHandler for Recorder {
        type Event = u32;
        fn handle(&mut self, event: u32) {
            self.seen.push(event);
        }
        fn tick(&mut self) {
            self.ticks += 1;
        }
        fn end_iteration(&mut self) -> ControlFlow<()> {
            self.iterations += 1;
            if self.seen.last() == Some(&self.stop_at) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        }
    }

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
    }

    #[test]
    fn a_requested_wakeup_happens_without_an_event_or_a_tick() {
        struct Impatient(u32);
        impl EventHandler for Impatient {
            type Event = ();
            fn handle(&mut self, (): ()) {}
            fn tick(&mut self) {
                panic!("the loop waited for the tick");
            }
            fn next_wakeup(&self) -> Option<Duration> {
                Some(Duration::from_millis(1))
            }
            fn end_iteration(&mut self) -> ControlFlow<()> {
                self.0 += 1;
                if self.0 == 3 {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            }
        }
        runtime().block_on(run(&mailbox(1).1, Duration::from_secs(120), &mut Impatient(0)));
    }

    #[test]
    fn events_from_other_threads_are_handled_in_order_and_in_batches() {
        let (sender, mailbox) = mailbox(10);
        let count = 2_000;
        let poster = std::thread::spawn(move || sender.push_all(0..count));
        poster.join().unwrap();
        let mut node = Recorder { seen: Vec::new(), iterations: 0, ticks: 0, stop_at: count - 1 };
        runtime().block_on(run(&mailbox, Duration::from_secs(3_600), &mut node));
        assert_eq!(node.seen, (0..count).collect::<Vec<_>>());
        assert_eq!(node.iterations, 4, "512 events per iteration");
    }

    #[test]
    fn a_full_mailbox_refuses_offers_but_accepts_pushes() {
        let (sender, mailbox) = mailbox(2);
        assert_eq!(sender.offer(1), Ok(()));
        assert_eq!(sender.offer(2), Ok(()));
        assert_eq!(sender.offer(3), Err(3));
        assert!(!sender.has_capacity());
        sender.push(4);
        let mut events = Vec::new();
        assert!(!mailbox.drain(&mut events, 10));
        assert_eq!(events, [1, 2, 4]);
    }

    #[test]
    fn a_quiescent_node_gets_no_ticks() {
        struct Resting(u32, usize);
        impl EventHandler for Resting {
            type Event = u32;
            fn handle(&mut self, event: u32) {
                self.0 = event;
            }
            fn tick(&mut self) {
                self.1 += 1;
            }
            fn quiescent_for(&self) -> Duration {
                Duration::from_secs(3_600)
            }
            fn end_iteration(&mut self) -> ControlFlow<()> {
                if self.0 == 1_999 {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            }
        }
        let (sender, mailbox) = mailbox(2);
        sender.push_all(0..2_000);
        let mut node = Resting(0, 0);
        runtime().block_on(run(&mailbox, Duration::ZERO, &mut node));
        assert_eq!(node.1, 1, "quiescence takes effect after the first iteration");
    }

    #[test]
    fn ticks_come_without_events() {
        let (sender, mailbox) = mailbox(2);
        struct UntilTicks(usize, MailboxSender<u32>);
        impl EventHandler for UntilTicks {
            type Event = u32;
            fn handle(&mut self, _: u32) {}
            fn tick(&mut self) {
                self.0 += 1;
            }
            fn end_iteration(&mut self) -> ControlFlow<()> {
                if self.0 == 3 {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            }
        }
        let mut node = UntilTicks(0, sender);
        runtime().block_on(run(&mailbox, Duration::from_millis(1), &mut node));
        assert_eq!(node.0, 3);
        assert!(node.1.is_empty());
    }
}
