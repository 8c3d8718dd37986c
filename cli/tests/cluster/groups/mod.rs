//! Consumer groups. `fixture` has what the tests share.

mod faults;
mod fixture;
mod sdk;
