//! The pure core of a data node. `quorate_consensus` describes what a core is.
//!
//! ```text
//!   node::NodeCore
//!    ├ observer session, leases
//!    └ node::PartitionReplica, one per hosted replica
//!        ├ publish pipeline (admission, batching, responses)
//!        ├ partition (state machine)
//!        └ Replica (governed: vote gate, fence)
//! ```

pub mod node;
pub mod partition;
