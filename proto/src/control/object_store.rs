//! Which object store a data node has (protocol T7).

/// A node's object store, as its heartbeat reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ObjectStoreId {
    /// The node has not reached its store yet.
    #[default]
    Unknown,
    /// The node has no valid `object_store_url`.
    NotConfigured,
    /// Nodes with the same number, which is never 0, share their objects.
    Known(u64),
}

impl ObjectStoreId {
    pub(crate) fn to_wire(self) -> Option<u64> {
        match self {
            Self::Unknown => None,
            Self::NotConfigured => Some(0),
            Self::Known(id) => Some(id),
        }
    }

    pub(crate) fn from_wire(raw: Option<u64>) -> Self {
        match raw {
            None => Self::Unknown,
            Some(0) => Self::NotConfigured,
            Some(id) => Self::Known(id),
        }
    }
}
