//! Open sessions with data nodes. Every data node has one session with every observer.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_consensus::directory::Directory;
use quorate_proto::control::{Hello, SessionDown};
use quorate_proto::ids::{ClusterId, DirectoryVersion, Incarnation, NodeId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};

use crate::arbiter::ClusterView;
use crate::observer::context::{Context, SharedState};
use crate::observer::effect::ObserverEffect;

/// The reason for closing a session, as it is sent to the node.
#[derive(Debug)]
pub struct Rejection {
    reason: String,
    fatal: bool,
    raise_above: Option<Incarnation>,
}

impl Rejection {
    /// The node exits if `fatal` is set, and reconnects otherwise.
    pub fn new(reason: String, fatal: bool) -> Self {
        Self { reason, fatal, raise_above: None }
    }

    pub fn retryable(reason: String) -> Self {
        Self::new(reason, false)
    }

    /// The node must come back with an incarnation above `known`.
    pub fn stale_incarnation(reason: String, known: Incarnation) -> Self {
        Self { reason, fatal: false, raise_above: Some(known) }
    }

    /// The directory refuses the registration. This is fatal only if a restart cannot help, and only on the leader: a
    /// follower may not have applied the node's new disk yet, and would stop a healthy node.
    pub fn of_registration(state: &SharedState, hello: &Hello, refusal: &Refusal) -> Self {
        let dead = state.directory().node(hello.node).is_some_and(|node| hello.incarnation <= node.dead_incarnation);
        Self::new(refusal.to_string(), state.is_leading() && !dead)
    }
}

#[derive(Clone, Debug, Default)]
struct Session {
    /// The node's registration in the form that the directory stores. `None` until its `Hello` is accepted.
    hello: Option<Box<Hello>>,
    /// Topology version of the assignments sent last.
    assigned: Option<DirectoryVersion>,
    /// Version of the access policy in the directory sent last.
    policy: DirectoryVersion,
    /// Version and creation time of the directory that the node has cached (protocol M5).
    cached_version: DirectoryVersion,
    cached_created_at: LogTime,
    /// The cached version was newer than the directory when this observer became leader or received the `Hello`. It
    /// stays set, because a rolled-back directory does not become the newer one by reaching the same version.
    was_ahead: bool,
    /// The cached directory, once the node has sent it.
    cached_directory: Option<Box<Directory>>,
}

impl Session {
    fn has_newer_directory(&self, directory: &Directory) -> bool {
        let unrelated =
            self.cached_version > DirectoryVersion::ZERO && self.cached_created_at != directory.created_at();
        unrelated || self.was_ahead || self.cached_version > directory.version()
    }
}

/// The open sessions.
#[derive(Debug, Default)]
pub struct Sessions {
    open: BTreeMap<Ticket, Session>,
}

impl Sessions {
    pub fn open(&mut self, session: Ticket) {
        self.open.insert(session, Session::default());
    }

    pub fn is_open(&self, session: Ticket) -> bool {
        self.open.contains_key(&session)
    }

    pub fn tickets(&self) -> Vec<Ticket> {
        self.open.keys().copied().collect()
    }

    /// The accepted `Hello` of a session.
    pub fn hello(&self, session: Ticket) -> Option<&Hello> {
        self.open.get(&session)?.hello.as_deref()
    }

    /// The process at the other end of a session, once its `Hello` is accepted.
    pub fn identity(&self, session: Ticket) -> Option<(NodeId, Incarnation)> {
        self.hello(session).map(|hello| (hello.node, hello.incarnation))
    }

    /// The node's current session, if it belongs to this incarnation.
    pub fn of_process(&self, view: &ClusterView, node: NodeId, incarnation: Incarnation) -> Option<(Ticket, &Hello)> {
        let session = view.node(node)?.session?;
        Some((session, self.hello(session).filter(|hello| hello.incarnation == incarnation)?))
    }

    /// Accepts a `Hello`. Closes and returns the node's previous session, if it had one.
    pub fn welcome(&mut self, ctx: &mut Context<'_>, session: Ticket, mut hello: Hello) -> Option<Ticket> {
        hello.cluster = ClusterId::NONE;
        let cached_version = std::mem::take(&mut hello.cached_directory_version);
        let cached_created_at = std::mem::take(&mut hello.cached_directory_created_at);
        let was_ahead = ctx.is_leading() && cached_version > ctx.directory().version();
        let replaced = ctx.view.node(hello.node).and_then(|view| view.session).filter(|older| *older != session);
        if let Some(replaced) = replaced {
            self.close(ctx, replaced);
        }
        ctx.note_session((hello.node, hello.incarnation), session);
        let hello = Some(Box::new(hello));
        self.open
            .insert(session, Session { hello, cached_version, cached_created_at, was_ahead, ..Session::default() });
        let welcome = SessionDown::Welcome {
            observer: ctx.cfg.node(),
            observer_leader: ctx.log.leader(),
            cluster_time: ctx.clock.published(ctx.now, ctx.cfg.members.len()),
        };
        ctx.send(session, welcome);
        if self.has_newer_directory(session, ctx.directory()) {
            // An empty directory asks the node for its cached one.
            ctx.send(session, SessionDown::Directory(Bytes::new()));
        }
        replaced
    }

