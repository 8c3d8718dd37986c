//! Rust client for Quorate, a replicated message log.
//!
//! Start with [`Client`], which creates a [`Producer`], a [`Consumer`], a [`GroupConsumer`] or an [`Admin`] handle.
//!
//! - [`net`] (feature `net`, on by default): the client, built on tokio and tonic.
//! - [`dedup`] (feature `net`): skips records that the application has already processed.
//! - [`core`]: the sans-IO state machines of the producer and of the group consumer.

// Refusals are large (four strings) but rare. Boxing them everywhere would make the code harder to read.
#![allow(clippy::result_large_err)]

pub mod core;
#[cfg(feature = "net")]
pub mod dedup;
#[cfg(feature = "net")]
pub mod net;

pub use crate::core::config::OnGap;
#[cfg(not(feature = "net"))]
pub use crate::core::error::{SendError, Unresolved};
pub use crate::core::group::dead_letter::DeadLetter;
pub use crate::core::group::{GroupEvent, PartitionStatus, StallReason};
pub use crate::core::key_outcome::KeyOutcome;
pub use crate::core::receipt::{ProducerStats, Receipt};
pub use crate::core::record::{Priority, Record};
#[cfg(feature = "net")]
pub use crate::net::{
    Admin, Client, ClientBuilder, ConnectError, Consumer, ConsumerBuilder, ConsumerRecord, DeliveryFuture, KeyLookup,
    LastCommitted, Outage, Producer, ProducerBuilder, ResumePoint, SendError, StartAt, TrySendError, Unresolved,
};
#[cfg(feature = "net")]
pub use crate::net::{Channel, ConnectErrorKind, Credentials, SecurityConfig, TlsConnector, TlsError};
#[cfg(feature = "net")]
pub use crate::net::{CommitFuture, Delivery, GroupConsumer, GroupConsumerBuilder, GroupEvents, GroupHandle};
#[cfg(feature = "net")]
pub use crate::net::{
    DeadLetterQueue, GroupPartition, GroupResetReport, GroupStatus, OffsetChange, PartitionProgress, ResetTarget,
    SettleReport, StoredDeadLetter,
};
#[cfg(feature = "net")]
pub use crate::net::{KeyTrace, RecordTrace};
#[cfg(feature = "profile")]
pub use crate::net::{Profile, ProfileError};
pub use quorate_proto::access::{AclRule, ResourcePattern, Right};
pub use quorate_proto::batch::Codec;
pub use quorate_proto::control::{Retention, RetentionChange};
pub use quorate_proto::ids::{ClusterId, GroupEpoch, NodeId, Offset, PartitionNo, Term, TopicId};
pub use quorate_proto::refusal::{Reason, Refusal};
pub use quorate_proto::slot::Partitioner;
pub use quorate_proto::time::LogTime;

/// Compiles the examples in the README.
#[cfg(all(doctest, feature = "net"))]
#[doc = include_str!("../README.md")]
struct Readme;
