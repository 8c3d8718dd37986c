//! Reads the audit log.

use quorate_proto::refusal::Refusal;
use quorate_proto::v1::{AuditChain, AuditRecord, ListAuditRequest};

use super::cluster::{directory, Admin};

impl Admin {
    /// Returns the retained records of a chain whose ID is above `after`, oldest first. A chain has at most 8 MiB.
    ///
    /// # Errors
    /// `FORBIDDEN` without the right `admin`; `UNREACHABLE` with each address tried.
    pub async fn list_audit(&self, chain: AuditChain, after: u64) -> Result<Vec<AuditRecord>, Refusal> {
        self.read_audit(None, chain, after).await
    }

    /// Returns a whole chain as the observer at `address` (`host:port`) has it. It does not retry.
    ///
    /// # Errors
    /// As [`Self::list_audit`].
    pub async fn list_audit_at(&self, address: &str, chain: AuditChain) -> Result<Vec<AuditRecord>, Refusal> {
        self.read_audit(Some(address), chain, 0).await
    }

    async fn read_audit(&self, at: Option<&str>, chain: AuditChain, after: u64) -> Result<Vec<AuditRecord>, Refusal> {
        let mut records: Vec<AuditRecord> = Vec::new();
        let mut request = ListAuditRequest { limit: 0, chain: chain.into(), after };
        loop {
            let send = move |channel| async move { directory(channel).list_audit(request).await };
            let page = match at {
                Some(address) => self.attempt(address, &send).await?,
                None => self.call(send).await?,
            };
            let next = page.records.last().map(|last| last.id).filter(|id| *id > request.after && *id < page.last_id);
            records.extend(page.records);
            let Some(next) = next else { return Ok(records) };
            request.after = next;
        }
    }
}
