//! The event loop's handler: passes events to the core, and executes its effects in order.
//!
//! The clock is read for each event after it is dequeued (protocol V2). Log writes, peer messages and route updates are
//! batched until the end of the iteration.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::clock::Clock;
use quorate_host::event_loop::EventHandler;
use quorate_host::space::DiskSpaceSampler;
use quorate_host::transport::Transport;
use quorate_host::wal::{Wal, WalNotice, WalRequest};
use quorate_observer_core::observer::{ObserverCore, ObserverEffect, ObserverEvent};
use quorate_proto::control::{DiskSpace, LogIntegrity, SessionDown};
use quorate_proto::ids::{DirectoryVersion, Incarnation, NodeId, Ticket};
use quorate_proto::internal;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use tokio::sync::{mpsc, oneshot, watch};

use super::file_writer::FileWriter;
use super::member_streams::MemberStreams;
use super::metrics::Metrics;
use super::route_publisher::RoutePublisher;
use super::{event_log, log_integrity};
use crate::config::ObserverConfig;
use crate::event::{OpenedSession, Request, ShellEvent};
use crate::files::SnapshotFile;
use crate::routes::{ClientInfo, RouteFilter, RouteUpdates};

/// The maximum number of queued messages per data node. The session is closed when its queue overflows.
const SESSION_QUEUE_CAPACITY: usize = 1_024;
/// Metrics and node states are refreshed this often.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

type ReplySender = oneshot::Sender<Result<(), Refusal>>;

/// The shell's end of an open session. Dropping it ends the stream after the queued messages.
pub(super) struct SessionHandle {
    outbound: mpsc::Sender<internal::SessionDown>,
    _ended: oneshot::Sender<()>,
}

/// The state that the event loop owns.
pub(super) struct Shell {
    pub core: ObserverCore,
    pub clock: Arc<dyn Clock>,
    pub wal: Arc<Wal>,
    pub transport: Transport,
    pub config: Arc<ObserverConfig>,
    pub effective: quorate_host::config::EffectiveConfig,
    pub security: quorate_host::security::Security,
    /// The version of the access policy that `security` enforces.
    pub policy_version: DirectoryVersion,
    pub metrics: Metrics,
    /// Measures free disk space and manages the ballast (protocol B5).
    pub disk_monitor: DiskSpaceSampler,
    pub closing: watch::Sender<bool>,
    pub files: FileWriter,
    pub routes: RoutePublisher,
    pub sessions: BTreeMap<Ticket, SessionHandle>,
    pub members: MemberStreams,
    /// Exit notices and administrative requests that wait for their answer.
    pub replies: BTreeMap<Ticket, ReplySender>,
    pub next_ticket: Ticket,
    pub effects: Vec<ObserverEffect>,
    pub wal_requests: Vec<WalRequest>,
    pub next_refresh: BootTime,
    /// The fatal error that stops the process, if there is one.
    pub fatal: Option<String>,
    /// Set if the process must restart with an incarnation above this one.
    pub restart_above: Option<Incarnation>,
    pub wal_failed: bool,
    pub terminated: bool,
}

