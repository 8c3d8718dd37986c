//! Determines the outcome of a record: by its idempotency key (`key_lookup`), or by searching the log (`log_scan`).

pub(super) mod key_lookup;
mod log_scan;
