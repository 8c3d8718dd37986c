//! The audit log: two hash chains in the directory.
//!
//! The `admin` chain has the administrative calls that succeeded. A change and its record are one command, so neither
//! exists without the other. The `denials` chain has refused calls and failed logins. Strangers can cause those, so
//! they have their own capacity and cannot evict a change.
//!
//! Records do not raise the directory's version, because no route or assignment depends on them.

mod chain;

use quorate_proto::audit::RESULT_OK;
use quorate_proto::time::LogTime;
use quorate_proto::v1::{AuditChain, AuditRecord};

pub use chain::bounded;
pub use chain::Chain;

/// The copy for the data nodes has this many bytes of the newest `admin` records.
const NODE_COPY_BYTES: usize = 16 << 10;
/// After a rebuild, IDs continue at a multiple of this, so that the IDs of lost records are not used again.
const REBUILD_ID_STEP: u64 = 1_000_000_000;

/// Both chains.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AuditLog {
    admin: Chain,
    denials: Chain,
}

impl AuditLog {
    /// One chain.
    #[must_use]
    pub fn chain(&self, chain: AuditChain) -> &Chain {
        match chain {
            AuditChain::Admin => &self.admin,
            _ => &self.denials,
        }
    }

    /// The retained records of both chains.
    pub fn records(&self) -> impl Iterator<Item = &AuditRecord> {
        self.admin.all().chain(self.denials.all())
    }

    fn chain_mut(&mut self, chain: AuditChain) -> &mut Chain {
        match chain {
            AuditChain::Admin => &mut self.admin,
            _ => &mut self.denials,
        }
    }

    /// Adds a record to its chain, and gives it its ID and hashes. A denial that the chain already has is skipped,
    /// because several observers may propose it.
    pub(super) fn append(&mut self, record: AuditRecord) {
        let (name, record) = (record.chain(), bounded(record));
        let chain = self.chain_mut(name);
        if name == AuditChain::Admin || !chain.has_event(&record) {
            chain.append(chain.last_id().saturating_add(1), record);
        }
    }

    /// Restores the records of a snapshot as they are. Only `quorate audit verify` checks their hashes: an edited
    /// record must be reported, and must not stop the observer.
    pub(super) fn restore(records: Vec<AuditRecord>) -> Self {
        let mut log = Self::default();
        records.into_iter().for_each(|record| log.chain_mut(record.chain()).push(record));
        log
    }

    /// Drops all but the newest records, for the copy that the data nodes cache. Each chain keeps its head.
    pub(super) fn shorten_for_nodes(&mut self) {
        self.admin.evict(usize::MAX, NODE_COPY_BYTES);
        self.denials.evict(1, 0);
    }

    /// Continues the chains of a node's copy (protocol M5). Each gets a record of the gap, and then the records of
    /// `interim`, which the observers wrote between the loss and the rebuild.
    pub(super) fn resume_after_rebuild(&mut self, at: LogTime, interim: &Self) {
        for name in AuditChain::ALL {
            let chain = self.chain_mut(name);
            let last = chain.last_id();
            let gap = AuditRecord {
                chain: name.into(),
                at_us: at.0,
                operation: "audit gap".to_owned(),
                subject: format!("after record {last}"),
                result: RESULT_OK.to_owned(),
                effect: "the directory was rebuilt from a data node's copy; later records may be lost".to_owned(),
                ..AuditRecord::default()
            };
            chain.append((last / REBUILD_ID_STEP + 1).saturating_mul(REBUILD_ID_STEP), gap);
        }
        interim.records().for_each(|record| self.append(record.clone()));
    }
}

#[cfg(test)]
mod tests;
