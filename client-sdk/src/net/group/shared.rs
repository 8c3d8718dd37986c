//! The core behind a mutex, shared by the application's handles and the driver.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};

use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::ids::{Ticket, TopicId};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use tokio::sync::{oneshot, Notify};

use super::commit::{shut_down, CommitFuture, Outcome};
use crate::core::group::{Commit, Delivery, Effect, GroupCore};
use crate::core::routes::TopicRoutes;
use crate::net::consumer::outage::Outages;
use crate::net::context::ClientContext;

#[derive(Debug)]
struct State {
    core: GroupCore,
    /// When the driver will poll the core without being notified.
    driver_due: BootTime,
    /// The task that waits for a delivery.
    reader: Option<Waker>,
    commits: BTreeMap<Ticket, (oneshot::Sender<Result<(), Refusal>>, Outcome)>,
    is_stopped: bool,
    /// The driver has ended, so nothing is committed any more.
    is_orphaned: bool,
    /// Deliveries that the metrics do not include yet.
    deliveries: u64,
}

/// What the driver has to do.
pub(super) struct Work {
    pub effects: Vec<Effect>,
    pub deadline: BootTime,
    pub deliveries: u64,
    pub buffered_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub context: Arc<ClientContext>,
    pub topic_id: TopicId,
    pub origin_id: TopicId,
    pub outages: Outages,
    pub wake_driver: Notify,
    state: Mutex<State>,
}

impl Shared {
    pub fn new(context: Arc<ClientContext>, topic: &TopicRoutes, core: GroupCore) -> Self {
        let state = State {
            core,
            driver_due: BootTime::ZERO,
            reader: None,
            commits: BTreeMap::new(),
            is_stopped: false,
            is_orphaned: false,
            deliveries: 0,
        };
        Self {
            context,
            topic_id: topic.id,
            origin_id: topic.origin_id,
            outages: Outages::default(),
            wake_driver: Notify::new(),
            state: Mutex::new(state),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Changes the state, and wakes the tasks that may have something to do afterwards.
    fn change<T>(&self, wake_reader: bool, change: impl FnOnce(&mut State, BootTime) -> T) -> T {
        let mut state = self.lock();
        // Read the clock under the lock, so that the core never sees it go back.
        let result = change(&mut state, self.context.now());
        let deadline = state.core.deadline();
        let wake_driver = deadline < state.driver_due;
        state.driver_due = state.driver_due.min(deadline);
        let reader = state.reader.take_if(|_| wake_reader);
        drop(state);
        if wake_driver {
            self.wake_driver.notify_one();
        }
        reader.into_iter().for_each(Waker::wake);
        result
    }

    pub fn read<T>(&self, read: impl FnOnce(&GroupCore) -> T) -> T {
        read(&self.lock().core)
    }

    pub fn update(&self, update: impl FnOnce(&mut GroupCore, BootTime)) {
        self.change(true, |state, now| update(&mut state.core, now));
    }

    pub fn commit(&self, operation: impl FnOnce(&mut GroupCore, BootTime) -> Commit) -> CommitFuture {
        self.change(true, |state, now| match operation(&mut state.core, now) {
            Commit::Done(outcome) => CommitFuture::done(outcome),
            Commit::Pending(_) if state.is_orphaned => CommitFuture::done(Err(shut_down())),
            Commit::Pending(ticket) => {
                let (_, outcome) = state.commits.entry(ticket).or_insert_with(|| {
                    let (sender, receiver) = oneshot::channel();
                    (sender, receiver.shared())
                });
                CommitFuture::pending(outcome.clone())
            }
        })
    }

    pub fn next(&self, waker: &Waker) -> Poll<Option<Result<Delivery, Refusal>>> {
        self.change(false, |state, now| {
            if state.is_stopped {
                return Poll::Ready(None);
            }
            let next = state.core.next(now);
            match next {
                Poll::Pending if state.is_orphaned => {
                    state.is_stopped = true;
                    return Poll::Ready(Some(Err(shut_down())));
                }
                Poll::Pending => state.reader = Some(waker.clone()),
                Poll::Ready(Some(Ok(_))) => state.deliveries += 1,
                Poll::Ready(_) => {}
            }
            next
        })
    }

    pub fn stop(&self) {
        self.change(true, |state, _| state.is_stopped = true);
    }

    /// Passes the driver's inputs to the core, and polls it.
    pub fn poll(&self, feed: impl FnOnce(&mut GroupCore, BootTime)) -> Work {
        self.change(true, |state, now| {
            feed(&mut state.core, now);
            let effects = state.core.poll(now);
            state.driver_due = state.core.deadline();
            let (deliveries, buffered_bytes) = (std::mem::take(&mut state.deliveries), state.core.buffered_bytes());
            Work { effects, deadline: state.driver_due, deliveries, buffered_bytes }
        })
    }

    pub fn settle(&self, ticket: Ticket, outcome: Result<(), Refusal>) {
        let waiting = self.lock().commits.remove(&ticket);
        if let Some((sender, _receiver)) = waiting {
            // It cannot fail while `_receiver` exists.
            let _ = sender.send(outcome);
        }
    }

    /// Fails everything that waits for the driver.
    pub fn orphan(&self) {
        self.change(true, |state, _| {
            state.is_orphaned = true;
            std::mem::take(&mut state.commits)
        });
    }
}
