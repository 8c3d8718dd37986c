//! Applies the decisions of the [`Throttle`] to everything that competes with publishing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use quorate_host::copy_throttle::CopyThrottle;
use quorate_proto::time::BootTime;

use crate::read::catch_up::{CatchUpReader, PublishLoad, Throttle};

/// Slows down catch-up reads, outgoing snapshots, uploads and fetches while publishing is behind.
pub struct ReadThrottle {
    throttle: Throttle,
    catch_up: Arc<CatchUpReader>,
    snapshots: Arc<CopyThrottle>,
    uploads: Arc<CopyThrottle>,
    max_upload_rate: u64,
    publishing_behind: Arc<AtomicBool>,
}

impl ReadThrottle {
    /// `snapshots` limits the rate of all outgoing snapshots, and `uploads` that of all uploads, in bytes per second.
    pub fn new(
        throttle: Throttle,
        catch_up: Arc<CatchUpReader>,
        snapshots: Arc<CopyThrottle>,
        (uploads, max_upload_rate): (Arc<CopyThrottle>, u64),
    ) -> Self {
        uploads.set_rate(max_upload_rate);
        Self { throttle, catch_up, snapshots, uploads, max_upload_rate, publishing_behind: Arc::default() }
    }

    /// The flag on which the broker delays fetches.
    pub fn publishing_behind(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.publishing_behind)
    }

    /// Changes the configured rates of all catch-up reads and of each snapshot, in bytes per second.
    pub fn set_max_rates(&mut self, catch_up: u64, snapshot: u64) {
        self.throttle.set_max_rate(catch_up);
        self.snapshots.set_transfer_rate(snapshot);
    }

    /// Adjusts the limits if a sample is due.
    pub fn on_tick(&mut self, now: BootTime, load: PublishLoad) {
        let Some(limits) = self.throttle.sample(now, load) else { return };
        self.catch_up.set_rate(now, limits.catch_up_rate);
        self.snapshots.set_rate(limits.snapshot_rate());
        self.uploads.set_rate(limits.snapshot_rate().min(self.max_upload_rate));
        let behind = limits.publishing_behind;
        if self.publishing_behind.swap(behind, Ordering::Relaxed) != behind {
            match behind {
                true => tracing::warn!("publishing is behind: throttling reads"),
                false => tracing::info!("publishing has caught up: reads are no longer throttled"),
            }
            metrics::gauge!("quorate_reads_throttled").set(f64::from(u8::from(behind)));
        }
    }
}
