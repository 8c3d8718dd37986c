//! Consumer groups.

mod faults;
