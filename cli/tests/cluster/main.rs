//! Tests of behaviour against real processes. Each test starts its own cluster on its own ports, so they run side by
//! side. A test that asserts how long something takes belongs in `timing`.

#[path = "../common/mod.rs"]
mod common;

mod bad_input;
mod catch_up;
mod chaos;
mod development;
mod diagnostics;
mod disk;
mod first_use;
mod metrics;
mod observers;
mod orders;
mod outcome;
mod python;
mod rebuild;
mod repair;
mod suspect;
mod upgrade;
mod why;
