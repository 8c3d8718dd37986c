//! Consumer groups. `fixture` has what the tests share.

mod commands;
mod faults;
mod fixture;
mod sdk;
