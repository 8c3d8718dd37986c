//! The IDs of recently applied administrative operations. They make retries idempotent.

use std::collections::{BTreeSet, VecDeque};

use quorate_proto::ids::OperationId;

/// The number of operation IDs that the directory retains.
pub const MAX_RECENT_OPERATIONS: usize = 10_000;

/// A bounded set of operation IDs that evicts the oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RecentOperations {
    order: VecDeque<OperationId>,
    index: BTreeSet<OperationId>,
}

impl RecentOperations {
    /// Adds an ID. `NONE` is never stored.
    pub(super) fn insert(&mut self, operation: OperationId) {
        if operation == OperationId::NONE || !self.index.insert(operation) {
            return;
        }
        self.order.push_back(operation);
        let surplus = self.order.len().saturating_sub(MAX_RECENT_OPERATIONS);
        for oldest in self.order.drain(..surplus) {
            self.index.remove(&oldest);
        }
    }

    pub(super) fn contains(&self, operation: OperationId) -> bool {
        self.index.contains(&operation)
    }

    /// The IDs, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &OperationId> {
        self.order.iter()
    }
}
