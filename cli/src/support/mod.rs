//! What the commands share.
//!
//! - `options`: the global flags. `process_config`: the flags and configuration layers of `server` and `observer`.
//! - `connect`: builds the client, and applies `--timeout`.
//! - `output` and `error`: tables, JSON, error messages and exit codes.
//! - `signals`: SIGINT and SIGTERM.
//! - `time` and `units`: parse and format durations, timestamps and sizes.

pub mod connect;
pub mod error;
pub mod options;
pub mod output;
pub mod process_config;
pub mod signals;
pub mod time;
pub mod units;
