//! The applications that use the cluster: they publish, resume a named producer, look up keys and read end offsets.

pub(super) mod key_lookups;
pub(super) mod named_producer;
mod publisher;
mod reads;
