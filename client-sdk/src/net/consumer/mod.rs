//! The consumer. `stream` is the public API. One `fetcher` per partition prefetches through `fetch_call` and reports
//! any `outage`.

pub(super) mod fetch_call;
pub(super) mod fetcher;
pub(super) mod outage;
pub(super) mod stream;
