//! Rust client for Quorate, a replicated message log.
//!
//! Start with [`Client`], which creates a [`Producer`], a [`Consumer`], a [`GroupConsumer`] or an [`Admin`] handle.
//! A call that the cluster refuses returns a [`Refusal`], whose [`Reason`] is a stable code.
//!
//! - [`admin`]: the arguments and results of [`Admin`].
//! - [`blocking`]: a client for programs without an async runtime.
//! - [`dedup`]: skips records that the application has already processed.
//!
//! # Features
//!
//! - `net`, on by default: the client, built on tokio and tonic.
//! - `profile`: connection settings from a TOML file.
//! - `sled`: a durable store for [`dedup`].
//!
//! # Stability
//!
//! What this documentation shows follows semantic versioning. Items that it hides are for Quorate's own tools and
//! tests, and may change in any release.

#[doc(hidden)]
pub mod core;
#[cfg(feature = "net")]
pub mod dedup;
#[cfg(feature = "net")]
mod net;

pub use quorate_proto::batch::{Codec, Priority};
pub use quorate_proto::enums::{Reason, RecordState, TraceEventKind};
pub use quorate_proto::groups::{BadName, GroupName};
pub use quorate_proto::ids::{
    ClusterId, GroupEpoch, NodeId, Offset, PartitionNo, ProducerEpoch, ProducerId, Sequence, Term, TopicId,
};
pub use quorate_proto::refusal::Refusal;
pub use quorate_proto::time::LogTime;

#[doc(inline)]
pub use crate::core::{
    config::{OnGap, OnRefusal},
    consumer_record::ConsumerRecord,
    group::dead_letter::{DeadLetter, DeliveryFailure},
    group::{GroupEvent, PartitionStatus, StallReason},
    key_outcome::KeyOutcome,
    partition_offsets::PartitionOffsets,
    receipt::{ProducerStats, Receipt},
    record::Record,
    start_at::StartAt,
};
#[cfg(feature = "net")]
pub use crate::net::*;

/// Unstable: a struct literal for a `#[non_exhaustive]` type of another crate. The base defaults to `Default`.
#[doc(hidden)]
#[macro_export]
macro_rules! filled {
    ($type:ident { $($field:ident $(: $value:expr)?),+ $(, ..$base:expr)? $(,)? }) => {{
        let mut filled: $type = $crate::filled!(@first $($base,)? Default::default());
        $(filled.$field = $crate::filled!(@first $($value,)? $field);)+
        filled
    }};
    (@first $first:expr $(, $other:expr)?) => {
        $first
    };
}
