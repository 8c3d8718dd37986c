//! The observer's gRPC services. They are stateless, and forward every request to the event loop that owns the core.

pub mod describe;
mod directory;
mod explain;
mod session;
mod tasks;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::observer::ObserverCore;
use quorate_host::event_loop::Post;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use tokio::sync::oneshot;

pub use crate::event::{Look, OpenedSession, Request};
pub use directory::DirectoryService;
pub use session::SessionService;

use crate::config::ObserverConfig;
use crate::event::ShellEvent;

/// Public messages are at most this long.
pub const MESSAGE_MAX: usize = 5 << 20;
/// A call that the loop did not answer by then is told so: an observer that lost its majority answers nothing.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// The loop as the services see it.
#[derive(Clone)]
pub struct Loop {
    post: Post<ShellEvent>,
    config: Arc<ObserverConfig>,
}

impl Loop {
    pub(crate) fn new(post: Post<ShellEvent>, config: Arc<ObserverConfig>) -> Self {
        Self { post, config }
    }

    fn tell(&self, request: Request) {
        self.post.push(ShellEvent::Request(request));
    }

    /// Posts what a client wants; `BUSY` when the mailbox is full.
    fn ask(&self, request: Request) -> Result<(), Refusal> {
        self.post.offer(ShellEvent::Request(request)).map_err(|_| {
            Refusal::new(Reason::Busy, "the observer's mailbox is full", self.subject(), "repeat the call")
                .retry_after(Duration::from_millis(100))
        })
    }

    fn has_room(&self) -> bool {
        self.post.has_room()
    }

    fn subject(&self) -> String {
        format!("observer {}", self.config.node_id)
    }

    /// Waits for the loop's answer.
    async fn answer<T>(&self, reply: oneshot::Receiver<T>) -> Result<T, Refusal> {
        let late = |what| Refusal::new(Reason::NoLeader, what, self.subject(), "repeat the call").of_unknown_fate();
        match tokio::time::timeout(ANSWER_WITHIN, reply).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(late("the observer is closing")),
            Err(_) => Err(late("the observers did not decide in time").retry_after(Duration::from_millis(200))),
        }
    }

    /// Reads from the core.
    async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&ObserverCore, &ObserverConfig, BootTime) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let (reply, answer) = oneshot::channel();
        self.ask(Request::Look(Box::new(move |core, config, now| {
            // A caller that left needs no answer.
            let _ = reply.send(look(core, config, now));
        })))?;
        self.answer(answer).await
    }
}
