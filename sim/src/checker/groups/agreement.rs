//! Invariant: replicas at the same applied index have the same state of consumer groups, including the delivery history,
//! also after a restart or a snapshot (protocol G2).

use std::collections::BTreeMap;

use quorate_node_core::partition::OffsetStore;
use quorate_proto::ids::{LogIndex, NodeId, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "replicas agree on groups";

/// The offset store by applied index.
#[derive(Debug, Default)]
pub struct Stores {
    seen: BTreeMap<RaftGroupId, BTreeMap<LogIndex, (OffsetStore, NodeId)>>,
}

impl Stores {
    /// Records a replica's store. Returns true if no replica has been seen at this index or a later one.
    ///
    /// # Errors
    /// Another replica had a different store at that index.
    pub fn at(
        &mut self,
        now: Instant,
        partition: RaftGroupId,
        node: NodeId,
        index: LogIndex,
        store: &OffsetStore,
    ) -> Result<bool, Violation> {
        let seen = self.seen.entry(partition).or_default();
        let is_newest = seen.last_key_value().is_none_or(|(newest, _)| *newest < index);
        let (first, by) = seen.entry(index).or_insert_with(|| (store.clone(), node));
        if first == store {
            return Ok(is_newest);
        }
        Err(Violation::new(NAME, now, format!("{partition} {index}: {node} has {store:?}, and {by} had {first:?}")))
    }
}
