//! Consumer groups. `fixture` has what the tests share.

mod commands;
mod faults;
mod fixture;
mod retention;
mod sdk;
mod trace;
