//! Requests about the offsets of consumer groups, from arrival to answer (protocol G1 to G3).
//!
//! ```text
//!   claim, commit, requeue ─► validated ─► queued ─┐
//!   directives in the assignment, not applied yet ─┴─► one entry at a time ──(applied)──► answered
//!   empty commit ─► answered from the applied state
//!   describe, trace ─► linearizable read (`node::read`)
//! ```
//! - `request`: the requests and their responses. `validate`: the checks that need no state.
//! - `writer`: queues, proposes and answers the writes. `query`: answers the reads.

pub(crate) mod query;
mod request;
mod validate;
pub(crate) mod writer;

use quorate_proto::control::Assignment;
use quorate_proto::groups::{truncate, GROUP_NAME_MAX};
use quorate_proto::refusal::Refusal;

pub use request::{OffsetsCall, OffsetsReport, OffsetsRequest, OffsetsResponse};

use crate::node::refuse;
use crate::partition::OffsetsError;

fn refusal(error: OffsetsError, assignment: &Assignment, group: &str) -> Refusal {
    let group = truncate(group, GROUP_NAME_MAX).escape_debug();
    error.refusal(format!("{}, consumer group {group}", refuse::subject(assignment)))
}
