//! Progress: partitions recover from faults in time, and leaders stay when nothing is wrong.

pub mod availability;
pub mod catch_up;
pub mod false_failovers;
pub mod membership;
pub mod slow_links;
