//! The node's sessions with the observers: one stream each, opened again for as long as the node lives.

use std::time::{Duration, Instant};

use quorate_host::net::dial;
use quorate_proto::control::SessionDown;
use quorate_proto::ids::NodeId;
use quorate_proto::internal;
use quorate_proto::internal::session_client::SessionClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Messages that wait for an observer's connection: some minutes of beats. A fuller queue is a broken session.
const QUEUE_LEN: usize = 1_024;
/// As the observers' side has it.
const MESSAGE_MAX: usize = 64 << 20;
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(100);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// What a session tells the shell.
#[derive(Debug)]
pub enum SessionEvent {
    /// It is open; what is put into `queue` is sent.
    Opened {
        /// With whom.
        observer: NodeId,
        /// Its queue.
        queue: mpsc::Sender<internal::SessionUp>,
    },
    /// A message came.
    Message {
        /// From whom.
        observer: NodeId,
        /// What.
        message: Box<SessionDown>,
    },
    /// It broke.
    Closed {
        /// With whom.
        observer: NodeId,
    },
}

/// Keeps a session with one observer for ever.
pub async fn maintain(observer: NodeId, address: String, on_event: impl Fn(SessionEvent)) {
    let mut delay = MIN_RECONNECT_DELAY;
    loop {
        let started_at = Instant::now();
        match run_session(observer, &address, &on_event).await {
            // One that ends at once was refused: that does not pass within milliseconds.
            Ok(()) if started_at.elapsed() < MAX_RECONNECT_DELAY => {}
            Ok(()) => {
                delay = MIN_RECONNECT_DELAY;
                tracing::warn!(%observer, %address, "the session ended");
            }
            Err(error) => tracing::debug!(%observer, %address, %error, "no session"),
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(MAX_RECONNECT_DELAY);
    }
}

/// One session from its opening to its end. An error: it never opened.
async fn run_session(observer: NodeId, address: &str, on_event: &impl Fn(SessionEvent)) -> Result<(), String> {
    let channel = dial::observer(address).await.map_err(|e| e.to_string())?;
    let (queue, outgoing) = mpsc::channel(QUEUE_LEN);
    // The core says hello as soon as it hears of the session; the observer may wait for that before it answers.
    on_event(SessionEvent::Opened { observer, queue });
    // The whole directory may come (M5), in one message.
    let mut client = SessionClient::new(channel).max_decoding_message_size(MESSAGE_MAX);
    let opened = client.open(ReceiverStream::new(outgoing)).await;
    let result = match opened {
        Ok(answer) => {
            let mut messages = answer.into_inner();
            loop {
                match messages.message().await {
                    Ok(Some(message)) => match SessionDown::try_from(message) {
                        Ok(message) => on_event(SessionEvent::Message { observer, message: Box::new(message) }),
                        Err(error) => tracing::warn!(%observer, %error, "a message that means nothing"),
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
