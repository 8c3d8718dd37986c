//! Tests against real processes that assert how long something takes, or that saturate the machine. They run one at a
//! time: every test calls [`exclusive`] first.

#[path = "../common/mod.rs"]
mod common;

mod abandoned_records;
mod backpressure;
mod bench;
mod chaos;
mod failover;
mod groups;
mod handoff;
mod isolation;
mod load;
mod network;
mod new_topic;
mod slow_disk;

use parking_lot::{Mutex, MutexGuard};

/// Blocks until no other test of this binary is running. Hold the guard for the whole test.
fn exclusive() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    // A failed test must not fail the others.
    LOCK.lock()
}
