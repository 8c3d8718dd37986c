//! The observer's gRPC services. They are stateless, and forward every request to the event loop that owns the core.

mod audit;
pub mod describe;
mod directory;
mod explain;
mod groups;
mod requirements;
mod scaling;
mod security;
mod session;
mod settings;
mod tasks;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use quorate_host::event_loop::MailboxSender;
use quorate_host::security::Access;
use quorate_observer_core::observer::event::{AdminRequest, Caller};
use quorate_observer_core::observer::ObserverCore;
use quorate_proto::access::{Resource, Right};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use tokio::sync::oneshot;
use tonic::{Request as Call, Status};

pub use crate::event::{CoreQuery, OpenedMemberStream, OpenedSession, Request};
pub use directory::DirectoryService;
pub use groups::GroupsService;
pub use requirements::requirement;
pub use security::SecurityService;
pub use session::SessionService;

use crate::config::ObserverConfig;
use crate::event::ShellEvent;

/// The maximum size of a response of `Directory` and `Admin`.
pub const MAX_RESPONSE_BYTES: usize = 5 << 20;
/// The maximum size of their requests. The largest is a list of topics to watch.
pub const MAX_REQUEST_BYTES: usize = 32 << 10;
/// The timeout for the event loop's reply. An observer that has lost its majority may never reply.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a full mailbox is polled for capacity.
const BACKPRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Separates a call into its caller and its request.
fn split<T>(call: Call<T>) -> Result<(Access, T), Status> {
    let access = call.extensions().get::<Access>().cloned();
    Ok((access.ok_or_else(|| Status::unauthenticated("the call was not authenticated"))?, call.into_inner()))
}

/// Whether lists may show this topic to the caller.
fn sees_topic(access: &Access, topic: &str) -> bool {
    access.allows(Right::Describe, Resource::Topic(topic))
}

/// The services' handle to the event loop.
#[derive(Clone)]
pub struct CoreHandle {
    mailbox: MailboxSender<ShellEvent>,
    config: Arc<ObserverConfig>,
}

impl CoreHandle {
    pub(crate) fn new(mailbox: MailboxSender<ShellEvent>, config: Arc<ObserverConfig>) -> Self {
        Self { mailbox, config }
    }

    fn send(&self, request: Request) {
        self.mailbox.push(ShellEvent::Request(request));
    }

    /// Queues a client's request, or refuses it with `BUSY` if the mailbox is full.
    fn try_send(&self, request: Request) -> Result<(), Refusal> {
        self.mailbox.offer(ShellEvent::Request(request)).map_err(|_| {
            Refusal::new(Reason::Busy, "the observer's mailbox is full", self.subject(), "repeat the call")
                .retry_after(Duration::from_millis(100))
        })
    }

    async fn wait_for_capacity(&self) {
        while !self.mailbox.has_capacity() {
            tokio::time::sleep(BACKPRESSURE_POLL_INTERVAL).await;
        }
    }

    fn subject(&self) -> String {
        format!("observer {}", self.config.node_id)
    }

    /// Waits for the event loop's reply. After a timeout or a shutdown, the outcome is reported as unknown.
    async fn await_reply<T>(&self, reply: oneshot::Receiver<T>) -> Result<T, Refusal> {
        let timed_out =
            |what| Refusal::new(Reason::NoLeader, what, self.subject(), "repeat the call").with_unknown_outcome();
        match tokio::time::timeout(REPLY_TIMEOUT, reply).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(timed_out("the observer is shutting down")),
            Err(_) => Err(timed_out("the observers did not decide in time").retry_after(Duration::from_millis(200))),
        }
    }

    /// Sends an administrative request to the core and waits for its outcome.
    async fn admin(&self, access: &Access, request: AdminRequest) -> Result<(), Refusal> {
        let caller = Caller { principal: access.principal().to_string(), address: access.origin() };
        self.admin_as(caller, request).await
    }

    async fn admin_as(&self, caller: Caller, request: AdminRequest) -> Result<(), Refusal> {
        let (reply, done) = oneshot::channel();
        self.try_send(Request::Admin(caller, request, reply))?;
        self.await_reply(done).await?.map_err(|refusal| self.with_leader_address(refusal))
    }

    /// Adds the observer leader's address to a `NOT_LEADER` refusal.
    fn with_leader_address(&self, mut refusal: Refusal) -> Refusal {
        let address = refusal.leader.and_then(|leader| self.config.address_of(leader));
        if let Some(address) = address.filter(|_| refusal.reason == Reason::NotLeader) {
            refusal.action = format!("send the request to the observer leader at {address}");
        }
        refusal
    }

    /// Runs a read-only query on the core, inside the event loop.
    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&ObserverCore, &ObserverConfig, BootTime) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let (reply, answer) = oneshot::channel();
        self.try_send(Request::Query(Box::new(move |core, config, now| {
            // Ignore the error: the caller has disconnected.
            let _ = reply.send(query(core, config, now));
        })))?;
        self.await_reply(answer).await
    }
}
