//! The proof that the observers have issued a grant (protocol G1).

use std::fmt;

use super::GroupName;
use crate::hash::key_hash;
use crate::ids::TopicId;
use crate::v1::Grant;

/// A secret of the observers and the data nodes. Zero means that none has been chosen yet.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct GrantKey(pub u64);

impl GrantKey {
    /// No key.
    pub const NONE: Self = Self(0);

    /// Derives a key from a random number.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        Self((key_hash(&seed.to_le_bytes()).0 as u64).max(1))
    }

    /// The value of `Grant.proof`: a BLAKE3 hash of the key, the group, the topic and the grant's other fields.
    #[must_use]
    pub fn proof(self, group: &GroupName, topic: TopicId, grant: &Grant) -> u64 {
        let numbers = [self.0, grant.partition.into(), grant.epoch, grant.reset_epoch].map(u64::to_le_bytes);
        key_hash(&[numbers.as_flattened(), &topic.to_bytes(), group.as_str().as_bytes()].concat()).0 as u64
    }
}

impl fmt::Debug for GrantKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GrantKey(..)")
    }
}
