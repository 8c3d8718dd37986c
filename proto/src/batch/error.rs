//! Validation errors for batches and records.

use crate::limits::{
    BATCH_MAX, BATCH_RECORDS_MAX, COMPRESSION_RATIO_MAX, HEADERS_MAX, KEY_MAX, RECORD_MAX, UNCOMPRESSED_MAX,
};
use crate::refusal::{Reason, Refusal};

/// A batch or stored batch is invalid. No part of it is applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBatch {
    /// The input is too short.
    #[error("truncated: {found} bytes of {needed}")]
    Truncated {
        /// The minimum length, in bytes.
        needed: usize,
        /// The actual length, in bytes.
        found: usize,
    },
    /// The input does not start with the expected magic.
    #[error("not a record batch: it starts with {0:02x?}")]
    Magic([u8; 4]),
    /// The format version is unknown.
    #[error("batch format version {0} is not supported")]
    Version(u16),
    /// The CRC-32C does not match: the batch was corrupted in transit or on disk.
    #[error("checksum mismatch: computed {computed:08x}, stored {stored:08x}")]
    Checksum {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the actual bytes.
        computed: u32,
    },
    /// The batch exceeds [`BATCH_MAX`].
    #[error("{0} bytes; a batch has at most {BATCH_MAX}")]
    TooLarge(usize),
    /// The batch has no records, or too many.
    #[error("{0} records; a batch has 1 to {BATCH_RECORDS_MAX}")]
    RecordCount(u32),
    /// A record exceeds [`RECORD_MAX`].
    #[error("record {index} has {size} bytes; at most {RECORD_MAX} are allowed")]
    RecordTooLarge {
        /// Position in the batch.
        index: u32,
        /// Its size in bytes.
        size: u32,
    },
    /// The declared uncompressed size exceeds the size limit or the compression ratio limit.
    #[error(
        "{uncompressed} bytes from {compressed}: at most {UNCOMPRESSED_MAX} bytes and a ratio of \
         {COMPRESSION_RATIO_MAX} are allowed"
    )]
    DecompressionBomb {
        /// The compressed size, in bytes.
        compressed: usize,
        /// The declared uncompressed size, in bytes.
        uncompressed: usize,
    },
    /// The batch uses a reserved feature.
    #[error("{0} is reserved and not supported by this version")]
    Unsupported(&'static str),
    /// Any other violation of the format.
    #[error("malformed: {0}")]
    Malformed(&'static str),
}

impl BadBatch {
    /// The reason code for refusing the batch.
    #[must_use]
    pub const fn reason(&self) -> Reason {
        match self {
            Self::TooLarge(_) | Self::RecordTooLarge { .. } => Reason::TooLarge,
            Self::Version(_) | Self::Unsupported(_) => Reason::UnsupportedVersion,
            _ => Reason::BadBatch,
        }
    }

    /// Converts the error into a refusal that is marked as not applied. `subject` names the topic and partition.
    #[must_use]
    pub fn refusal(&self, subject: impl Into<String>) -> Refusal {
        let action = match self {
            Self::TooLarge(_) | Self::RecordTooLarge { .. } => "send smaller batches or smaller records",
            Self::Version(_) | Self::Unsupported(_) => "use a client that supports this cluster's batch format",
            Self::Checksum { .. } | Self::Truncated { .. } => "resend the batch; it was corrupted in transit",
            _ => "fix the client's encoder (docs/reference/formats.md); resending the same bytes cannot succeed",
        };
        Refusal::new(self.reason(), self.to_string(), subject, action)
    }
}

/// A record cannot be added to a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRecord {
    /// The record key or the idempotency key is too long.
    #[error("the {which} has {length} bytes; at most {KEY_MAX} are allowed")]
    KeyTooLong {
        /// "record key" or "idempotency key".
        which: &'static str,
        /// Its length in bytes.
        length: usize,
    },
    /// The encoded record is too large.
    #[error("the record has {0} bytes with key and headers; at most {RECORD_MAX} are allowed")]
    TooLarge(usize),
    /// Too many headers.
    #[error("the record has {0} headers; at most {HEADERS_MAX} are allowed")]
    TooManyHeaders(usize),
    /// `key_created_at` or `not_after` is negative.
    #[error("`key_created_at` or `not_after` is before 1970")]
    TimeBefore1970,
    /// The record is valid, but the batch is full. Finish the batch and start another.
    #[error(
        "the batch would have {records} records and {bytes} bytes; the limits are {} records and {} bytes",
        crate::limits::BATCH_RECORDS_MAX,
        crate::limits::BATCH_MAX
    )]
    BatchFull {
        /// The record count, including this record.
        records: usize,
        /// The uncompressed batch size in bytes, including this record.
        bytes: usize,
    },
}

impl BadRecord {
    /// Converts the error into a refusal. `subject` names the topic and partition.
    #[must_use]
    pub fn refusal(&self, subject: impl Into<String>) -> Refusal {
        let (reason, action) = match self {
            Self::BatchFull { .. } => (Reason::TooLarge, "send it in another batch"),
            Self::TimeBefore1970 => (Reason::InvalidArgument, "use microseconds since 1970, or 0 for none"),
            _ => (
                Reason::TooLarge,
                "make the record smaller; put large payloads in an object store and publish a reference",
            ),
        };
        Refusal::new(reason, self.to_string(), subject, action)
    }
}
