//! Invariant: replicas at the same high watermark have the same state machine digest (protocol W3).

use std::collections::BTreeMap;

use quorate_node_core::partition::Digest;
use quorate_proto::ids::{NodeId, Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "digests are equal";

/// Digests by high watermark.
#[derive(Debug, Default)]
pub struct Digests {
    seen: BTreeMap<(RaftGroupId, Offset), (Digest, NodeId)>,
}

impl Digests {
    /// Records a replica's digest at high watermark `offset`.
    ///
    /// # Errors
    /// Another replica had a different digest at that offset.
    pub fn at(
        &mut self,
        now: Instant,
        group: RaftGroupId,
        node: NodeId,
        offset: Offset,
        digest: Digest,
    ) -> Result<(), Violation> {
        let (first, by) = *self.seen.entry((group, offset)).or_insert((digest, node));
        if first == digest {
            return Ok(());
        }
        Err(Violation::new(NAME, now, format!("{node} and {by} differ at {group} {offset}")))
    }

    /// Returns the number of offsets compared.
    #[must_use]
    pub fn count(&self) -> usize {
        self.seen.len()
    }
}
