//! Tests of the node's core in a cluster of three nodes.

mod disk_space;
mod handoff;
pub(super) mod harness;
mod host;
mod implausible;
mod key_capacity;
mod keys;
mod leases;
mod lifecycle;
mod members;
mod offsets;
mod old_keys;
mod producers;
mod publishing;
mod quiescence;
mod retention;
mod storage;
mod tiering;
mod wal_window;
