//! HTTP/2 connections, one per purpose and address, so that a slow consumer cannot delay publish receipts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::v1::log_client::LogClient;
use quorate_proto::v1::offsets_client::OffsetsClient;
use tonic::transport::Endpoint;

use crate::net::security::{Channel, SecurityConfig};

/// Send a keep-alive ping after this much silence.
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// Close the connection if the ping is not acknowledged within this time.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Closing a member's connection ends its session, so the connection must outlast the session timeout.
const JOIN_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Flow-control windows. A batch is at most 3 MiB, so a single batch never waits for a window update.
const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// Largest HTTP/2 frame that the client accepts. A large response then takes a few frames instead of hundreds.
const FRAME: u32 = 1 << 20;
/// Largest message of the public API, in bytes.
pub(crate) const MESSAGE_MAX: usize = 5 << 20;

/// The kind of traffic that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Publish,
    Consume,
    Observe,
    /// The session of a member of a consumer group.
    Join,
}

/// Connections by purpose and address. A lost connection reconnects on its next use.
#[derive(Debug)]
pub(crate) struct Channels {
    open: Mutex<BTreeMap<(Purpose, String), Channel>>,
    pub(crate) security: SecurityConfig,
    /// The configured name of each resolved observer address. The server's certificate must cover that name.
    names: Arc<Mutex<BTreeMap<String, String>>>,
}

impl Channels {
    pub(crate) fn new(security: SecurityConfig) -> Self {
        Self { open: Mutex::default(), security, names: Arc::default() }
    }

    /// Returns a set with the same settings and its own connections.
    pub(crate) fn separate(&self) -> Arc<Self> {
        Arc::new(Self { open: Mutex::default(), security: self.security.clone(), names: Arc::clone(&self.names) })
    }

    /// Records the addresses that an observer's name resolves to.
    pub(crate) fn set_addresses(&self, name: &str, addresses: &BTreeSet<String>) {
        let mut names = self.names.lock();
        names.retain(|_, known| known != name);
        names.extend(addresses.iter().map(|address| (address.clone(), name.to_owned())));
    }

    /// Returns the connection to `address`. Fails if the address is not of the form `host:port`.
    pub(crate) fn get(&self, purpose: Purpose, address: &str) -> Result<Channel, String> {
        let mut open = self.open.lock();
        if let Some(channel) = open.get(&(purpose, address.to_owned())) {
            return Ok(channel.clone());
        }
        let (names, dialled) = (Arc::clone(&self.names), address.to_owned());
        let server_name = move || names.lock().get(&dialled).unwrap_or(&dialled).clone();
        let adjust = |endpoint: Endpoint| {
            endpoint
                .http2_keep_alive_interval(KEEP_ALIVE)
                .keep_alive_timeout(if purpose == Purpose::Join { JOIN_KEEP_ALIVE_TIMEOUT } else { KEEP_ALIVE_TIMEOUT })
                .keep_alive_while_idle(true)
                .initial_stream_window_size(STREAM_WINDOW)
                .initial_connection_window_size(CONNECTION_WINDOW)
                .max_frame_size(FRAME)
        };
        let channel = self.security.dial(address, server_name, adjust).map_err(|refusal| refusal.message)?;
        open.insert((purpose, address.to_owned()), channel.clone());
        Ok(channel)
    }

    /// Returns a client for a data node's Log service.
    pub(crate) fn log(&self, purpose: Purpose, address: &str) -> Result<LogClient<Channel>, String> {
        self.get(purpose, address).map(log)
    }
}

/// Wraps a connection in a client for the Log service.
pub(crate) fn log(channel: Channel) -> LogClient<Channel> {
    LogClient::new(channel).max_decoding_message_size(MESSAGE_MAX).max_encoding_message_size(MESSAGE_MAX)
}

/// Wraps a connection in a client for the Offsets service.
pub(crate) fn offsets(channel: Channel) -> OffsetsClient<Channel> {
    OffsetsClient::new(channel).max_decoding_message_size(MESSAGE_MAX).max_encoding_message_size(MESSAGE_MAX)
}
