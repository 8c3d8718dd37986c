//! The async client, built on tokio and tonic.
//!
//! - `client`, `context`: the entry point, and the state that all its handles share.
//! - `producer`, `consumer`, `group`, `admin`, `outcome`: the APIs. [`blocking`] is for synchronous programs.
//! - `trace`: the origin and the delivery history of one record.
//! - `routing`, `transport`: finding leaders, and gRPC connections. `security`: TLS and credentials.

mod admin;
pub mod blocking;
mod client;
mod consumer;
mod context;
mod group;
mod outcome;
mod producer;
mod routing;
mod security;
#[cfg(test)]
mod tests;
mod trace;
mod transport;

pub use admin::cluster::Admin;
pub use admin::dead_letters::{DeadLetterQueue, SettleReport, StoredDeadLetter};
pub use admin::group_reset::{GroupResetReport, OffsetChange, ResetTarget};
pub use admin::groups::{GroupPartition, GroupStatus, PartitionProgress};
pub use client::{Client, ClientBuilder, ConnectError, ConnectErrorKind};
pub use consumer::outage::Outage;
pub use consumer::stream::{Consumer, ConsumerBuilder};
pub use group::{CommitFuture, Delivery, GroupConsumer, GroupConsumerBuilder, GroupEvents, GroupHandle};
pub use outcome::key_lookup::{KeyLookup, SendError, Unresolved};
pub use producer::handle::{DeliveryFuture, Producer, ProducerBuilder, TrySendError};
pub use producer::resume::{LastCommitted, ResumePoint};
pub use security::{Channel, Credentials, SecurityConfig, TlsConnector, TlsError};
#[cfg(feature = "profile")]
pub use security::{Profile, ProfileError};
pub use trace::{KeyTrace, RecordTrace};

pub use crate::core::consumer_record::ConsumerRecord;
pub use crate::core::start_at::StartAt;
