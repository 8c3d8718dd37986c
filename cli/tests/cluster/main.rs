//! Tests of behaviour against real processes. Each test starts its own cluster on its own ports, so they run side by
//! side. A test that asserts how long something takes belongs in `timing`.

#[path = "../common/mod.rs"]
mod common;

mod bad_input;
mod catch_up;
mod chaos;
mod commands;
mod dev;
mod diagnostics;
mod directory_rebuild;
mod disk_faults;
mod end_to_end;
mod idempotency;
mod metrics;
mod observer_recovery;
mod python;
mod repair;
mod upgrade;
mod wal_damage;
mod why;
