//! Elections. In a partition they need the consent of both the observers (a permit) and a majority of the voters.
//!
//! - [`timer`]: raft-rs's clock. An election timeout only requests a permit.
//! - [`permits`]: permit epochs seen and spent, and the permit that names this replica.
//! - [`acks`]: the leaders that this replica acknowledged recently.
//! - [`gate`]: the vote gate, which every vote must pass, including a candidate's vote for itself.
//! - [`voter`]: handling of permits and vote requests.
//! - [`campaign`]: the permit holder's pre-vote and vote.

pub mod acks;
pub mod campaign;
pub mod gate;
pub mod permits;
pub mod timer;
pub mod voter;

#[cfg(test)]
mod tests;
