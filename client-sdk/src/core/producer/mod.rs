//! The idempotent producer as a state machine.
//!
//! - `state_machine`: [`ProducerCore`], which partitions records and routes events.
//! - `partition_queue`: one partition's queue, in-flight batches, epoch and sequence.
//! - `responses`, `abandon`: what receipts, refusals and timeouts do to those batches.
//! - `links`, `shared`: connection state, counters and halted keys, shared by all partitions.

mod abandon;
mod links;
mod partition_queue;
mod responses;
mod shared;
mod state_machine;

pub use state_machine::{EnqueueError, ProducerCore};
