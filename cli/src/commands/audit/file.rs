//! The export format: one JSON object per line. Exports can be concatenated.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::admin::AuditChain;
use quorate_proto::v1::AuditRecord;
use serde::{Deserialize, Serialize};

/// One record. An unknown field is refused, because no hash would cover it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    chain: String,
    id: u64,
    at_us: i64,
    principal: String,
    address: String,
    node: String,
    operation: String,
    subject: String,
    arguments: String,
    result: String,
    effect: String,
    suppressed: u64,
    previous_hash: String,
    hash: String,
    /// The first and last ID of the export that wrote this line. A chain alone does not show that its ends are cut off.
    #[serde(skip_serializing_if = "Option::is_none")]
    export: Option<[u64; 2]>,
}

impl From<AuditRecord> for Line {
    fn from(record: AuditRecord) -> Self {
        Self {
            chain: record.chain().as_str().to_owned(),
            id: record.id,
            at_us: record.at_us,
            principal: record.principal,
            address: record.address,
            node: record.node,
            operation: record.operation,
            subject: record.subject,
            arguments: record.arguments,
            result: record.result,
            effect: record.effect,
            suppressed: record.suppressed,
            previous_hash: record.previous_hash,
            hash: record.hash,
            export: None,
        }
    }
}

impl Line {
    fn into_record(self, chain: AuditChain) -> AuditRecord {
        AuditRecord {
            chain: chain.into(),
            id: self.id,
            at_us: self.at_us,
            principal: self.principal,
            address: self.address,
            node: self.node,
            operation: self.operation,
            subject: self.subject,
            arguments: self.arguments,
            result: self.result,
            effect: self.effect,
            suppressed: self.suppressed,
            previous_hash: self.previous_hash,
            hash: self.hash,
        }
    }
}

/// The lines of one export.
pub fn lines(records: Vec<AuditRecord>) -> impl Iterator<Item = Line> {
    let export = records.first().zip(records.last()).map(|(first, last)| [first.id, last.id]);
    records.into_iter().map(move |record| Line { export, ..record.into() })
}

/// Returns the records of each chain in the order of the file, or what is wrong with the file.
pub fn parse(content: &[u8]) -> Result<BTreeMap<AuditChain, Vec<AuditRecord>>, String> {
    let (mut chains, mut missing) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
    for (number, text) in (1..).zip(content.split(|byte| *byte == b'\n')) {
        if text.trim_ascii().is_empty() {
            continue;
        }
        let line: Line = serde_json::from_slice(text).map_err(|why| format!("line {number} is not a record: {why}"))?;
        let chain = AuditChain::ALL.into_iter().find(|chain| chain.as_str() == line.chain);
        let (chain, ends) = chain.zip(line.export).ok_or_else(|| format!("line {number} is not part of an export"))?;
        missing.extend(ends.map(|id| (chain, id)));
        chains.entry(chain).or_default().push(line.into_record(chain));
    }
    for record in chains.values().flatten() {
        missing.remove(&(record.chain(), record.id));
    }
    match missing.first() {
        Some((chain, id)) => Err(format!("record {id} of the {} chain was exported, but is missing", chain.as_str())),
        None => Ok(chains),
    }
}
