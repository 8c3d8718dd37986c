//! The client on tokio and tonic.

mod admin;
pub mod blocking;
mod channels;
mod client;
mod consumer;
mod driver;
mod fetch;
mod fetcher;
mod inner;
mod key;
mod leader;
mod link;
mod outage;
mod place;
mod producer;
mod resolve;
mod resume;
mod start;
mod status;
mod telemetry;
#[cfg(test)]
mod tests;
mod topics;
mod watch;

pub use admin::Admin;
pub use client::{Client, ClientBuilder, ConnectError};
pub use consumer::{ConsumedRecord, Consumer, ConsumerBuilder};
pub use key::{KeyLookup, SendError, Unresolved};
pub use outage::Outage;
pub use producer::{Pending, Producer, ProducerBuilder, Rejected};
pub use resume::{LastCommitted, Resumed};
pub use start::StartAt;
