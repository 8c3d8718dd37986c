//! The request queue and the other state that the log's handle, threads and file system wrapper share.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_consensus::effect::PersistWrite;
use quorate_proto::time::BootTime;

use super::{WalListener, WalRequest};
use crate::clock::Clock;

/// Bytes charged per request for headers, keys and hard state.
const REQUEST_OVERHEAD: usize = 128;

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<WalRequest>,
    fetches: VecDeque<WalRequest>,
    stop: bool,
    /// `Some(true)` once the writer has exited, and `Some(false)` once it is parked forever.
    ended: Option<bool>,
}

/// Shared state of one log.
pub(super) struct Shared {
    state: Mutex<State>,
    work: Condvar,
    fetch_work: Condvar,
    end: Condvar,
    watch: Condvar,
    queued_bytes: AtomicU64,
    limit: u64,
    /// Start of the flush in flight, in nanoseconds of `CLOCK_BOOTTIME`, or 0.
    flush_started: AtomicU64,
    last_flush: AtomicU64,
    /// The number of flushes. The next field is their total duration in nanoseconds.
    flushes: AtomicU64,
    flushing: AtomicU64,
    poisoned: AtomicBool,
    clock: Arc<dyn Clock>,
    notices: Arc<dyn WalListener>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("queued_bytes", &self.queued_bytes)
            .field("poisoned", &self.poisoned)
            .finish_non_exhaustive()
    }
}

