//! Ordered connections between processes. Messages written during a cut arrive late, if the cut heals before the
//! keep-alive closes the connection.

use std::time::Duration;

use crate::model::network::Host;
use crate::time::Instant;

/// A cut of this length breaks a connection (HTTP/2 keep-alive 500 ms + 1 s).
pub const KEEP_ALIVE: Duration = Duration::from_millis(1_500);

/// One connection, from the side that opened it to the side that accepted it.
#[derive(Debug)]
pub struct Stream<M> {
    /// Connection ID.
    pub id: u64,
    /// The host that opened it.
    pub dialer: Host,
    /// The host that accepted it.
    pub acceptor: Host,
    cut_since: Option<Instant>,
    stalled: Vec<(bool, M)>,
}

/// The result of polling a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum StreamState<M> {
    /// Nothing to do.
    Idle,
    /// The cut has healed. Send these messages now, in order; `true` means from the dialer to the acceptor.
    Resumed(Vec<(bool, M)>),
    /// The connection timed out. Notify both sides.
    TimedOut,
}

impl<M> Stream<M> {
    /// Creates a connection.
    #[must_use]
    pub fn new(id: u64, a: Host, b: Host) -> Self {
        Self { id, dialer: a, acceptor: b, cut_since: None, stalled: Vec::new() }
    }

    /// Writes a message. Returns it if it can be sent now, and buffers it otherwise.
    pub fn write(&mut self, forward: bool, cut: bool, message: M) -> Option<M> {
        if cut || self.stalled.iter().any(|(way, _)| *way == forward) {
            self.stalled.push((forward, message));
            return None;
        }
        Some(message)
    }

    /// Advances the keep-alive. Call it periodically; `cut` is true if either direction is cut.
    pub fn poll(&mut self, now: Instant, cut: bool) -> StreamState<M> {
        if !cut {
            self.cut_since = None;
            return if self.stalled.is_empty() {
                StreamState::Idle
            } else {
                StreamState::Resumed(std::mem::take(&mut self.stalled))
            };
        }
        let since = *self.cut_since.get_or_insert(now);
        if now.since(since) >= KEEP_ALIVE {
            StreamState::TimedOut
        } else {
            StreamState::Idle
        }
    }
}
