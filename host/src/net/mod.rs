//! TCP connections.

pub mod accept;
pub(crate) mod ack_gate;
