//! The failure of a recovery.

use std::ops::Range;

use quorate_proto::internal::Extent;

use crate::BucketError;

/// Why a recovery has failed.
#[derive(Debug)]
pub struct RecoveryError {
    /// The request that failed.
    pub cause: BucketError,
    /// For a damaged object: its partition, and its offsets unless it is the manifest.
    pub damage: Option<(u32, Option<Range<u64>>)>,
}

impl RecoveryError {
    pub(super) fn at(partition: u32, extent: Option<&Extent>) -> impl FnOnce(BucketError) -> Self {
        let offsets = extent.map(|extent| extent.base..extent.end);
        move |cause| Self { damage: cause.is_damage().then_some((partition, offsets)), cause }
    }
}

impl From<BucketError> for RecoveryError {
    fn from(cause: BucketError) -> Self {
        Self { cause, damage: None }
    }
}