    pub fn reject(&mut self, ctx: &mut Context<'_>, session: Ticket, rejection: Rejection) {
        let Rejection { reason, fatal, raise_above } = rejection;
        ctx.send(session, SessionDown::Refused { reason, fatal, raise_above });
        self.close(ctx, session);
    }

    fn close(&mut self, ctx: &mut Context<'_>, session: Ticket) {
        self.open.remove(&session);
        ctx.emit(ObserverEffect::CloseSession { session });
    }

    /// Handles a broken connection. Returns the node, if it had identified itself.
    pub fn on_closed(&mut self, ctx: &mut Context<'_>, session: Ticket) -> Option<NodeId> {
        let (node, now) = (self.open.remove(&session)?.hello?.node, ctx.now);
        ctx.view_mut().session_closed(node, session, now);
        Some(node)
    }

    /// Sends the assignments, and a directory to cache, to every registered node that lacks the current topology. A
    /// node that lacks only the current access policy gets only the directory (protocol A2).
    pub fn push_assignments(&mut self, ctx: &mut Context<'_>) {
        let topology = ctx.directory().topology_version();
        let policy = ctx.directory().access_policy().version();
        let mut encoded: Option<Bytes> = None;
        for (ticket, session) in &mut self.open {
            let Some(hello) = &session.hello else { continue };
            let registered = ctx.directory().node(hello.node).is_some_and(|n| n.incarnation() == hello.incarnation);
            if registered && (session.assigned != Some(topology) || session.policy != policy) {
                if session.assigned.replace(topology) != Some(topology) {
                    let assignments = ctx.directory().assignments_for(hello.node);
                    ctx.send(*ticket, SessionDown::Assignments(assignments));
                }
                session.policy = policy;
                let encoded = encoded.get_or_insert_with(|| ctx.directory().encode_for_nodes());
                ctx.send(*ticket, SessionDown::Directory(encoded.clone()));
            }
        }
    }

    /// Stores the cached directory that a node has sent, for a rebuild (protocol M5).
    pub fn on_cached_directory(&mut self, state: &SharedState, session: Ticket, snapshot: &[u8]) {
        let directory = Directory::decode(snapshot).ok().filter(|directory| directory.cluster() == state.cfg.cluster);
        if let Some(session) = self.open.get_mut(&session) {
            session.cached_directory = directory.map(Box::new);
        }
    }

    /// Every identified node, with its cached directory if it has sent one.
    pub fn cached_directories(&self) -> impl Iterator<Item = (&Hello, Option<&Directory>)> {
        self.open.values().filter_map(|session| Some((session.hello.as_deref()?, session.cached_directory.as_deref())))
    }

    /// Notes which nodes are ahead of `directory`. Call it after becoming leader and after a rebuild.
    pub fn compare_directories(&mut self, directory: &Directory) {
        for session in self.open.values_mut() {
            session.was_ahead = session.cached_version > directory.version();
        }
    }

    /// Whether the node has cached a directory that is newer than `directory`, or unrelated to it.
    pub fn has_newer_directory(&self, session: Ticket, directory: &Directory) -> bool {
        self.open.get(&session).is_some_and(|session| session.has_newer_directory(directory))
    }

    /// Refuses to add to the directory while data nodes have cached a newer one.
    pub fn ensure_no_rebuild_needed(&self, state: &SharedState, subject: &str) -> Result<(), Refusal> {
        let ahead = self.nodes_with_newer_directory(state);
        if ahead.is_empty() {
            return Ok(());
        }
        let problem = if state.directory().is_empty() { "lost" } else { "have an old copy of" };
        let what = format!("the observers {problem} their directory; a newer one is cached on {}", ahead.join(", "));
        Err(Refusal::new(Reason::NeedsOperator, what, subject, "rebuild it first: docs/runbooks/observers-rebuild.md"))
    }

    /// The sorted names of the nodes that have cached a newer directory than the observers have.
    pub fn nodes_with_newer_directory(&self, state: &SharedState) -> Vec<String> {
        if !state.is_leading() && !state.directory().is_empty() {
            // A follower may simply lag.
            return Vec::new();
        }
        let ahead = self.open.values().filter(|session| session.has_newer_directory(state.directory()));
        let mut names: Vec<String> = ahead.filter_map(|session| Some(session.hello.as_ref()?.name.clone())).collect();
        names.sort_unstable();
        names
    }
}

/// Answers the heartbeat `(seq, sent)`. `cannot_drain` tells a draining node that none of its leaders can be moved.
pub fn acknowledge_heartbeat(ctx: &mut Context<'_>, session: Ticket, (seq, sent): (u64, BootTime), cannot_drain: bool) {
    let ack = SessionDown::HeartbeatAck {
        seq,
        sent,
        cluster_time: ctx.clock.published(ctx.now, ctx.cfg.members.len()),
        observer_leader: ctx.log.leader(),
        no_drain_target: cannot_drain,
        time_accepted: ctx.directory().time_accepted(),
        forward_jump_accepted: ctx.directory().clock_jump_accepted(),
        accepts_deltas: true,
    };
    ctx.send(session, ack);
}
