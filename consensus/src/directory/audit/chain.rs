//! One hash chain, and the bounds on its records.

use std::collections::VecDeque;
use std::sync::Arc;

use prost::Message as _;
use quorate_proto::groups::truncate;
use quorate_proto::v1::{AuditChain, AuditRecord};

/// The bounds of one chain.
struct Limits {
    records: usize,
    bytes: usize,
    /// The maximum length of a record's subject, arguments and effect, in bytes.
    text: usize,
}

/// The texts are long enough for the largest change of the policy, so that padding cannot hide a rule.
const ADMIN: Limits = Limits { records: 10_000, bytes: 8 << 20, text: 64 << 10 };
const DENIALS: Limits = Limits { records: 5_000, bytes: 2 << 20, text: 512 };
/// The maximum length of a record's other texts, in bytes.
const NAME_MAX: usize = 160;
const ELLIPSIS: &str = "...";

fn limits(chain: AuditChain) -> Limits {
    match chain {
        AuditChain::Admin => ADMIN,
        _ => DENIALS,
    }
}

/// Shortens the record's texts to the bounds of its chain, and clears the fields that the chain assigns.
pub fn bounded(record: AuditRecord) -> AuditRecord {
    let shorten = |text: String, max: usize| match text.len() > max {
        true => truncate(&text, max - ELLIPSIS.len()).to_owned() + ELLIPSIS,
        false => text,
    };
    let max = limits(record.chain()).text;
    AuditRecord {
        chain: record.chain().into(),
        at_us: record.at_us,
        suppressed: record.suppressed,
        principal: shorten(record.principal, NAME_MAX),
        address: shorten(record.address, NAME_MAX),
        node: shorten(record.node, NAME_MAX),
        operation: shorten(record.operation, NAME_MAX),
        result: shorten(record.result, NAME_MAX),
        subject: shorten(record.subject, max),
        arguments: shorten(record.arguments, max),
        effect: shorten(record.effect, max),
        ..AuditRecord::default()
    }
}

/// The newest records of a chain. Each has the hash of the one before it, so the oldest still names what was evicted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Chain {
    /// Shared, because the directory is cloned for every copy that goes to the nodes.
    records: VecDeque<Arc<AuditRecord>>,
    /// The encoded size of `records`.
    bytes: usize,
}

impl Chain {
    /// The retained records with a higher ID than `id`, oldest first.
    pub fn after(&self, id: u64) -> impl DoubleEndedIterator<Item = &AuditRecord> {
        self.records.range(self.records.partition_point(|record| record.id <= id)..).map(Arc::as_ref)
    }

    /// All retained records, even if an edit has left their IDs out of order.
    pub(super) fn all(&self) -> impl Iterator<Item = &AuditRecord> {
        self.records.iter().map(Arc::as_ref)
    }

    /// The newest record.
    #[must_use]
    pub fn last(&self) -> Option<&AuditRecord> {
        self.records.back().map(Arc::as_ref)
    }

    /// The ID of the newest record, or 0.
    #[must_use]
    pub fn last_id(&self) -> u64 {
        self.last().map_or(0, |record| record.id)
    }

    /// Whether a retained record describes the same event as `other`.
    pub fn has_event(&self, other: &AuditRecord) -> bool {
        self.records.iter().rev().any(|record| record.is_same_event(other))
    }

    pub(super) fn append(&mut self, id: u64, record: AuditRecord) {
        let Limits { records, bytes, .. } = limits(record.chain());
        let previous_hash = self.last().map(|last| last.hash.clone()).unwrap_or_default();
        let linked = AuditRecord { id, previous_hash, ..record };
        self.push(AuditRecord { hash: linked.compute_hash(), ..linked });
        self.evict(records, bytes);
    }

    pub(super) fn push(&mut self, record: AuditRecord) {
        self.bytes += record.encoded_len();
        self.records.push_back(Arc::new(record));
    }

    /// Removes the oldest records until the rest is within both bounds. The newest record always stays.
    pub(super) fn evict(&mut self, records: usize, bytes: usize) {
        while self.records.len() > 1 && (self.records.len() > records || self.bytes > bytes) {
            self.bytes -= self.records.pop_front().map_or(0, |oldest| oldest.encoded_len());
        }
    }
}
