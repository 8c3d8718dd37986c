//! Exit notices. The supervisor keeps a stream open to every observer, and repeats the newest notice until one observer
//! has logged it.

use std::time::Duration;

use quorate_host::net::dial;
use quorate_host::tls::NodeTls;
use quorate_proto::ids::{Incarnation, NodeId};
use quorate_proto::internal::session_client::SessionClient;
use quorate_proto::internal::ExitNoticeRequest;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::StreamExt;

use crate::config::ServerConfig;

/// A notice is repeated this often until it is acknowledged.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);
/// An idle stream sends a keep-alive this often.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The status reported for an adopted node, whose real exit status is unknown.
const STATUS_UNKNOWN: i32 = 256;

/// A node's exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Exit {
    pub incarnation: Incarnation,
    /// The exit code, or the negated signal number.
    pub status: Option<i32>,
}

/// Sends exit notices to all observers.
#[derive(Debug)]
pub(super) struct ExitNotifier {
    exit: watch::Sender<Option<Exit>>,
    logged: watch::Receiver<Option<Incarnation>>,
}

/// Waits for the acknowledgement of one notice.
#[derive(Debug)]
pub(super) struct Logged {
    incarnation: Incarnation,
    logged: watch::Receiver<Option<Incarnation>>,
}

impl Logged {
    /// Returns once an observer has logged the notice.
    pub async fn done(mut self) {
        let incarnation = self.incarnation;
        let _ = self.logged.wait_for(|logged| *logged >= Some(incarnation)).await;
    }
}

impl ExitNotifier {
    /// Opens a stream to each observer. The streams reconnect for as long as the supervisor runs.
    pub fn start(config: &ServerConfig, tls: Option<&NodeTls>, secret: &str) -> Self {
        let (exit, exits) = watch::channel(None);
        let (acknowledge, logged) = watch::channel(None);
        let hello = ExitNoticeRequest {
            cluster_id: config.cluster().to_string(),
            node: config.node_id,
            incarnation: 0,
            supervisor_secret: secret.to_owned(),
            exit_status: 0,
            keep_alive: true,
        };
        for observer in &config.observers {
            let stream = NoticeStream {
                observer: NodeId(observer.id),
                tls: tls.cloned(),
                address: observer.address.clone(),
                hello: hello.clone(),
                exits: exits.clone(),
                acknowledge: acknowledge.clone(),
            };
            tokio::spawn(stream.run());
        }
        Self { exit, logged }
    }

    /// Sends the notice to all observers, and repeats it until one has logged it.
    pub fn notify(&self, exit: Exit) -> Logged {
        self.exit.send_replace(Some(exit));
        Logged { incarnation: exit.incarnation, logged: self.logged.clone() }
    }
}

struct NoticeStream {
    observer: NodeId,
    tls: Option<NodeTls>,
    address: String,
    hello: ExitNoticeRequest,
    exits: watch::Receiver<Option<Exit>>,
    acknowledge: watch::Sender<Option<Incarnation>>,
}

impl NoticeStream {
    async fn run(mut self) {
        let mut delay = Duration::from_millis(100);
        loop {
            if self.connect().await.is_some() {
                delay = Duration::from_millis(100);
            }
            tokio::time::sleep(delay).await;
            delay = (delay * 2).min(Duration::from_secs(1));
        }
    }

    /// Runs one stream until it breaks. Returns `None` if it never opened or cannot send.
    async fn connect(&mut self) -> Option<()> {
        let channel = dial::observer(&self.address, self.observer, self.tls.as_ref()).await.ok()?;
        let (requests, outgoing) = mpsc::channel(16);
        requests.try_send(self.hello.clone()).ok()?;
        let mut client = SessionClient::new(channel);
        let mut answers = client.supervise(ReceiverStream::new(outgoing)).await.ok()?.into_inner();
        // Send any pending notice on the new stream at once.
        self.exits.mark_changed();
        loop {
            let open = self.unacknowledged();
            let pause = if open.is_some() { RESEND_INTERVAL } else { KEEPALIVE_INTERVAL };
            tokio::select! {
                answer = answers.next() => match answer {
                    Some(Ok(answer)) => {
                        if answer.logged {
                            let incarnation = Incarnation(answer.incarnation);
                            self.acknowledge.send_if_modified(|known| {
                                let newer = *known < Some(incarnation);
                                if newer {
                                    *known = Some(incarnation);
                                }
                                newer
                            });
                        } else if !answer.accepted && !answer.error.is_empty() {
                            tracing::debug!(observer = %self.address, error = %answer.error, "exit notice rejected");
                        }
                    }
                    _ => return Some(()),
                },
                changed = self.exits.changed() => {
                    changed.ok()?;
                    self.send(&requests)?;
                }
                () = tokio::time::sleep(pause) => self.send(&requests)?,
            }
        }
    }

    /// The newest exit that no observer has logged.
    fn unacknowledged(&self) -> Option<Exit> {
        let logged = *self.acknowledge.borrow();
        (*self.exits.borrow()).filter(|exit| logged < Some(exit.incarnation))
    }

    /// Sends the pending notice, or else a keep-alive. Returns `None` if the stream is closed.
    fn send(&self, requests: &mpsc::Sender<ExitNoticeRequest>) -> Option<()> {
        let message = match self.unacknowledged() {
            Some(exit) => ExitNoticeRequest {
                incarnation: exit.incarnation.get(),
                exit_status: exit.status.unwrap_or(STATUS_UNKNOWN),
                keep_alive: false,
                ..self.hello.clone()
            },
            None => self.hello.clone(),
        };
        match requests.try_send(message) {
            // A full queue already holds this notice.
            Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => Some(()),
            Err(mpsc::error::TrySendError::Closed(_)) => None,
        }
    }
}
