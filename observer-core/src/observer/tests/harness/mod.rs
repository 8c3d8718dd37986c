//! Three observer cores on a network without latency, and scripted data nodes that obey permits.

mod nodes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_proto::control::*;
use quorate_proto::ids::*;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::JoinResponse;

use crate::observer::event::AdminRequest;
use crate::observer::{GroupEvent, ObserverConfig, ObserverCore, ObserverEffect, ObserverEvent};

pub use nodes::DataNode;

pub use crate::fixtures::{hello, CLUSTER, SECRET};

const STEP: Duration = Duration::from_millis(10);
/// The grace period of deleted topics, shortened from 72 h.
pub const DELETED_RETENTION: Duration = Duration::from_secs(10);

pub struct TestCluster {
    pub now: BootTime,
    /// The offset of all wall clocks.
    pub wall_offset_us: i64,
    pub cores: BTreeMap<NodeId, ObserverCore>,
    pub nodes: BTreeMap<NodeId, DataNode>,
    /// The links between observers that are cut in both directions.
    pub cut_links: BTreeSet<(NodeId, NodeId)>,
    /// Observers that are cut off from all data nodes.
    pub unreachable: BTreeSet<NodeId>,
    /// Observers whose flushes do not complete.
    pub hung: BTreeSet<NodeId>,
    /// The flush completions withheld from the `hung` observers.
    unflushed: Vec<(NodeId, ObserverEvent)>,
    /// All messages from observers to data nodes: time, observer, node and message.
    pub sent: Vec<(BootTime, NodeId, NodeId, SessionDown)>,
    pub admin: BTreeMap<Ticket, Result<DirectoryVersion, Refusal>>,
    pub exits: BTreeMap<Ticket, Vec<Result<(), Refusal>>>,
    /// The responses on each member stream.
    pub responses: BTreeMap<Ticket, Vec<JoinResponse>>,
    pub group_events: Vec<GroupEvent>,
    pub fatal: Vec<String>,
    /// The observers' reports about the rejoin barrier.
    pub rejoin_reports: Vec<(NodeId, LogIntegrity, String)>,
    /// The observers' requests for a restart.
    pub restarts: Vec<(NodeId, Incarnation, Option<String>)>,
    pub disks: BTreeMap<NodeId, super::storage::Disk>,
    pub snapshot_entries: u64,
    pub restored: Vec<NodeId>,
    sessions: BTreeMap<(NodeId, Ticket), NodeId>,
    queue: VecDeque<(NodeId, ObserverEvent)>,
    next_ticket: u64,
}

/// The caller of all administrative requests.
pub fn operator() -> crate::observer::event::Caller {
    crate::observer::event::Caller { principal: "ops".to_owned(), address: "10.0.0.7:4000".to_owned() }
}

impl TestCluster {
    /// A new cluster with observers 101 to 103 and data nodes 1 to 4. No node is connected yet.
    pub fn new() -> Self {
        Self::with_snapshots(10_000)
    }

    pub fn with_snapshots(entries: u64) -> Self {
        let now = BootTime(1_000_000_000_000);
        let members = vec![NodeId(101), NodeId(102), NodeId(103)];
        let core = |node: &NodeId| {
            let info = ObserverInfo { node: *node, incarnation: Incarnation(1), ..ObserverInfo::default() };
            let mut cfg = ObserverConfig::new(CLUSTER, info, members.clone(), node.get() * 7);
            cfg.snapshot_entries = entries;
            cfg.timing.deleted_topic_retention = DELETED_RETENTION;
            (*node, ObserverCore::new(cfg, None, None, now).expect("an empty disk starts"))
        };
        let node = |n: u64| {
            let node = DataNode {
                hello: hello(n, 1),
                up: false,
                campaigns: true,
                disk_ok: true,
                disk_space: DiskSpace::Sufficient,
                free_bytes: 0,
                keys_max: 0,
                object_store: ObjectStoreId::Unknown,
                promised_keys_held: 0,
                reports: BTreeMap::new(),
                cached_directory: bytes::Bytes::new(),
                members: BTreeMap::new(),
                next_heartbeat: now,
                seq: 0,
            };
            (NodeId(n), node)
        };
        Self {
            now,
            wall_offset_us: 0,
            cores: members.iter().map(core).collect(),
            nodes: (1..=4).map(node).collect(),
            cut_links: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            hung: BTreeSet::new(),
            unflushed: Vec::new(),
            sent: Vec::new(),
            admin: BTreeMap::new(),
            exits: BTreeMap::new(),
            responses: BTreeMap::new(),
            group_events: Vec::new(),
            fatal: Vec::new(),
            rejoin_reports: Vec::new(),
            restarts: Vec::new(),
            disks: members
                .iter()
                .map(|node| (*node, super::storage::Disk { incarnation: 1, ..Default::default() }))
                .collect(),
            snapshot_entries: entries,
            restored: Vec::new(),
            sessions: BTreeMap::new(),
            queue: VecDeque::new(),
            next_ticket: 0,
        }
    }