impl Shared {
    pub(super) fn new(limit: u64, clock: Arc<dyn Clock>, notices: Arc<dyn WalListener>) -> Self {
        Self {
            state: Mutex::default(),
            work: Condvar::new(),
            fetch_work: Condvar::new(),
            end: Condvar::new(),
            watch: Condvar::new(),
            queued_bytes: AtomicU64::new(0),
            limit,
            flush_started: AtomicU64::new(0),
            last_flush: AtomicU64::new(0),
            flushes: AtomicU64::new(0),
            flushing: AtomicU64::new(0),
            poisoned: AtomicBool::new(false),
            clock,
            notices,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Each critical section is a single queue operation, so a poisoned lock still guards a consistent state.
        self.state.lock()
    }

    pub(super) fn submit(&self, requests: impl IntoIterator<Item = WalRequest>) {
        let (mut bytes, mut wake, mut wake_fetch) = (0, false, false);
        {
            let mut state = self.state();
            for request in requests {
                if matches!(request, WalRequest::Fetch { .. }) {
                    state.fetches.push_back(request);
                    wake_fetch = true;
                } else {
                    bytes += weight(&request) as u64;
                    state.waiting.push_back(request);
                    wake = true;
                }
            }
            self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        if wake {
            self.work.notify_one();
        }
        if wake_fetch {
            self.fetch_work.notify_one();
        }
    }

    /// Takes queued requests up to about `max_bytes`, at least one. Returns an empty batch after `timeout`, and `None`
    /// once the log is stopped and the queue is empty.
    pub(super) fn take(&self, max_bytes: usize, timeout: Duration) -> Option<Vec<WalRequest>> {
        let mut state = self.state();
        if state.waiting.is_empty() && !state.stop {
            self.work.wait_for(&mut state, timeout);
        }
        if state.waiting.is_empty() {
            return if state.stop { None } else { Some(Vec::new()) };
        }
        let (mut bytes, mut taken) = (0, Vec::with_capacity(state.waiting.len()));
        while let Some(request) = state.waiting.front() {
            let more = weight(request);
            if bytes > 0 && bytes + more > max_bytes {
                break;
            }
            bytes += more;
            taken.extend(state.waiting.pop_front());
        }
        Some(taken)
    }

    /// Subtracts completed requests from the queued bytes.
    pub(super) fn done(&self, bytes: usize) {
        self.queued_bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
    }

    /// Waits for the next fetch. Returns `None` once the log is stopped.
    pub(super) fn take_fetch(&self) -> Option<WalRequest> {
        let mut state = self.state();
        loop {
            if state.stop {
                return None;
            }
            if let Some(fetch) = state.fetches.pop_front() {
                return Some(fetch);
            }
            self.fetch_work.wait(&mut state);
        }
    }

    pub(super) fn stop(&self) {
        self.state().stop = true;
        self.work.notify_all();
        self.fetch_work.notify_all();
        self.watch.notify_all();
    }

    /// Waits up to `timeout` for the log to stop, and returns whether it has.
    pub(super) fn stopped_within(&self, timeout: Duration) -> bool {
        let mut state = self.state();
        let over = |state: &mut State| !state.stop && state.ended.is_none();
        self.watch.wait_while_for(&mut state, over, timeout);
        state.stop || state.ended.is_some()
    }

    /// Records that the writer has exited (`true`) or is parked forever (`false`).
    fn ended(&self, clean: bool) {
        self.state().ended.get_or_insert(clean);
        self.end.notify_all();
        self.watch.notify_all();
    }

    pub(super) fn ended_clean(&self) {
        self.ended(true);
    }

    /// Waits until the writer has exited or parked. Returns whether it can be joined.
    pub(super) fn wait_ended(&self) -> bool {
        let mut state = self.state();
        loop {
            if let Some(clean) = state.ended {
                return clean;
            }
            self.end.wait(&mut state);
        }
    }

    /// Notifies the listener once and parks the calling thread forever (B3). raft-engine can then neither report
    /// success nor unwind into code that would.
    pub(super) fn poison(&self, reason: &str) -> ! {
        if !self.poisoned.swap(true, Ordering::SeqCst) {
            self.notices.poisoned(reason);
        }
        self.ended(false);
        loop {
            thread::park();
        }
    }

    /// Reports a full disk and waits before the retry (B5). If the log is closed meanwhile, the thread parks forever.
    /// That is as safe as a kill, because unflushed writes were never acknowledged.
    pub(super) fn wait_for_space(&self, timeout: Duration) {
        self.notices.disk_full();
        if self.stopped_within(timeout) {
            self.ended(false);
            loop {
                thread::park();
            }
        }
    }

    /// Reports a corrupt old file (B6).
    pub(super) fn damaged(&self, what: &str) {
        self.notices.damaged(what);
    }

    pub(super) fn is_poisoned(&self) -> bool {
        self.poisoned.load(Ordering::SeqCst)
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.queued_bytes() < self.limit
    }

    pub(super) fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn now(&self) -> BootTime {
        self.clock.now()
    }

    pub(super) fn flush_begins(&self) -> BootTime {
        let now = self.clock.now();
        self.flush_started.store(now.0, Ordering::Relaxed);
        now
    }

    pub(super) fn flush_ended(&self) -> BootTime {
        let now = self.clock.now();
        let started = self.flush_started.swap(0, Ordering::Relaxed);
        self.flushing.fetch_add(now.0.saturating_sub(started), Ordering::Relaxed);
        self.flushes.fetch_add(1, Ordering::Relaxed);
        self.last_flush.store(now.0, Ordering::Relaxed);
        now
    }

    pub(super) fn flushes(&self) -> super::FlushStats {
        let total = Duration::from_nanos(self.flushing.load(Ordering::Relaxed));
        super::FlushStats { count: self.flushes.load(Ordering::Relaxed), total }
    }

    pub(super) fn flush_age(&self) -> Option<Duration> {
        self.flush_in_flight().map(|started| self.clock.now().since(started))
    }

    /// The start time of the flush in flight, which also identifies it.
    pub(super) fn flush_in_flight(&self) -> Option<BootTime> {
        let started = BootTime(self.flush_started.load(Ordering::Relaxed));
        (started != BootTime::ZERO).then_some(started)
    }

    /// Reports a hung flush (B4).
    pub(super) fn hung(&self, since: Duration) {
        self.notices.hung(since);
    }

    pub(super) fn last_flush(&self) -> BootTime {
        BootTime(self.last_flush.load(Ordering::Relaxed))
    }

    pub(super) fn notify(&self, notices: Vec<super::WalNotice>) {
        if !notices.is_empty() {
            self.notices.completed(notices);
        }
    }
}

/// The bytes that a request counts against the queue limit.
pub(super) fn weight(request: &WalRequest) -> usize {
    match request {
        WalRequest::Persist(write) => payload(write) + REQUEST_OVERHEAD,
        _ => REQUEST_OVERHEAD,
    }
}

fn payload(write: &PersistWrite) -> usize {
    let entries: usize = write.entries.iter().map(|entry| entry.data.len() + entry.context.len() + 32).sum();
    entries + write.puts.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
}
