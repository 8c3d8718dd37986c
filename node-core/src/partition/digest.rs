//! The hash chain over a partition's stored batches.

use std::fmt;

use bytes::Bytes;
use quorate_proto::hash::checksum_128;

/// For each stored batch, the BLAKE3 hash of the previous digest and the checksum of the prefix and the body. It
/// therefore depends only on the log up to the high watermark. All zeros at offset 0.
///
/// It detects damage and divergence. It is no proof against forgery, because the checksum is not cryptographic.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest([u8; 32]);

impl Digest {
    /// The digest after one more stored batch. It does not matter where `prefix` ends and `body` begins.
    #[must_use]
    pub fn chain(self, prefix: &[u8], body: &[u8]) -> Self {
        let mut block = [0; 48];
        block[..32].copy_from_slice(&self.0);
        block[32..].copy_from_slice(&checksum_128(&[prefix, body]));
        Self(*blake3::hash(&block).as_bytes())
    }

    /// The bytes, for reports and state.
    #[must_use]
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    /// `None` unless `bytes` has 32 bytes.
    #[must_use]
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        Some(Self(bytes.try_into().ok()?))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({self})")
    }
}
