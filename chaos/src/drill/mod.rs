//! Chaos drills: inject faults under an audited load, and keep a signed report of each run
//! (`docs/operations/chaos.md`).
//!
//! ```text
//!   plan ──► run ──► report ──► library ──► notify
//!    ▲        ▲
//!    └ config ┘
//! ```
//! - [`plan`]: what a drill does and what it must achieve, declared beforehand in TOML.
//! - [`config`]: `chaos.toml`: how to reach the hosts, when drills may run, where results go.
//! - [`run`]: the guards, the canary load, the faults and the checks.
//! - [`report`]: the measurements, the verdict that follows from them, and the HTML page.
//! - [`library`]: the directory of reports, hash-chained and signed.
//! - [`notify`]: the Prometheus text file and the webhook.

pub mod config;
mod files;
pub mod library;
pub mod notify;
pub mod plan;
pub mod report;
pub mod run;
