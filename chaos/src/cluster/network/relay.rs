//! A lossy, slow or bandwidth-limited link, built from TAP devices and a thread that forwards frames between them.
//!
//! The kernel's `netem` would do the same, but many kernels and containers lack it.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use rustix::event::{poll, PollFd, PollFlags, Timespec};

/// Frames held in one direction. Further frames are dropped, as a full switch buffer would drop them.
const MAX_QUEUED_FRAMES: usize = 16_384;
/// A bandwidth-limited link drops a frame that would wait longer than this to be sent.
const MAX_QUEUEING_DELAY: Duration = Duration::from_millis(500);
/// The thread checks for a stop request at least this often.
const STOP_CHECK: Duration = Duration::from_millis(20);
/// Larger than any frame at an MTU of 1 500 bytes.
const FRAME_BUFFER: usize = 2_048;

/// How a link treats frames. Each setting applies to both directions separately.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Impairment {
    /// Probability that a frame is dropped, from 0 to 1.
    pub loss: f64,
    /// Added one-way delay.
    pub delay: Duration,
    /// Link speed in bits per second; `None` is unlimited.
    pub bits_per_second: Option<u64>,
    /// Seed of the random losses.
    pub seed: u64,
}

/// Forwards frames until it is dropped.
#[derive(Debug)]
pub(super) struct Relay {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    affected: AtomicU64,
}

impl Relay {
    /// Connects the two TAP devices of each pair. All pairs share one link: index 0 is the host's end of it.
    pub(super) fn start(pairs: Vec<[File; 2]>, impairment: Impairment) -> std::io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let for_thread = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("relay".to_owned())
            .spawn(move || forward(&pairs, impairment, &for_thread))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Frames dropped or delayed so far.
    pub(super) fn affected(&self) -> u64 {
        self.shared.affected.load(Ordering::Relaxed)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Frame {
    due: Instant,
    pair: usize,
    bytes: Vec<u8>,
}

/// One direction of the link.
struct Direction {
    impairment: Impairment,
    random: SmallRng,
    /// When the link has sent everything that is queued.
    idle_at: Instant,
    queue: VecDeque<Frame>,
}

impl Direction {
    fn new(impairment: Impairment, side: u64, now: Instant) -> Self {
        Self {
            impairment,
            random: SmallRng::seed_from_u64(impairment.seed ^ side),
            idle_at: now,
            queue: VecDeque::new(),
        }
    }

    /// Queues or drops a frame. Returns whether it was dropped or delayed.
    fn accept(&mut self, now: Instant, pair: usize, bytes: &[u8]) -> bool {
        let full = self.queue.len() >= MAX_QUEUED_FRAMES || self.idle_at > now + MAX_QUEUEING_DELAY;
        if full || self.random.random_bool(self.impairment.loss) {
            return true;
        }
        let sending = self.impairment.bits_per_second.map_or(0.0, |speed| (bytes.len() * 8) as f64 / speed as f64);
        self.idle_at = self.idle_at.max(now) + Duration::from_secs_f64(sending);
        let due = self.idle_at + self.impairment.delay;
        self.queue.push_back(Frame { due, pair, bytes: bytes.to_vec() });
        due > now
    }

    fn next_due(&mut self, now: Instant) -> Option<Frame> {
        self.queue.front().filter(|frame| frame.due <= now)?;
        self.queue.pop_front()
    }
}

fn forward(pairs: &[[File; 2]], impairment: Impairment, shared: &Shared) {
    let mut directions = [0, 1].map(|side| Direction::new(impairment, side, Instant::now()));
    let mut buffer = [0; FRAME_BUFFER];
    while !shared.stop.load(Ordering::Relaxed) {
        for (side, direction) in directions.iter_mut().enumerate() {
            for (pair, taps) in pairs.iter().enumerate() {
                while let Ok(length @ 1..) = (&taps[side]).read(&mut buffer) {
                    let affected = direction.accept(Instant::now(), pair, &buffer[..length]);
                    shared.affected.fetch_add(affected.into(), Ordering::Relaxed);
                }
            }
            while let Some(frame) = direction.next_due(Instant::now()) {
                // A frame that the device refuses is lost, as on a real link.
                let _ = (&pairs[frame.pair][1 - side]).write(&frame.bytes);
            }
        }
        let next = directions.iter().filter_map(|direction| direction.queue.front()).map(|frame| frame.due).min();
        let wait = next.map_or(STOP_CHECK, |due| due.saturating_duration_since(Instant::now()).min(STOP_CHECK));
        let mut taps: Vec<_> = pairs.iter().flatten().map(|tap| PollFd::new(tap, PollFlags::IN)).collect();
        // An interrupted wait only starts the next iteration early.
        let _ = poll(&mut taps, Timespec::try_from(wait).ok().as_ref());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configured_share_of_frames_is_dropped() {
        let now = Instant::now();
        let mut link = Direction::new(Impairment { loss: 0.3, ..Impairment::default() }, 0, now);
        let dropped = (0..10_000).filter(|_| link.accept(now, 0, &[0; 100])).count();
        assert!((2_800..3_200).contains(&dropped), "{dropped}");
        assert_eq!(link.queue.len(), 10_000 - dropped);
    }

    #[test]
    fn a_frame_leaves_after_its_sending_time_and_the_delay() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let impairment = Impairment { delay: ms(200), bits_per_second: Some(8_000), ..Impairment::default() };
        let mut link = Direction::new(impairment, 0, now);
        for _ in 0..100 {
            link.accept(now, 0, &[0; 100]);
        }
        assert_eq!(link.queue.len(), 6, "100 ms each, and at most 500 ms of queueing");
        assert!(link.next_due(now + ms(299)).is_none());
        assert!(link.next_due(now + ms(301)).is_some());
        assert!(link.next_due(now + ms(301)).is_none());
    }
}
