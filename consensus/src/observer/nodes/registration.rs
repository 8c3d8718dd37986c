//! Sessions with data nodes and their supervisors (protocol S2, P2, V4).

use bytes::Bytes;
use quorate_proto::control::{ExitNotice, Heartbeat, Hello, SessionDown, SessionUp};
use quorate_proto::ids::{ClusterId, DirectoryVersion, DiskId, GroupId, Incarnation, NodeId, ReplicaId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::Reason;

use crate::observer::core::{ObserverCore, Out};
use crate::observer::log::pending::Pending;
use crate::observer::ObserverEffect;
use crate::arbiter::serving_leader;
use crate::directory::{CommandKind, Death, Directory, Node, Partition};
use crate::policy::{Policy, Rule};

/// An empty disk that claims to be of a registered node.
#[derive(Clone, Copy, Debug)]
pub(in crate::observer) struct Stranger {
    disk: DiskId,
    since: BootTime,
    last: BootTime,
    /// Nobody runs with the registered disk, and it may be needed.
    only: bool,
}

/// One open session.
#[derive(Clone, Debug, Default)]
pub(in crate::observer) struct Session {
    /// Who it is, once it said so; `cluster` is left out as in the directory.
    pub(in crate::observer) hello: Option<Box<Hello>>,
    /// Topology version of the assignments sent last.
    pub(in crate::observer) assigned: Option<DirectoryVersion>,
    /// Version of the directory that the node keeps, and that directory once it told it (M5).
    pub(in crate::observer) knows: DirectoryVersion,
    pub(in crate::observer) born: LogTime,
    /// It knew more than this observer when that began to lead, or when it said so: a directory put back from an old copy
    /// does not become the newer one by growing.
    pub(in crate::observer) ahead: bool,
    pub(in crate::observer) told: Option<Box<Directory>>,
}

impl<P: Policy> ObserverCore<P> {
    /// The node and incarnation of a session that said who it is.
    pub(in crate::observer) fn identity(&self, session: Ticket) -> Option<(NodeId, Incarnation)> {
        let hello = self.sessions.get(&session)?.hello.as_ref()?;
        Some((hello.node, hello.incarnation))
    }

    pub(in crate::observer) fn session_message(&mut self, now: BootTime, session: Ticket, message: SessionUp, out: &mut Out) {
        if let SessionUp::Hello(hello) = message {
            self.hello(now, session, hello, out);
            return;
        }
        let Some((node, _)) = self.identity(session) else {
            // The first message must say who it is.
            self.refuse(session, "hello expected".to_owned(), false, out);
            return;
        };
        match message {
            SessionUp::Hello(_) => {}
            SessionUp::Heartbeat(beat) => self.heartbeat(now, session, node, beat, out),
            SessionUp::Lease(request) => self.lease_request(now, session, request, out),
            SessionUp::Release { group, replica, term, for_fence, stood } => {
                if !stood.is_zero() {
                    self.view.hung(group, term, now - stood);
                }
                self.release(now, node, (group, replica, term, for_fence), out);
            }
            SessionUp::AskPermit { group, .. } => {
                if self.leading {
                    self.arbiter.event(group);
                    self.examine(now, [group], out);
                }
            }
            SessionUp::Directory(snapshot) => self.told(session, &snapshot),
            SessionUp::Phases(marks) => {
                self.failovers.marks(marks);
                self.record_failovers(now, out);
            }
        }
    }

    fn hello(&mut self, now: BootTime, session: Ticket, mut hello: Hello, out: &mut Out) {
        if hello.cluster != self.cfg.cluster {
            // Not for good: one observer that was set up wrongly would end every node.
            let (name, cluster) = (&self.cfg.me.name, self.cfg.cluster);
            let what = Reason::ClusterMismatch.as_str_name();
            let reason = format!("{what}: observer {name} is of cluster {cluster}; correct `cluster_id` there or here");
            self.refuse(session, reason, false, out);
            return;
        }
        hello.cluster = ClusterId::NONE;
        self.view.reached_by(hello.node, now);
        let (knows, born) = (std::mem::take(&mut hello.knows), std::mem::take(&mut hello.knows_born));
        let ahead = self.leading && knows > self.directory.version();
        if self.turned_away(now, session, &hello, out) {
            return;
        }
        // A node has one session here: the newest.
        let older = self.view.node(hello.node).and_then(|v| v.session).filter(|older| *older != session);
        if let Some(older) = older {
            self.forget(older);
            out.push(ObserverEffect::CloseSession { session: older });
        }
        let node = hello.node;
        let there = |group| self.directory.partition(group).is_some();
        self.view.session_opened((node, hello.incarnation), session, now, there);
        self.sessions
            .insert(session, Session { hello: Some(Box::new(hello)), knows, born, ahead, ..Session::default() });
        let welcome = SessionDown::Welcome {
            observer: self.cfg.node(),
            observer_leader: self.known_leader,
            cluster_time: self.clock.told(now, self.cfg.members.len()),
        };
        Self::say(session, welcome, out);
        if self.knows_more(session) {
            Self::say(session, SessionDown::Directory(Bytes::new()), out);
        }
        if self.leading {
            self.register(now, session, out);
        }
        self.push_assignments(out);
    }

    /// A node that may not register (now, or as it is) is told so.
    pub(in crate::observer) fn turned_away(&mut self, now: BootTime, session: Ticket, hello: &Hello, out: &mut Out) -> bool {
        if let Some(running) = self.running_elsewhere(now, hello) {
            let (address, is_copy) = (running.peer_address.clone(), running.disk == hello.disk);
            self.view.rival_seen(hello.node, &hello.peer_address, now);
            if is_copy {
                let (what, node) = (Reason::RefusedUnsafe.as_str_name(), hello.node);
                let reason =
                    format!("{what}: {node} is running at {address}, and this data directory is a copy of its");
                self.refuse(session, format!("{reason} own; stop one of the two processes"), false, out);
                return true;
            }
        }
        let replaces = self.directory.node(hello.node).filter(|n| hello.fresh && n.registered.disk != hello.disk);
        if let Some(node) = replaces {
            if !self.leading {
                // Only the leader decides; it would else count as heard here, and its replicas would wait for it.
                let reason = format!("{}: not registered with this disk yet", hello.node);
                self.refuse(session, reason, false, out);
                return true;
            }
            // M1: the disk is another one, and empty. Who ran on the old one must be gone.
            let lease = self.cfg.timing.lease;
            let heard = self.view.node(hello.node).map(|view| view.incarnation);
            let silence = self.view.silent_for(hello.node, now);
            // Away meanwhile, or the other one is about to go: it counts from now.
            let anew = |known: &&mut Stranger| known.disk == hello.disk && now.since(known.last) < lease;
            let since = self.strangers.get_mut(&hello.node).filter(anew).map_or(now, |known| known.since);
            let since = if self.view.draining(&self.directory, hello.node) { now } else { since };
            self.strangers.insert(hello.node, Stranger { disk: hello.disk, since, last: now, only: false });
            // Two disks count their incarnations independently, so both may have the registered one.
            let old_disk_was_heard = heard == Some(node.incarnation()) || heard != Some(hello.incarnation);
            if node.is_live() && old_disk_was_heard && silence < lease {
                let reason = format!(
                    "{}: {} runs with another disk at {}; stop that process, or give this one another node id",
                    Reason::RefusedUnsafe.as_str_name(),
                    hello.node,
                    node.registered.peer_address
                );
                // Both are heard: two hosts have this id. The one that is new would take the other's place as soon as that one restarts.
                let both = silence < now.since(since).saturating_sub(lease);
                self.refuse(session, reason, both, out);
                return true;
            }
            if let Some(partition) = self.needs_disk_of(now, hello.node) {
                self.strangers.entry(hello.node).and_modify(|stranger| stranger.only = true);
                let what = Reason::RefusedUnsafe.as_str_name();
                let reason = format!(
                    "{what}: this disk is empty, and {partition} is served by nobody: the disk that {} had may be needed. Is it \
                     mounted? If it is gone for good: docs/runbooks/needs-operator.md",
                    hello.node
                );
                self.refuse(session, reason, false, out);
                return true;
            }
            let known = node.registered.incarnation.max(node.dead);
            if hello.incarnation <= known {
                let reason = format!("a new disk of {}: its incarnation must be above {}", hello.node, known.get());
                let refused = SessionDown::Refused { reason, fatal: false, raise_above: Some(known) };
                Self::say(session, refused, out);
                out.push(ObserverEffect::CloseSession { session });
                self.forget(session);
                return true;
            }
        }
        if let Some(known) = self.put_back(now, hello) {
            let reason = format!("{} ran as incarnation {} since this disk was copied", hello.node, known.get());
            Self::say(session, SessionDown::Refused { reason, fatal: false, raise_above: Some(known) }, out);
            out.push(ObserverEffect::CloseSession { session });
            self.forget(session);
            return true;
        }
        if let Err(refusal) = self.directory.check_registration(hello) {
            self.refuse_registration(session, hello, &refusal, out);
            return true;
        }
        // Who has a name keeps it, and one that is gone leaves its own to others.
        let named = self.directory.node(hello.node).is_some_and(|node| node.registered.name == hello.name);
        let namesake = |(id, node): &(&NodeId, &Node)| {
            **id != hello.node && node.registered.name == hello.name && !self.view.suspect(**id, now)
        };
        let other = self.directory.nodes().iter().find(namesake).filter(|_| self.leading && !named);
        if let Some((other, _)) = other {
            let (what, name) = (Reason::InvalidArgument.as_str_name(), &hello.name);
            let reason = format!("{what}: {other} is called {name}, too; give {} a `name` of its own", hello.node);
            self.refuse(session, reason, false, out);
            return true;
        }
        false
    }

    /// The registered process of the node that `hello` names, if it is heard here and `hello` comes from another one.
    fn running_elsewhere(&self, now: BootTime, hello: &Hello) -> Option<&Hello> {
        let registered = &self.directory.node(hello.node).filter(|node| node.is_live())?.registered;
        let view = self.view.node(hello.node).filter(|view| view.incarnation == registered.incarnation)?;
        let is_heard = view.session.is_some() && now.since(view.heard) < self.cfg.timing.fence;
        let is_other = hello.disk != registered.disk || hello.lock != registered.lock;
        (is_heard && is_other && hello.peer_address != registered.peer_address).then_some(registered)
    }

    /// It runs with an empty disk, and was refused lately.
    pub(in crate::observer) fn is_emptied(&self, node: NodeId, now: BootTime) -> bool {
        let registered = self.directory.node(node).map(|known| known.registered.disk);
        let refused = |known: &Stranger| known.only && now.since(known.last) < self.cfg.timing.lease;
        self.strangers.get(&node).is_some_and(|known| refused(known) && registered != Some(known.disk))
    }

    /// A partition that has a replica on this node and that no other one leads. Once the node is registered with an empty disk, the one that it
    /// had is not taken back.
    fn needs_disk_of(&self, now: BootTime, node: NodeId) -> Option<String> {
        let scene = self.scene(now);
        let needs = |partition: &&Partition| {
            // The registered disk does not hold what is lost either.
            let here = partition.replica_on(node).filter(|replica| !partition.lost.contains(replica));
            let was_led = here.is_some() && partition.lease.is_some();
            let given_up = partition.alone.is_some() || self.directory.is_deleted(partition.group);
            was_led && !given_up && serving_leader(&scene, partition).is_none_or(|leader| leader.node == node)
        };
        self.directory.partitions().values().find(needs).map(|partition| self.directory.label(partition.group))
    }

    /// The newest incarnation of a node whose disk was put back as it was before that one ran, if nothing runs on it any more. What its
    /// replicas forgot is found by their reports (B2).
    fn put_back(&self, now: BootTime, hello: &Hello) -> Option<Incarnation> {
        let node = self.directory.node(hello.node).filter(|node| node.registered.disk == hello.disk)?;
        let known = node.registered.incarnation;
        let older = hello.incarnation < known || (hello.incarnation == known && hello.lock != node.registered.lock);
        let gone = !node.is_live() || self.view.silent_for(hello.node, now) >= self.cfg.timing.lease;
        (older && gone).then(|| known.max(node.dead))
    }

    /// Refused for good only where no restart could help, and only by the leader: another observer may not know yet of the node's new
    /// disk, and a healthy node would end at its word.
    pub(in crate::observer) fn refuse_registration(&mut self, session: Ticket, hello: &Hello, refusal: &Refusal, out: &mut Out) {
        let dead = self.directory.node(hello.node).is_some_and(|n| hello.incarnation <= n.dead);
        self.refuse(session, refusal.to_string(), self.leading && !dead, out);
    }

    pub(in crate::observer) fn refuse(&mut self, session: Ticket, reason: String, fatal: bool, out: &mut Out) {
        Self::say(session, SessionDown::Refused { reason, fatal, raise_above: None }, out);
        out.push(ObserverEffect::CloseSession { session });
        self.forget(session);
    }

    fn forget(&mut self, session: Ticket) {
        self.sessions.remove(&session);
        self.leases.forget_session(session);
    }

    pub(in crate::observer) fn session_closed(&mut self, now: BootTime, session: Ticket) {
        if let Some((node, _)) = self.identity(session) {
            self.view.session_closed(node, session, now);
            if self.leading {
                for group in self.groups_on(node) {
                    self.arbiter.event(group);
                }
            }
        }
        self.forget(session);
    }

    fn heartbeat(&mut self, now: BootTime, session: Ticket, node: NodeId, beat: Heartbeat, out: &mut Out) {
        let (seq, sent, draining) = (beat.seq, beat.sent, beat.draining);
        let reported: Vec<GroupId> =
            if self.leading { beat.reports.iter().map(|report| report.group).collect() } else { Vec::new() };
        let known = self.view.node(node);
        let links_changed = known.is_some_and(|known| known.degraded_peers != beat.degraded_peers);
        self.outages.on_heartbeat((node, known.map(|known| known.incarnation).unwrap_or_default()), &beat, now);
        let changed = self.view.heartbeat(node, beat, now);
        let ack = SessionDown::HeartbeatAck {
            seq,
            sent,
            cluster_time: self.clock.told(now, self.cfg.members.len()),
            observer_leader: self.known_leader,
            nobody_else: draining && self.cannot_drain(now, node),
            time_accepted: self.directory.time_accepted(),
            leap_accepted: self.directory.leap_accepted(),
            remembers: true,
        };
        Self::say(session, ack, out);
        if self.leading {
            for group in changed {
                self.arbiter.event(group);
            }
            let restless = reported.into_iter().filter(|group| !self.arbiter.is_led(*group));
            let restless: Vec<GroupId> = restless.collect();
            self.examine(now, restless, out);
            if draining || links_changed {
                self.begin_moves(now, out);
            }
        }
    }

    fn release(
        &mut self,
        now: BootTime,
        node: NodeId,
        (group, replica, term, for_fence): (GroupId, ReplicaId, Term, bool),
        out: &mut Out,
    ) {
        let Some(partition) = self.directory.partition(group) else { return };
        let its_own = partition.node_of(replica) == Some(node);
        if !self.leading || !its_own || partition.is_released(replica, term) {
            return;
        }
        if self.releasing.insert((replica, term)) {
            let command = CommandKind::Release { group, replica, term, for_fence };
            if !self.propose(now, command, Pending::Release(replica, term), out) {
                self.releasing.remove(&(replica, term));
            }
        }
    }

    /// S2: accepted only from that very node's supervisor, by the secret whose hash the node registered.
    pub(in crate::observer) fn exit_notice(&mut self, now: BootTime, ticket: Ticket, notice: &ExitNotice, out: &mut Out) {
        let answer = |result, out: &mut Out| out.push(ObserverEffect::ExitAnswer { ticket, result });
        let subject = format!("{} incarnation {}", notice.node, notice.incarnation.get());
        let Some(node) = self.directory.node(notice.node) else {
            let refusal = if self.leading {
                Refusal::new(Reason::InvalidArgument, "this node never registered", subject, "check the node id")
            } else {
                self.not_leading(subject)
            };
            answer(Err(refusal), out);
            return;
        };
        let hash = blake3::hash(notice.secret.as_bytes()).to_hex();
        let expected = node.registered.supervisor_hash.as_str();
        if expected.is_empty() || hash.as_str() != expected {
            let what = "the secret is not that of the node's supervisor";
            let action = "only the supervisor that started the node may report its exit";
            answer(Err(Refusal::new(Reason::Forbidden, what, subject, action)), out);
            return;
        }
        if notice.incarnation <= node.dead {
            answer(Ok(()), out);
            return;
        }
        if !self.leading {
            answer(Err(self.not_leading(subject)), out);
            return;
        }
        if self.directory.older_leads(notice.node, notice.incarnation) && P::keeps(Rule::DeathOfOne) {
            let what = "an older process of this node led last, and may run elsewhere with another copy of the disk";
            let action = "nothing is to be done: the notice is taken once all that it led has other leaders";
            answer(Err(Refusal::new(Reason::RefusedUnsafe, what, subject, action)), out);
            return;
        }
        let key = (notice.node, notice.incarnation);
        let waiting = self.exits.entry(key).or_default();
        waiting.push(ticket);
        if waiting.len() == 1 {
            self.propose_death(now, Death::noticed(key.0, key.1, notice.status), out);
        }
    }

    /// Sends assignments to the sessions whose node is registered and does not have the newest topology.
    pub(in crate::observer) fn push_assignments(&mut self, out: &mut Out) {
        let topology = self.directory.topology();
        // Built once, and only if somebody gets it.
        let mut kept: Option<Bytes> = None;
        for (session, state) in &mut self.sessions {
            let Some(hello) = &state.hello else { continue };
            let registered = self.directory.node(hello.node).is_some_and(|n| n.incarnation() == hello.incarnation);
            if registered && state.assigned != Some(topology) {
                state.assigned = Some(topology);
                let assignments = self.directory.assignments_for(hello.node);
                Self::say(*session, SessionDown::Assignments(assignments), out);
                let kept = kept.get_or_insert_with(|| self.directory.for_nodes());
                Self::say(*session, SessionDown::Directory(kept.clone()), out);
            }
        }
    }

    /// Partitions with a replica on the node.
    pub(in crate::observer) fn groups_on(&self, node: NodeId) -> Vec<GroupId> {
        let partitions = self.directory.partitions().values();
        partitions.filter(|p| p.replica_on(node).is_some()).map(|p| p.group).collect()
    }
}
