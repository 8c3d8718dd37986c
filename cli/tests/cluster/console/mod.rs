//! The web console: over HTTP in `http`, and in a real browser in `browser`.

mod browser;
pub mod http;
