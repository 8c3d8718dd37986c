//! Denials on their way into the directory.
//!
//! Data nodes send each denial to all observers, and followers repeat theirs in their gossip. Every observer keeps a
//! denial until it sees it in its directory, so a change of the leader loses none. The directory skips duplicates.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_consensus::directory::{bounded, Directory};
use quorate_proto::time::BootTime;
use quorate_proto::v1::{AuditChain, AuditRecord};

/// Further denials are dropped.
const CAPACITY: usize = 256;
/// The maximum number of denials in one command or gossip message.
const BATCH: usize = 16;
/// The minimum time between two batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);

/// The denials that this observer knows, and that its directory lacks.
#[derive(Debug, Default)]
pub struct DenialQueue {
    waiting: VecDeque<AuditRecord>,
    /// The queue has none of the recorded denials up to this ID.
    checked_id: u64,
    next_batch: BootTime,
}

impl DenialQueue {
    pub fn push(&mut self, directory: &Directory, denial: AuditRecord) {
        // Only a command of the leader may add to the `admin` chain.
        let denial = bounded(AuditRecord { chain: AuditChain::Denials.into(), ..denial });
        if self.waiting.len() < CAPACITY
            && !self.waiting.iter().any(|known| known.is_same_event(&denial))
            && !directory.audit().chain(AuditChain::Denials).has_event(&denial)
        {
            self.waiting.push_back(denial);
        }
    }

    /// The oldest denials that are still not recorded, for the leader to propose or for a follower to gossip. Empty if
    /// no batch is due.
    pub fn next_batch(&mut self, now: BootTime, directory: &Directory) -> Vec<AuditRecord> {
        let chain = directory.audit().chain(AuditChain::Denials);
        for recorded in chain.after(std::mem::replace(&mut self.checked_id, chain.last_id())) {
            self.waiting.retain(|denial| !denial.is_same_event(recorded));
        }
        if self.waiting.is_empty() || now < self.next_batch {
            return Vec::new();
        }
        self.next_batch = now + BATCH_INTERVAL;
        self.waiting.iter().take(BATCH).cloned().collect()
    }
}
