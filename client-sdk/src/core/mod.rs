//! The sans-IO part of the client: no sockets, clock or tasks. It takes `(now, event)` and returns effects, so the
//! simulator runs the same code as applications. It is unstable, except for the types that the crate root re-exports.
//!
//! - [`producer`]: the producer state machine, with its [`config`], [`effect`]s and [`error`]s.
//! - [`group`]: the state machine of a member of a consumer group.
//! - [`record`], [`receipt`], [`key_outcome`], [`consumer_record`], [`start_at`]: what applications send and get back.
//! - [`partition_offsets`]: where a partition starts and ends.
//! - [`routes`], [`leader_tracker`], [`backoff`]: which node to contact, and when.
//! - [`takeover`], [`progress`]: fencing and resuming named producers.

pub mod backoff;
pub mod config;
pub mod consumer_record;
pub mod effect;
pub mod error;
pub mod group;
pub mod key_outcome;
pub mod leader_tracker;
pub mod partition_offsets;
pub mod producer;
pub mod progress;
pub mod receipt;
pub mod record;
pub mod routes;
pub mod start_at;
pub mod takeover;
#[cfg(test)]
pub(crate) mod tests;

pub use config::{OnGap, OnRefusal, ProducerConfig};
pub use effect::{DeliveryResult, Effect, RequestTag, StallEvent, Transmit};
pub use error::{SendError, Unresolved};
pub use key_outcome::KeyOutcome;
pub use producer::{EnqueueError, ProducerCore};
pub use progress::SourceProgress;
pub use receipt::{ProducerStats, Receipt};
pub use record::Record;
pub use routes::{NodeInfo, PartitionRoute, RouteTable, TopicRoutes};
pub use takeover::{ProducerIdentity, Takeover, TakeoverResult};
