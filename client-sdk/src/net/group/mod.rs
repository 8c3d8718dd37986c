//! The group consumer: a shell around [`GroupCore`](crate::core::group::GroupCore).
//!
//! - `builder`, `consumer`, `handle`, `delivery`, `commit`, `process`: the public API. It calls the core directly,
//!   through the mutex in `shared`, so a record costs no message between tasks.
//! - `driver`: the task that executes the core's effects, with `join_stream`, `requests` and `telemetry`.

mod builder;
mod commit;
mod consumer;
mod delivery;
mod driver;
mod handle;
mod join_stream;
mod process;
mod requests;
mod shared;
mod telemetry;

pub use builder::GroupConsumerBuilder;
pub use commit::CommitFuture;
pub use consumer::GroupConsumer;
pub use delivery::Delivery;
pub use handle::{GroupEvents, GroupHandle};
