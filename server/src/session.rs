//! The node's sessions with the observers: one stream to each, which reconnects for as long as the node runs.

use std::time::{Duration, Instant};

use quorate_host::net::dial;
use quorate_host::tls::NodeTls;
use quorate_proto::control::SessionDown;
use quorate_proto::ids::NodeId;
use quorate_proto::internal;
use quorate_proto::internal::session_client::SessionClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Messages queued for one observer, or several minutes of heartbeats. A full queue means that the session is broken.
const QUEUE_LEN: usize = 1_024;
/// The largest message accepted. It matches the observers' limit.
const MESSAGE_MAX: usize = 64 << 20;
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(100);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// An event from a session, for the shell.
#[derive(Debug)]
pub enum SessionEvent {
    /// The session has opened.
    Opened {
        /// The observer.
        observer: NodeId,
        /// Messages put here are sent to the observer.
        queue: mpsc::Sender<internal::SessionUp>,
    },
    /// A message has arrived.
    Message {
        /// The sender.
        observer: NodeId,
        /// The message.
        message: Box<SessionDown>,
    },
    /// The session has ended.
    Closed {
        /// The observer.
        observer: NodeId,
    },
}

/// Keeps a session open with one observer, and reconnects with backoff. Never returns.
pub async fn maintain(observer: NodeId, address: String, tls: Option<NodeTls>, on_event: impl Fn(SessionEvent)) {
    let mut delay = MIN_RECONNECT_DELAY;
    loop {
        let started_at = Instant::now();
        match run_session(observer, &address, tls.as_ref(), &on_event).await {
            // A session that ends at once was refused. That does not change within milliseconds, so keep backing off.
            Ok(()) if started_at.elapsed() < MAX_RECONNECT_DELAY => {}
            Ok(()) => {
                delay = MIN_RECONNECT_DELAY;
                tracing::warn!(%observer, %address, "lost the session with an observer; reconnecting");
            }
            Err(error) => tracing::debug!(%observer, %address, %error, "cannot open a session"),
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(MAX_RECONNECT_DELAY);
    }
}

/// Runs one session until it ends. Returns an error if it never opened.
async fn run_session(
    observer: NodeId,
    address: &str,
    tls: Option<&NodeTls>,
    on_event: &impl Fn(SessionEvent),
) -> Result<(), String> {
    let channel = dial::observer(address, observer, tls).await.map_err(|e| e.to_string())?;
    let (queue, outgoing) = mpsc::channel(QUEUE_LEN);
    // Report the session before the call returns, because the observer may wait for the core's hello before it
    // responds.
    on_event(SessionEvent::Opened { observer, queue });
    // One message may carry the whole directory (protocol M5).
    let mut client = SessionClient::new(channel).max_decoding_message_size(MESSAGE_MAX);
    let opened = client.open(ReceiverStream::new(outgoing)).await;
    let result = match opened {
        Ok(answer) => {
            let mut messages = answer.into_inner();
            loop {
                match messages.message().await {
                    Ok(Some(message)) => match SessionDown::try_from(message) {
                        Ok(message) => on_event(SessionEvent::Message { observer, message: Box::new(message) }),
                        Err(error) => tracing::warn!(%observer, %error, "ignoring a malformed session message"),
                    },
                    Ok(None) | Err(_) => break Ok(()),
                }
            }
        }
        Err(status) => Err(status.to_string()),
    };
    on_event(SessionEvent::Closed { observer });
    result
}
