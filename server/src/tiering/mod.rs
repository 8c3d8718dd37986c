//! Tiered storage in the data node: the work that writes to the object store.
//!
//! All requests run on a runtime of their own, at a low priority. No other thread ever waits for one, so an outage of
//! the store stops neither publishes nor local reads.
//!
//! - `jobs`: executes what the leaders ask for, with `sweep`; `purge`: deletes purged topics.
//! - The decisions are in `quorate_node_core::node::tiering`, and reads in [`crate::read::catch_up`].

mod jobs;
mod purge;
mod sweep;

pub use jobs::JobRunner;
pub use purge::TopicPurger;
