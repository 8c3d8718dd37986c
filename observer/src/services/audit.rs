//! Pages of the audit log.

use prost::Message as _;
use quorate_consensus::directory::Directory;
use quorate_proto::v1::{AuditRecord, ListAuditRequest, ListAuditResponse};

const PAGE_RECORDS: u32 = 1_000;
/// A page ends with the record that exceeds this size.
const PAGE_BYTES: usize = 1 << 20;

pub(super) fn page(directory: &Directory, request: ListAuditRequest) -> ListAuditResponse {
    let chain = directory.audit().chain(request.chain());
    let limit = if request.limit == 0 { PAGE_RECORDS } else { request.limit.min(PAGE_RECORDS) };
    let mut bytes = 0;
    let fits = |record: &&AuditRecord| {
        let has_space = bytes < PAGE_BYTES;
        bytes += record.encoded_len();
        has_space
    };
    let records = chain.after(request.after).take(limit as usize).take_while(fits).cloned().collect();
    ListAuditResponse { records, last_id: chain.last_id() }
}
