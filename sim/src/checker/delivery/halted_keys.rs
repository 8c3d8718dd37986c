//! Invariant: if a producer halts on refusals, no record passes a refused one with the same record key (protocol I7).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::ids::{Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "no record passes a refused one";

/// The records that were sent after a refused one of their key, before the application released that key.
#[derive(Debug, Default)]
pub struct HaltedKeys {
    /// The refused value that precedes each of them.
    behind: BTreeMap<Bytes, Bytes>,
}

impl HaltedKeys {
    /// Records that the application has learned of a failure of `refused`, and had sent `later` by then.
    pub fn refused(&mut self, refused: &Bytes, later: Vec<Bytes>) {
        self.behind.extend(later.into_iter().map(|value| (value, refused.clone())));
    }

    /// Checks a partition's final log. Values in `raced` are exempt, because a second producer sent them too.
    ///
    /// # Errors
    /// The log has a record that had to be halted.
    pub fn check(
        &self,
        now: Instant,
        group: RaftGroupId,
        log: &BTreeMap<Offset, Bytes>,
        raced: &BTreeSet<Bytes>,
    ) -> Result<(), Violation> {
        for (offset, value) in log.iter().filter(|(_, value)| !raced.contains(*value)) {
            if let Some(refused) = self.behind.get(value) {
                return Err(Violation::new(NAME, now, format!("{group} {offset}: {value:?} has passed {refused:?}")));
            }
        }
        Ok(())
    }
}
