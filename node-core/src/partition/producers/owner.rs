//! The principal to which a producer belongs (protocol A3).

use std::fmt;

use bytes::Bytes;
use quorate_proto::access::is_anonymous;

/// The authenticated principal that first used a producer, or none.
///
/// Principals are compared as entries store them. An authenticated one is short enough never to be truncated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::partition) struct Owner(Bytes);

impl Owner {
    /// The owner of a producer that `principal` uses first. An anonymous principal owns nothing.
    pub(in crate::partition) fn of(principal: &[u8]) -> Self {
        // A slice of the entry or checkpoint would keep all of it in memory.
        Self(if is_anonymous(principal) { Bytes::new() } else { Bytes::copy_from_slice(principal) })
    }

    /// Makes `principal` the owner, unless there is one.
    pub(super) fn claim(&mut self, principal: &[u8]) {
        if self.0.is_empty() {
            *self = Self::of(principal);
        }
    }

    /// Whether the producer belongs to another principal. Only a cluster without TLS has anonymous principals, and it
    /// checks nothing.
    pub(in crate::partition) fn excludes(&self, principal: &[u8]) -> bool {
        !self.0.is_empty() && self.0 != principal && !is_anonymous(principal)
    }

    /// The stored form; empty for none.
    pub(in crate::partition) fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        String::from_utf8_lossy(&self.0).fmt(f)
    }
}
