//! The leader's side of a replica.
//!
//! - [`fence`]: the start and end of a leadership, and the right to serve in between.
//! - [`leader_state`]: quorum contact and lease of one term.
//! - [`reads`]: linearizable reads.
//! - [`handoff`]: planned transfer of the leadership.
//! - [`reconfigure`]: membership changes.
//! - [`ended`]: leaderships of any replica that are known to have ended.

pub mod ended;
pub mod fence;
pub mod handoff;
pub mod leader_state;
pub mod reads;
pub mod reconfigure;
