//! What the commands share.
//!
//! - `options`: the global flags. `process_config`: the flags and configuration layers of `server` and `observer`.
//! - `connect`: builds the client, and applies `--timeout`. `connection`: the flags for TLS and credentials.
//! - `profiles`: the saved profiles. `password`: prompts for passwords.
//! - `output` and `error`: tables, JSON, error messages and exit codes.
//! - `signals`: SIGINT and SIGTERM.
//! - `time` and `units`: parse and format durations, timestamps and sizes.

pub mod connect;
pub mod connection;
pub mod error;
pub mod options;
pub mod output;
pub mod password;
pub mod process_config;
pub mod profiles;
pub mod signals;
pub mod time;
pub mod units;
