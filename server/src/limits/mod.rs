//! Limits on what clients may use of a node: rates and memory. They are independent of the wire protocol.
//!
//! | what | scope | module | at the limit |
//! |---|---|---|---|
//! | publish rate, bytes in flight | principal | `quota` | `QUOTA` |
//! | unanswered publishes | connection | `connection`, `response_queue` | a stream waits; a call gets `BUSY` |
//! | requests that the core has not taken | node | `byte_semaphore`, `socket_control` | the socket pauses; `BUSY` |
//! | fetch rate | connection | `quota` | the fetch waits |
//! | unsent fetch responses | connection, node | `response_budget` | responses get smaller |
//! | responses that cannot be made smaller | node | `oversize` | the fetch waits; stuck connections are closed |

mod byte_semaphore;
mod connection;
mod oversize;
mod quota;
mod response_budget;
mod response_queue;
mod socket_control;

use std::time::Duration;

pub use byte_semaphore::{BytePermit, ByteSemaphore};
pub use connection::{Connection, PublishWindow, WindowPermit};
pub use oversize::{OversizeBudget, OversizePermit, OversizeReservation};
pub use quota::{Quota, QuotaAccount, QuotaAccounts, QuotaExceeded, QuotaPermit, SharedQuota};
pub use response_budget::{ResponseBudget, ResponseReservation};
pub use response_queue::{ResponseQueue, ResponseStream};
pub use socket_control::SocketControl;

/// The configured limits. [`ServerConfig`](crate::ServerConfig) documents each setting.
#[derive(Clone, Debug)]
pub struct ClientLimits {
    /// What one principal may publish.
    pub principal: SharedQuota,
    /// What one connection may fetch.
    pub fetch: SharedQuota,
    /// Bytes of one connection's unanswered publishes.
    pub connection_publish_bytes: u64,
    /// Bytes of one connection's unsent fetch responses.
    pub connection_response_bytes: u64,
    /// Bytes of publishes that wait for the core. Large requests that are still being received get as much again.
    pub node_request_bytes: u64,
    /// Bytes of all unsent fetch responses. Oversize responses get as much again.
    pub node_response_bytes: u64,
    /// A publish stream that reads no responses for this long is aborted.
    pub stall_timeout: Duration,
}
