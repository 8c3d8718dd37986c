//! Behaviour tests against real processes. Each cluster has its own ports, so the tests run in parallel. A test that
//! asserts a duration belongs in `timing`.

#[path = "../common/mod.rs"]
mod common;

mod bad_input;
mod catch_up;
mod chaos;
mod client_version;
mod commands;
mod console;
mod deploy;
mod dev;
mod diagnostics;
mod directory_rebuild;
mod disk_faults;
mod end_to_end;
mod examples;
mod groups;
mod health;
mod idempotency;
mod kafka;
mod metrics;
mod observer_recovery;
mod python;
mod repair;
mod scaling;
mod security;
mod settings;
mod stuck_partition;
mod tiering;
mod tutorial;
mod upgrade;
mod wal_damage;
mod whole_product;
mod why;
