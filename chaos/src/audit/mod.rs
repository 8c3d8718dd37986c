//! The exact audit of a load: compares every outcome that the client saw with what is in the log.
//!
//! - `ledger`: the outcome of each record, and the counts of lost, duplicate and reordered ones.
//! - `reader`: reads a topic back into the ledger.

mod ledger;
mod reader;

pub use ledger::{Audit, Fate, Ledger, ANYWHERE};
pub use reader::{ends, read_back, Positions};
