//! Record batches. Producers send them, the Raft log and the segments store them, and consumers receive them unchanged.
//!
//! ```text
//!   BatchBuilder ──finish──► batch bytes ──► BatchView (server: header, CRC, table; never decompressed)
//!                                │
//!                apply puts a stored prefix in front (offsets, epoch, log time, origin, suppressed records)
//!                                ▼
//!                         StoredBatchView ──records──► (Offset, Record) (consumer)
//! ```
//!
//! `docs/reference/formats.md` specifies the encoding, and [`crate::limits`] has the limits.

mod builder;
mod descriptor;
mod error;
mod header;
mod record;
mod stored;
mod view;

pub use builder::{with_identity, BatchBuilder, BatchOptions};
pub use descriptor::{Descriptor, DESCRIPTOR_LEN};
pub use error::{BadBatch, BadRecord};
pub use header::{
    BatchHeader, BatchIdentity, ClientTime, Codec, Priority, SchemaId, TraceParent, BATCH_MAGIC, BATCH_VERSION,
    HEADER_LEN,
};
pub use record::Record;
pub use stored::{
    stored_len, Origin, StoredBatchView, StoredPrefix, StoredRecords, Suppressed, STORED_MAGIC, STORED_PREFIX_LEN,
    STORED_PREFIX_MAX, STORED_VERSION,
};
pub use view::{BatchView, Records};

#[cfg(test)]
mod tests;
