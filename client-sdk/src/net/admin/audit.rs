//! [`Admin`] calls that read the audit log.

use quorate_proto::enums::AuditChain;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1;
use quorate_proto::v1::directory_client::DirectoryClient;

use super::handle::Admin;
use crate::net::observer_client::rpc;
use crate::net::wire::{fields, from_wire};

/// An administrative call, a refused call or a failed login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditRecord {
    /// Counts from 1 within its chain. It jumps after a rebuild of the directory.
    pub id: u64,
    /// Cluster time. For a denial of access or a failed login, the clock of `node`.
    pub at: LogTime,
    /// The caller. After a failed login it is only what the caller claimed, or `unknown`.
    pub principal: String,
    /// The caller's IP address and port.
    pub address: String,
    /// The process that received the call, such as `observer 101` or `node 2`.
    pub node: String,
    /// The command, such as `topic create`. For a denial of access or a failed login, the gRPC method.
    pub operation: String,
    /// What the call was about.
    pub subject: String,
    /// Its arguments.
    pub arguments: String,
    /// `OK`, or the code of the refusal. It is text because the hash covers it.
    pub result: String,
    /// What changed, or why the call was refused.
    pub effect: String,
    /// The number of earlier denials that `node` did not report, because of its rate limit.
    pub suppressed: u64,
    /// The hash of the record before it. Empty for the first record of a chain.
    pub previous_hash: String,
    /// The hexadecimal BLAKE3 hash of the chain's name and of all other fields.
    pub hash: String,
}

fields!(v1::AuditRecord => AuditRecord {
    id, at: at_us, principal, address, node, operation, subject, arguments, result, effect, suppressed, previous_hash,
    hash,
});

impl Admin {
    /// Returns the retained records of a chain whose ID is above `after`, oldest first. A chain has at most 8 MiB.
    /// Needs `admin`.
    pub async fn list_audit(&self, chain: AuditChain, after: u64) -> Result<Vec<AuditRecord>, Refusal> {
        self.read_audit(None, chain, after).await.map(from_wire)
    }

    /// Reads the copy of the observer at the address `at`, without retries, or else that of any observer.
    pub(super) async fn read_audit(
        &self,
        at: Option<&str>,
        chain: AuditChain,
        after: u64,
    ) -> Result<Vec<v1::AuditRecord>, Refusal> {
        let mut records = Vec::new();
        let mut request = v1::ListAuditRequest { limit: 0, chain: chain.into(), after };
        loop {
            let page = match at {
                Some(address) => self.observers().attempt(address, request, rpc!(DirectoryClient::list_audit)).await?,
                None => self.observers().call(request, rpc!(DirectoryClient::list_audit)).await?,
            };
            let next = page.records.last().map(|last| last.id).filter(|id| *id > request.after && *id < page.last_id);
            records.extend(page.records);
            let Some(next) = next else { return Ok(records) };
            request.after = next;
        }
    }
}