impl Shell {
    fn dispatch(&mut self, event: ObserverEvent) {
        let now = self.clock.now();
        self.core.handle(now, event, &mut self.effects);
        self.publish_policy();
        // The core and the routes read their settings from the directory, so only the log filter must be applied.
        self.effective.update(self.core.directory().settings(), || {});
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            self.execute(effect);
        }
        self.effects = effects;
    }

    /// Enforces a newly applied access policy. This precedes the effects, which include the answer to the change.
    fn publish_policy(&mut self) {
        let policy = self.core.directory().access_policy();
        if policy.version() > self.policy_version {
            self.policy_version = policy.version();
            self.security.set_policy(std::sync::Arc::clone(policy));
        }
    }

    fn ticket(&mut self) -> Ticket {
        self.next_ticket = self.next_ticket.next();
        self.next_ticket
    }

    fn on_request(&mut self, request: Request) {
        match request {
            Request::OpenSession(reply) => self.open_session(reply),
            Request::OpenMemberStream(principal, reply) => {
                // If the caller has disconnected, the core ends the stream when no heartbeat arrives.
                let stream = self.ticket();
                let _ = reply.send(self.members.open(stream));
                self.dispatch(ObserverEvent::MemberStreamOpened { stream, principal });
            }
            Request::Session(event) => {
                if let ObserverEvent::SessionClosed { session } = &event {
                    self.sessions.remove(session);
                }
                self.dispatch(event);
            }
            Request::MalformedMessage(session, reason) => {
                tracing::warn!(%session, reason, "received a malformed session message");
                self.send_to_node(session, SessionDown::Refused { reason, fatal: false, raise_above: None });
            }
            Request::ExitNotice(notice, reply) => {
                let ticket = self.ticket();
                self.replies.insert(ticket, reply);
                self.dispatch(ObserverEvent::ExitNotice { ticket, notice });
            }
            Request::Admin(caller, request, reply) => {
                let ticket = self.ticket();
                self.replies.insert(ticket, reply);
                self.dispatch(ObserverEvent::Admin { ticket, caller, request });
            }
            Request::PlanGroupReset(request, reply) => {
                let _ = reply.send(self.core.plan_group_reset(self.clock.now(), &request));
            }
            Request::Watch(client, filter, reply) => self.watch(client, filter, reply),
            Request::ListClients(reply) => drop(reply.send(self.routes.clients())),
            Request::Query(query) => query(&self.core, &self.config, self.clock.now()),
        }
    }

    fn open_session(&mut self, reply: oneshot::Sender<OpenedSession>) {
        let session = self.ticket();
        let (down, out) = mpsc::channel(SESSION_QUEUE_CAPACITY);
        let (end, ended) = oneshot::channel();
        if reply.send(OpenedSession { session, outbound: out, closed: ended }).is_ok() {
            self.sessions.insert(session, SessionHandle { outbound: down, _ended: end });
            self.dispatch(ObserverEvent::SessionOpened { session });
        }
    }

    fn watch(
        &mut self,
        client: ClientInfo,
        filter: RouteFilter,
        reply: oneshot::Sender<Result<RouteUpdates, Refusal>>,
    ) {
        if reply.is_closed() {
            // Skip abandoned requests. After an outage, thousands of clients subscribe and retry at once, and each full
            // routing table takes milliseconds to build.
            return;
        }
        let watchers = self.routes.count_watchers();
        let answer = if watchers >= self.config.max_route_watchers {
            let subject = format!("observer {}, {watchers} watchers", self.config.node_id);
            let action = "watch at another observer, or repeat the call later";
            Err(Refusal::new(Reason::Busy, "too many route watchers", subject, action).retry_after(REFRESH_INTERVAL))
        } else {
            // Push this iteration's changes to the existing watchers first, so that all watchers have the same table.
            self.push_routes();
            self.routes.watch(client, filter)
        };
        let _ = reply.send(answer);
    }

    /// Queues a message for a data node, and closes the session if the queue is full.
    fn send_to_node(&mut self, session: Ticket, message: SessionDown) {
        let Some(end) = self.sessions.get(&session) else { return };
        if end.outbound.try_send(message.into()).is_err() {
            // Dropping the handle ends the session's inbound task, which reports the session as closed.
            self.sessions.remove(&session);
        }
    }

    fn reply(&mut self, ticket: Ticket, result: Result<(), Refusal>) {
        if let Some(reply) = self.replies.remove(&ticket) {
            let _ = reply.send(result);
        }
    }

    fn execute(&mut self, effect: ObserverEffect) {
        match effect {
            ObserverEffect::Persist(write) => self.wal_requests.push(WalRequest::Persist(write)),
            ObserverEffect::Send { node, class, envelope } => self.transport.send(node, class, envelope),
            ObserverEffect::Gossip(gossip) => self.transport.gossip(&gossip),
            ObserverEffect::Session { session, message } => {
                if let SessionDown::Permits(permits) = message.as_ref() {
                    self.metrics.permits_pushed(permits.len());
                }
                self.send_to_node(session, *message);
            }
            ObserverEffect::CloseSession { session } => drop(self.sessions.remove(&session)),
            ObserverEffect::Member { stream, response } => self.members.send(stream, *response),
            ObserverEffect::GroupEvent(event) => {
                self.metrics.group_event(event.kind);
                event_log::log_group_event(&event);
            }
            ObserverEffect::DirectoryChanged { .. } | ObserverEffect::Restored { .. } => self.routes.mark_stale(),
            ObserverEffect::ExitAnswer { ticket, result } => self.reply(ticket, result),
            ObserverEffect::AdminAnswer { ticket, result } => self.reply(ticket, result.map(|_| ())),
            ObserverEffect::SaveSnapshot { index, term, data } => {
                self.files.save_snapshot(SnapshotFile { index, term, data })
            }
            ObserverEffect::SaveSteadyTime(time) => self.files.save_steady_time(time),
            ObserverEffect::LeaderChanged { leader } => {
                self.routes.mark_stale();
                tracing::info!(leader = leader.map_or(0, NodeId::get), term = %self.core.term(), "observer leader");
            }
            ObserverEffect::Fatal(reason) => self.fatal = Some(reason),
            ObserverEffect::RejoinStatus { integrity, text } => self.on_rejoin_status(integrity, &text),
            ObserverEffect::Restart { above_incarnation: above, suspect_reason } => {
                self.request_restart(above, suspect_reason)
            }
            ObserverEffect::DiskSpaceChanged(disk_space) => match disk_space {
                DiskSpace::Sufficient => tracing::info!("the disk has enough free space again"),
                DiskSpace::Low => {
                    tracing::warn!("the disk is nearly full; this observer avoids leadership and refuses new topics")
                }
                DiskSpace::Full => tracing::error!("the disk is full; only the protocol's own commands are logged"),
            },
            ObserverEffect::Ballast(order) => self.disk_monitor.update_ballast(order),
            ObserverEffect::Note(quorate_consensus::effect::Note::Implausible { from, field }) => {
                tracing::warn!(%from, field, "refused an implausible message from a peer");
                ::metrics::counter!("quorate_implausible_messages_total").increment(1);
            }
            ObserverEffect::Note(note) => tracing::debug!(?note, "raft"),
        }
    }

    fn on_rejoin_status(&mut self, integrity: LogIntegrity, text: &str) {
        if integrity != LogIntegrity::Intact {
            tracing::warn!(integrity = integrity.name(), "{text}");
            return;
        }
        tracing::info!("{text}");
        if let Err(error) = log_integrity::remove_marker(&self.config.data_dir) {
            // This is harmless: the next start waits at the rejoin barrier again.
            tracing::warn!(%error, "cannot remove the marker of a suspect log");
        }
    }

    fn request_restart(&mut self, above: Incarnation, suspect_reason: Option<String>) {
        if let Some(why) = suspect_reason {
            tracing::error!(why, "this observer's log contradicts the other observers; restarting with a suspect log");
            let written = log_integrity::mark_suspect(&self.config.data_dir, &why);
            if let Err(error) = written {
                self.fatal = Some(format!("cannot write the marker of a suspect log: {error}"));
            }
        } else {
            tracing::warn!(
                above = above.get(),
                "the other observers know a higher incarnation of this observer; restarting"
            );
        }
        self.restart_above = Some(above);
    }

    fn wal(&mut self, notice: WalNotice) {
        match notice {
            WalNotice::Persisted { group, id, .. } => self.dispatch(ObserverEvent::Persisted { group, id }),
            // The core requests none of these, and compacts the log after its own snapshots.
            WalNotice::Token { .. }
            | WalNotice::Canary { .. }
            | WalNotice::Fetched { .. }
            | WalNotice::CompactionNeeded(_) => {}
        }
    }

    /// Sends the route changes to the watchers, then notifies the core for its failover records.
    fn push_routes(&mut self) {
        if self.routes.publish(&self.core, &self.config, &self.metrics, self.clock.now()) {
            let version = self.core.directory().version();
            self.dispatch(ObserverEvent::RoutesPushed { version });
        }
    }

    fn every_second(&mut self) {
        let now = self.clock.now();
        if now < self.next_refresh {
            return;
        }
        self.next_refresh = now + REFRESH_INTERVAL;
        // A suspicion does not change the directory, but clients see it in the node states.
        self.routes.mark_stale();
        let watchers = self.routes.count_watchers();
        self.metrics.refresh(&self.core, self.sessions.len(), watchers, self.wal.queued_bytes(), now);
        self.files.retry_failed_snapshot();
    }
}

