//! Quorate's wire protocol, shared types and binary formats.
//!
//! - [`v1`], [`internal`]: the generated protobuf messages and, with the `grpc` feature, the services.
//! - [`enums`]: the generated enums that the SDK re-exports.
//! - [`ids`], [`time`]: a newtype for every ID, term, epoch, offset, index and clock.
//! - [`control`]: control-plane messages such as permits, leases and reports. [`convert`] maps them to protobuf.
//! - [`refusal`], [`reasons`]: the errors that clients receive.
//! - [`batch`], [`entry`], [`key_run`], [`file_header`]: the binary formats, which use [`hash`] and [`varint`].
//! - [`names`], [`address`], [`slot`], [`limits`]: validation, partitioning and size limits.
//! - [`groups`]: names, limits and offset sets of consumer groups.
//! - [`access`]: principals, rights and the access policy.
//! - [`audit`]: the hash chains of the audit log.
//! - [`tiering`]: the names of the objects of tiered storage.
//! - [`produced_record`]: a producer's latest record.
//!
//! `docs/reference/formats.md` specifies the binary formats.

pub mod access;
pub mod address;
pub mod audit;
pub mod batch;
pub mod control;
pub mod convert;
pub mod entry;
pub mod enums;
pub mod file_header;
pub mod groups;
pub mod hash;
pub mod ids;
pub mod key_run;
mod le;
pub mod limits;
pub mod names;
pub mod produced_record;
pub mod reasons;
pub mod refusal;
pub mod settings;
pub mod slot;
#[cfg(feature = "grpc")]
pub mod status;
pub mod tiering;
pub mod time;
pub mod varint;

/// Public messages (package `quorate.v1`).
#[allow(missing_docs, clippy::all)]
pub mod v1 {
    pub use crate::enums::*;

    include!(concat!(env!("OUT_DIR"), "/quorate.v1.rs"));
}

// The generated code finds the public messages by a relative path, so its modules must nest like its package name.
mod internal_package {
    /// Private messages between nodes and on disk (package `quorate.internal.v1`).
    #[allow(missing_docs, clippy::all)]
    pub mod v1 {
        include!(concat!(env!("OUT_DIR"), "/quorate.internal.v1.rs"));
    }
}

pub use internal_package::v1 as internal;

/// Encoded `FileDescriptorSet` of all `.proto` files, for gRPC server reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
