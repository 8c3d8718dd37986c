//! Invariant: every observer's audit chains verify, and all observers have the same record under each ID.

use std::collections::BTreeMap;

use quorate_consensus::directory::Directory;
use quorate_proto::audit::verify_chain;
use quorate_proto::ids::NodeId;
use quorate_proto::time::LogTime;
use quorate_proto::v1::{AuditChain, AuditRecord};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "audit log";

/// The hashes of the records seen so far.
#[derive(Debug, Default)]
pub struct AuditChains {
    /// By the directory's creation time, because the empty directory that follows a loss starts its own chains.
    hashes: BTreeMap<(LogTime, AuditChain, u64), String>,
}

impl AuditChains {
    /// Checks an observer's directory after an event-loop iteration.
    ///
    /// # Errors
    /// A chain is broken, or a record differs from the one that was seen under its ID before.
    pub fn at(&mut self, now: Instant, observer: NodeId, directory: &Directory) -> Result<(), Violation> {
        for name in AuditChain::ALL {
            let violation = |what| Violation::new(NAME, now, format!("{observer}, {} chain: {what}", name.as_str()));
            let chain = directory.audit().chain(name);
            // The checker of the directories compares the rest of a chain whose head is known.
            let is_known =
                |head: &AuditRecord| self.hashes.get(&(directory.created_at(), name, head.id)) == Some(&head.hash);
            if chain.last().is_none_or(is_known) {
                continue;
            }
            verify_chain(chain.after(0)).map_err(|broken| violation(broken.to_string()))?;
            for record in chain.after(0) {
                let key = (directory.created_at(), name, record.id);
                if *self.hashes.entry(key).or_insert_with(|| record.hash.clone()) != record.hash {
                    return Err(violation(format!("record {} has changed", record.id)));
                }
            }
        }
        Ok(())
    }
}
