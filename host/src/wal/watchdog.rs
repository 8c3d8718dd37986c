//! Detects a hung flush (protocol B4). It runs on its own thread, because the event loop may be blocked on the disk
//! too.
//!
//! It counts consecutive samples of the same flush instead of comparing times. A process that was suspended and resumed
//! also has an old flush in flight, although the disk is healthy.

use std::sync::Arc;
use std::time::Duration;

use super::queue::Shared;

/// A flush is hung if it is in flight in this many consecutive samples.
const SAMPLES: u32 = 30;

/// Runs until the log is closed or a hung flush has been reported.
pub(super) fn watch(shared: &Arc<Shared>, hang_timeout: Duration) {
    let period = hang_timeout / SAMPLES;
    let (mut seen, mut times) = (None, 0);
    while !shared.stopped_within(period) {
        let flush = shared.flush_in_flight();
        times = if flush.is_some() && flush == seen { times + 1 } else { 0 };
        seen = flush;
        if times >= SAMPLES {
            shared.hung(period * times);
            return;
        }
    }
}
