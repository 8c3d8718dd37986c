//! Leadership.

pub mod leader_state;
pub mod reads;
