//! One partition that the member owns, from its claim to its release. `owned` routes events to these parts:
//!
//! - `reader` finds the records that need delivery. `prefetch` buffers the log for it.
//! - `window` has the records that are read and unacknowledged. `key_order` keeps each key's records in order.
//! - `commits` sends progress to the partition's leader. `seeks` queues changes of position.
//! - `dead_letters` publishes dead letters, and `stall` reports limits that last.

mod commits;
mod dead_letters;
mod key_order;
mod owned;
mod prefetch;
mod reader;
mod seeks;
mod stall;
mod window;

pub(super) use owned::{Departure, End, Outcome, Partition};
