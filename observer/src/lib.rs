//! The observer process: the shell around [`quorate_observer_core::observer`]. [`run_observer`] is its entry point.
//!
//! - `node`: start, event loop and shutdown. `event`: the contents of its mailbox.
//! - [`services`]: the gRPC services `Directory`, `Admin` and `Session`.
//! - [`routes`]: the routing table that clients watch. [`client_version`]: which clients may do so.
//! - [`files`]: snapshot files and steady time.
//!
//! ```text
//!   thread     work
//!   I/O        single-threaded tokio: sockets, gRPC services, and the event loop around ObserverCore::handle
//!   wal        the writer of the write-ahead log
//!   files      snapshot files, steady time
//! ```

pub mod client_version;
pub mod config;
pub mod error;
mod event;
pub mod files;
mod node;
pub mod routes;
pub mod services;

pub use config::ObserverConfig;
pub use error::ObserverError;
pub use node::{run_observer, ExitAction};
