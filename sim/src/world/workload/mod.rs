//! The applications that use the cluster: they publish, resume a named producer, look up keys, read end offsets and
//! consume in groups. Admins change the access policy.

pub(super) mod access;
pub(super) mod groups;
pub(super) mod key_lookups;
pub(super) mod named_producer;
mod publisher;
mod reads;
