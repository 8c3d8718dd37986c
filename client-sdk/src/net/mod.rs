//! The async client, built on tokio and tonic. Each group of modules uses only those after it.
//!
//! - `client`: the entry point. [`blocking`] wraps it for synchronous programs.
//! - `group`, `admin`, `producer`, `outcome`, `consumer`: the APIs. `trace` finds the origin and the delivery history
//!   of a record, and `takeover` fences a producer. `wire` converts responses to the SDK's types.
//! - `leader_client`, `observer_client`: requests to a partition's leader and to the observers, with their retries.
//!   `topic_wait` waits for the routes of a topic.
//! - `context`: the state that all handles share. `routing` keeps its routes current.
//! - `transport`, `security`, `status`: gRPC connections, TLS and credentials, and gRPC errors as refusals.

pub mod admin;
pub mod blocking;
mod client;
mod consumer;
mod context;
mod group;
mod leader_client;
mod observer_client;
mod outcome;
mod producer;
mod routing;
mod security;
mod status;
mod takeover;
#[cfg(test)]
mod tests;
mod topic_wait;
mod trace;
mod transport;
mod wire;

pub use admin::Admin;
pub use client::{Client, ClientBuilder, ConnectError};
pub use consumer::outage::Outage;
pub use consumer::stream::{Consumer, ConsumerBuilder};
pub use group::{CommitFuture, Delivery, GroupConsumer, GroupConsumerBuilder, GroupEvents, GroupHandle};
pub use outcome::key_lookup::{KeyLookup, SendError, Unresolved};
pub use producer::handle::{DeliveryFuture, Producer, ProducerBuilder, TrySendError};
pub use producer::resume::{LastCommitted, ResumePoint};
pub use routing::route_watch::ConnectErrorKind;
#[doc(hidden)]
pub use security::Channel;
pub use security::{Credentials, SecurityConfig, TlsConnector, TlsError};
#[cfg(feature = "profile")]
pub use security::{Profile, ProfileError};
pub use trace::{GroupTrace, KeyTrace, Publication, RecordTrace, TraceEvent};
