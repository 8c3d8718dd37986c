//! The exact audit of a load: compares every outcome that the client saw with what is in the log.
//!
//! - `ledger`: the outcome of each record, and the counts of lost, duplicate and reordered ones.
//! - [`payload`]: the self-describing payload that the audit checks.
//! - `reader`: reads a topic back into the ledger.

mod ledger;
pub mod payload;
mod reader;

pub use ledger::{Audit, Ledger, RecordState, UNKNOWN_OFFSET};
pub use reader::{end_offsets, read_back, PartitionOffsets};