impl EventHandler for Shell {
    type Event = ShellEvent;

    fn handle(&mut self, event: ShellEvent) {
        match event {
            ShellEvent::Core(event) => self.dispatch(event),
            ShellEvent::Request(request) => self.on_request(request),
            ShellEvent::Wal(notice) => self.wal(notice),
            ShellEvent::SnapshotSaved(SnapshotFile { index, term, data }) => {
                self.dispatch(ObserverEvent::SnapshotSaved { index, term, data });
            }
            ShellEvent::SnapshotFailed(snapshot, error) => {
                tracing::error!(error, "cannot write the directory snapshot; retrying in 1 s");
                self.files.on_snapshot_failed(snapshot);
            }
            ShellEvent::WalFailed(reason) => {
                tracing::error!(reason, "the write-ahead log failed; exiting with status 74");
                self.wal_failed = true;
            }
            ShellEvent::DiskFull => self.disk_monitor.measure(),
            ShellEvent::Terminate => {
                tracing::info!("closing");
                self.terminated = true;
            }
        }
    }

    fn tick(&mut self) {
        let wall = self.clock.wall();
        self.dispatch(ObserverEvent::Tick { wall });
        self.every_second();
    }

    fn quiescent_for(&self) -> Duration {
        let now = self.clock.now();
        self.core.next_deadline(now).min(self.next_refresh).since(now)
    }

    fn end_iteration(&mut self) -> ControlFlow<()> {
        if self.wal_failed {
            // Send nothing more. The process is about to exit.
            return ControlFlow::Continue(());
        }
        self.push_routes();
        self.wal.submit(self.wal_requests.drain(..));
        self.transport.flush();
        if self.terminated || self.fatal.is_some() || self.restart_above.is_some() {
            self.closing.send_replace(true);
            self.routes.close();
            self.sessions.clear();
            self.members.close();
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}
