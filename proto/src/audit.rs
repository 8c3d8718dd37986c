//! The hash chains of the audit log. `docs/operations/audit-log.md` specifies the hash.

use std::fmt;

use crate::v1::{AuditChain, AuditRecord};

/// The `result` of a call that succeeded. Any other result is the name of a reason.
pub const RESULT_OK: &str = "OK";

#[doc(hidden)]
impl AuditChain {
    /// Both chains.
    pub const ALL: [Self; 2] = [Self::Admin, Self::Denials];
}

impl AuditRecord {
    /// The hexadecimal BLAKE3 hash of all fields but `hash`. It covers all earlier records through `previous_hash`.
    #[must_use]
    pub fn compute_hash(&self) -> String {
        let (id, at_us, suppressed) = (self.id.to_string(), self.at_us.to_string(), self.suppressed.to_string());
        let fields: [&str; 13] = [
            self.chain().as_str(),
            &id,
            &at_us,
            &self.principal,
            &self.address,
            &self.node,
            &self.operation,
            &self.subject,
            &self.arguments,
            &self.result,
            &self.effect,
            &suppressed,
            &self.previous_hash,
        ];
        let mut hasher = blake3::Hasher::new();
        for field in fields {
            // The length keeps text from moving between two fields.
            hasher.update(&(field.len() as u64).to_le_bytes()).update(field.as_bytes());
        }
        hasher.finalize().to_hex().to_string()
    }

    /// Whether both records describe the same call, at the same process and microsecond.
    #[must_use]
    pub fn is_same_event(&self, other: &Self) -> bool {
        self.at_us == other.at_us
            && (&self.node, &self.address, &self.principal) == (&other.node, &other.address, &other.principal)
            && (&self.operation, &self.subject, &self.effect) == (&other.operation, &other.subject, &other.effect)
    }
}

/// Why records are not an unbroken part of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenChain {
    /// The record with this ID does not match its hash.
    Edited(u64),
    /// A record does not link to the one before it.
    Unlinked {
        /// The ID of the record before it.
        previous: u64,
        /// Its own ID.
        id: u64,
    },
}

impl fmt::Display for BrokenChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Edited(id) => write!(f, "record {id} does not match its hash, so it was edited"),
            Self::Unlinked { previous, id } => {
                write!(f, "record {id} does not follow record {previous}: records were removed, replaced or reordered")
            }
        }
    }
}

impl std::error::Error for BrokenChain {}

/// Checks that each record matches its hash and links to the one before it. The first record may follow any hash.
///
/// # Errors
/// The first record that fails.
pub fn verify_chain<'a>(records: impl IntoIterator<Item = &'a AuditRecord>) -> Result<(), BrokenChain> {
    let mut previous: Option<&AuditRecord> = None;
    for record in records {
        if record.hash != record.compute_hash() {
            return Err(BrokenChain::Edited(record.id));
        }
        if let Some(previous) = previous.filter(|p| p.hash != record.previous_hash || p.id >= record.id) {
            return Err(BrokenChain::Unlinked { previous: previous.id, id: record.id });
        }
        previous = Some(record);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_is_covered_by_the_hash() {
        let edits: [fn(&mut AuditRecord); 14] = [
            |_| {},
            |r| r.set_chain(AuditChain::Denials),
            |r| r.id = 1,
            |r| r.at_us = 1,
            |r| r.suppressed = 1,
            |r| r.principal.push('x'),
            |r| r.address.push('x'),
            |r| r.node.push('x'),
            |r| r.operation.push('x'),
            |r| r.subject.push('x'),
            |r| r.arguments.push('x'),
            |r| r.result.push('x'),
            |r| r.effect.push('x'),
            |r| r.previous_hash.push('x'),
        ];
        let hashes = edits.map(|edit| {
            let mut record = AuditRecord::default();
            edit(&mut record);
            record.compute_hash()
        });
        assert_eq!(hashes.iter().collect::<std::collections::BTreeSet<_>>().len(), edits.len());
    }
}