    /// A cluster with an observer leader, three registered nodes, and one topic whose partitions all have leaders.
    pub fn serving(partitions: u32) -> Self {
        let mut cluster = Self::new();
        cluster.start(partitions);
        cluster
    }

    pub fn start(&mut self, partitions: u32) {
        self.run_until("a leader", |w| w.leader().is_some());
        for node in 1..=3 {
            self.connect(NodeId(node));
        }
        self.run_until("three nodes", |w| w.directory().nodes().len() == 3);
        let ticket = self.create_topic("default/t", partitions, OperationId(1));
        self.run_until("the topic", |w| w.admin.contains_key(&ticket));
        assert!(self.admin[&ticket].is_ok(), "{:?}", self.admin[&ticket]);
        self.run_until("leaders", |w| w.all_led());
        self.run(Duration::from_millis(100));
        self.sent.clear();
    }

    pub fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.cores.iter().find(|(_, core)| core.is_leading()).map(|(node, _)| *node)
    }

    pub fn directory(&self) -> &quorate_consensus::directory::Directory {
        let leader = self.leader().unwrap_or(NodeId(101));
        self.cores[&leader].directory()
    }

    /// The retained records of one chain of the audit log.
    pub fn audit(&self, chain: quorate_proto::v1::AuditChain) -> Vec<&quorate_proto::v1::AuditRecord> {
        self.directory().audit().chain(chain).after(0).collect()
    }

    pub fn last_change(&self) -> &quorate_proto::v1::AuditRecord {
        self.audit(quorate_proto::v1::AuditChain::Admin).pop().expect("audited")
    }

    pub fn all_led(&self) -> bool {
        let d = self.directory();
        !d.partitions().is_empty()
            && d.partitions().keys().all(|g| d.leader_of(*g).is_some_and(|(n, _)| self.nodes[&n].up))
    }

    pub fn create_topic(&mut self, name: &str, partitions: u32, operation: OperationId) -> Ticket {
        let ticket = self.ticket();
        let topic_id = TopicId(u128::from(ticket.get()) + 1_000);
        let request = AdminRequest::CreateTopic {
            partitioner: Default::default(),
            recovery: None,
            name: name.to_owned(),
            partitions,
            operation,
            topic_id,
            retention: Retention::default(),
        };
        let leader = self.leader().unwrap_or(NodeId(101));
        self.send(leader, ObserverEvent::Admin { ticket, caller: operator(), request });
        ticket
    }

    pub fn send_admin(&mut self, request: &AdminRequest) -> Ticket {
        let ticket = self.ticket();
        let leader = self.leader().expect("there is an observer leader");
        self.send(leader, ObserverEvent::Admin { ticket, caller: operator(), request: request.clone() });
        self.deliver_all();
        ticket
    }

    pub fn send(&mut self, observer: NodeId, event: ObserverEvent) {
        self.queue.push_back((observer, event));
        self.deliver_all();
    }

    /// Opens a session from the node to every running, reachable observer.
    pub fn connect(&mut self, node: NodeId) {
        let data = self.nodes.get_mut(&node).expect("known");
        data.up = true;
        data.next_heartbeat = self.now;
        let hello = data.hello.clone();
        let observers: Vec<NodeId> = self.cores.keys().copied().filter(|id| !self.unreachable.contains(id)).collect();
        for observer in observers {
            let session = self.ticket();
            self.sessions.insert((observer, session), node);
            self.send(observer, ObserverEvent::SessionOpened { session });
            let message = Box::new(SessionUp::Hello(hello.clone()));
            self.send(observer, ObserverEvent::Session { session, message });
        }
    }

    /// Silences a node. If `broken` is set, the observers also see its connections close.
    pub fn disconnect(&mut self, node: NodeId, broken: bool) {
        let data = self.nodes.get_mut(&node).expect("known");
        data.up = false;
        data.reports.clear();
        let gone: Vec<(NodeId, Ticket)> =
            self.sessions.iter().filter(|(_, n)| **n == node).map(|(key, _)| *key).collect();
        for (observer, session) in gone {
            self.sessions.remove(&(observer, session));
            if broken && self.cores.contains_key(&observer) {
                self.send(observer, ObserverEvent::SessionClosed { session });
            }
        }
    }

    pub fn exit_notice(&mut self, node: NodeId, secret: &str) -> Ticket {
        let ticket = self.ticket();
        let incarnation = self.nodes[&node].hello.incarnation;
        let notice = ExitNotice { node, incarnation, secret: secret.to_owned(), status: -9 };
        let observers: Vec<NodeId> = self.cores.keys().copied().collect();
        for observer in observers {
            self.send(observer, ObserverEvent::ExitNotice { ticket, notice: notice.clone() });
        }
        ticket
    }

    /// Completes the observer's withheld flushes, and stops withholding them.
    pub fn resume_flushes(&mut self, observer: NodeId) {
        self.hung.remove(&observer);
        let (ended, others) = std::mem::take(&mut self.unflushed).into_iter().partition(|(of, _)| *of == observer);
        self.unflushed = others;
        for (observer, event) in ended {
            self.send(observer, event);
        }
    }

    /// The node's sessions with reachable observers.
    fn sessions_of(&self, node: NodeId) -> Vec<(NodeId, Ticket)> {
        let sessions =
            self.sessions.iter().filter(|((observer, _), of)| **of == node && !self.unreachable.contains(observer));
        sessions.map(|(key, _)| *key).collect()
    }

    /// Sends a message from a node to all observers.
    pub fn send_from_node(&mut self, node: NodeId, message: SessionUp) {
        for (observer, session) in self.sessions_of(node) {
            if self.cores.contains_key(&observer) {
                let message = Box::new(message.clone());
                self.send(observer, ObserverEvent::Session { session, message });
            }
        }
    }

    pub fn send_heartbeat(&mut self, node: NodeId) {
        let now = self.now;
        let data = self.nodes.get_mut(&node).expect("known");
        data.seq += 1;
        data.next_heartbeat = now + Duration::from_millis(500);
        let heartbeat = Heartbeat {
            seq: data.seq,
            sent: now,
            disk_ok: data.disk_ok,
            disk_space: data.disk_space,
            free_bytes: data.free_bytes,
            key_capacity: data.keys_max,
            object_store: data.object_store,
            guaranteed_keys_stored: data.promised_keys_held,
            reports: data.reports.values().cloned().collect(),
            ..Heartbeat::default()
        };
        self.send_from_node(node, SessionUp::Heartbeat(heartbeat));
    }

    pub fn deliver_all(&mut self) {
        while let Some((observer, event)) = self.queue.pop_front() {
            let Some(core) = self.cores.get_mut(&observer) else { continue };
            let mut out = Vec::new();
            core.handle(self.now, event, &mut out);
            for effect in out {
                self.execute(observer, effect);
            }
        }
    }

    fn linked(&self, a: NodeId, b: NodeId) -> bool {
        !self.cut_links.contains(&(a, b)) && !self.cut_links.contains(&(b, a))
    }

    fn execute(&mut self, observer: NodeId, effect: ObserverEffect) {
        match effect {
            ObserverEffect::Persist(write) => {
                self.disks.entry(observer).or_default().write(&write);
                let event = ObserverEvent::Persisted { group: write.group, id: write.id };
                if self.hung.contains(&observer) {
                    self.unflushed.push((observer, event));
                } else {
                    self.queue.push_back((observer, event));
                }
            }
            ObserverEffect::Send { node, envelope, .. } => {
                if self.linked(observer, node) {
                    self.queue.push_back((node, ObserverEvent::Peer(envelope)));
                }
            }
            ObserverEffect::Gossip(gossip) => {
                let others: Vec<NodeId> = self.cores.keys().copied().filter(|n| *n != observer).collect();
                for other in others {
                    if self.linked(observer, other) {
                        self.queue.push_back((other, ObserverEvent::Gossip(gossip.clone())));
                    }
                }
            }
            ObserverEffect::Session { session, message } => {
                let node = self.sessions.get(&(observer, session)).copied();
                if let Some(node) = node.filter(|_| !self.unreachable.contains(&observer)) {
                    self.sent.push((self.now, observer, node, (*message).clone()));
                    self.deliver_to_node(node, *message);
                }
            }
            ObserverEffect::CloseSession { session } => {
                self.sessions.remove(&(observer, session));
                self.queue.push_back((observer, ObserverEvent::SessionClosed { session }));
            }
            ObserverEffect::SaveSnapshot { index, term, data } => {
                self.disks.entry(observer).or_default().snapshots.push((index, data.clone()));
                self.queue.push_back((observer, ObserverEvent::SnapshotSaved { index, term, data }));
            }
            ObserverEffect::DirectoryChanged { version } => {
                self.queue.push_back((observer, ObserverEvent::RoutesPushed { version }));
            }
            ObserverEffect::ExitAnswer { ticket, result } => self.exits.entry(ticket).or_default().push(result),
            ObserverEffect::AdminAnswer { ticket, result } => {
                self.admin.insert(ticket, result);
            }
            ObserverEffect::Member { stream, response } => self.responses.entry(stream).or_default().push(*response),
            ObserverEffect::GroupEvent(event) => self.group_events.push(event),
            ObserverEffect::Restored { .. } => self.restored.push(observer),
            ObserverEffect::Fatal(why) => self.fatal.push(why),
            ObserverEffect::DiskSpaceChanged(_) | ObserverEffect::Ballast(_) | ObserverEffect::SaveSteadyTime(_) => {}
            ObserverEffect::RejoinStatus { integrity, text } => self.rejoin_reports.push((observer, integrity, text)),
            ObserverEffect::Restart { above_incarnation: above, suspect_reason } => {
                self.restarts.push((observer, above, suspect_reason))
            }
            ObserverEffect::LeaderChanged { .. } | ObserverEffect::Note(_) => {}
        }
    }

    /// Advances time by 10 ms. Partition leaders renew their leases at every full second.
    pub fn step(&mut self) {
        self.now += STEP;
        let wall = LogTime(i64::try_from(self.now.0 / 1_000).expect("small") + 1_000_000 + self.wall_offset_us);
        let observers: Vec<NodeId> = self.cores.keys().copied().collect();
        for observer in observers {
            self.send(observer, ObserverEvent::Tick { wall });
        }
        let nodes: Vec<NodeId> = self.nodes.iter().filter(|(_, n)| n.up).map(|(id, _)| *id).collect();
        for node in nodes {
            if self.now >= self.nodes[&node].next_heartbeat {
                self.send_heartbeat(node);
            }
            if self.now.0 % 1_000_000_000 < 10_000_000 {
                let groups: Vec<RaftGroupId> = self.nodes[&node].reports.keys().copied().collect();
                self.request_leases(node, &groups);
            }
        }
        self.deliver_all();
        assert_eq!(self.fatal, Vec::<String>::new());
    }

    pub fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.step();
        }
    }

    /// Steps until `done` holds, for at most 20 s of virtual time.
    pub fn run_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..2_000 {
            if done(self) {
                return;
            }
            self.step();
        }
        panic!("never saw {what}");
    }

    /// The permits sent at or after `since`, each with the sending observer and the receiving node.
    pub fn permits(&self, since: BootTime) -> Vec<(NodeId, NodeId, Permit)> {
        let sent = self.sent.iter().filter(|(at, ..)| *at >= since);
        sent.filter_map(|(_, observer, node, message)| match message {
            SessionDown::Permits(permits) => Some(permits.iter().map(|p| (*observer, *node, p.clone()))),
            _ => None,
        })
        .flatten()
        .collect()
    }

    /// The lease verdicts sent at or after `since`, each with the sending observer.
    pub fn verdicts(&self, since: BootTime) -> Vec<(NodeId, LeaseVerdict)> {
        let sent = self.sent.iter().filter(|(at, ..)| *at >= since);
        sent.filter_map(|(_, observer, _, message)| match message {
            SessionDown::Lease(answer) => Some(answer.results.iter().map(|(_, _, v)| (*observer, *v))),
            _ => None,
        })
        .flatten()
        .collect()
    }
}
