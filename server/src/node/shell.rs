//! The shell thread: takes events from the mailbox, feeds the core, executes its effects in the order given.
//!
//! The clock is read anew for each event, after it was taken from the queue (V2). Requests to the write-ahead log and
//! frames to peers gather over a turn and leave at its end, so that they share a flush and a frame.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::node::effect::{KeyReport, ProducerReport};
use quorate_consensus::node::event::Publish;
use quorate_consensus::node::{NodeCore, NodeEffect, NodeEvent};
use quorate_host::clock::Clock;
use quorate_host::copy_throttle::Copies;
use quorate_host::event_loop::Turn;
use quorate_host::space::Gauge;
use quorate_host::transport::Transport;
use quorate_host::wal::{Wal, WalNotice, WalRequest};
use quorate_proto::batch::{BatchView, Priority};
use quorate_proto::control::SessionDown;
use quorate_proto::ids::{GroupId, Incarnation, LogIndex, NodeId, Offset, PersistId, Term, Ticket};
use quorate_proto::internal;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use raft::eraftpb::ConfState;
use tokio::sync::{mpsc, oneshot, watch};

use super::inlets::ShellEvent;
use super::linger::Linger;
use super::metrics::{NodeMetrics, PartitionMetrics};
use super::shown::Shown;
use crate::catch_up::{Beside, CatchUp, Pace, Waits};
use crate::flow::Arrived;
use crate::key_index::{KeyIndex, KeyNotice};
use crate::keys::DataKeys;
use crate::known::Keeper;
use crate::services::{Reply, Request};
use crate::session::SessionEvent;
use crate::storage::{Checkpoint, SnapshotFile, StorageHandle, StorageNotice, Turns, CHECKPOINT_KEY};
use crate::view::{PartitionView, TailBudget, Views};

/// After `Shutdown`, releases and reports get this long to leave before connections close.
const CLOSE_GRACE: Duration = Duration::from_millis(300);

/// The core is told of a group's storage queue from this length on.
pub(super) const BACKLOG_TOLD: u64 = 8 << 20;

/// A publish that waits for its fate.
pub(super) struct Waiting {
    pub reply: Reply,
    pub group: GroupId,
    pub since: BootTime,
    pub bytes: u64,
}

/// A hosted partition, on the shell's side.
pub(super) struct Hosted {
    pub view: Arc<PartitionView>,
    pub metrics: PartitionMetrics,
    pub shown: Shown,
    /// The newest snapshot handed to the core, for when it is sent.
    pub snapshot: Option<(Checkpoint, Vec<SnapshotFile>)>,
    /// The write that makes an installed snapshot durable; older files go after it.
    pub retire_after: Option<PersistId>,
    /// Writes that name a checkpoint, with its index: what it leaves out goes after them.
    pub naming: VecDeque<(PersistId, LogIndex)>,
    /// The core was told of a long storage queue.
    pub backlog_told: bool,
    /// It was logged that the key window is shorter than promised.
    pub keys_short: bool,
}

/// Where the answer to a linearizable read goes.
pub type ReadReply = oneshot::Sender<Result<(Offset, Term), Refusal>>;

/// Where the fate of a key goes.
pub type KeyReply = oneshot::Sender<Result<KeyReport, Refusal>>;

/// Where what is known of a producer goes.
pub type ProducerReply = oneshot::Sender<Result<ProducerReport, Refusal>>;

/// Everything that the turns own.
pub(super) struct Shell {
    pub core: NodeCore,
    pub clock: Arc<dyn Clock>,
    pub wal: Arc<Wal>,
    pub transport: Transport,
    pub client_connections: quorate_host::listen::Usage,
    pub storage: StorageHandle,
    pub key_index: KeyIndex,
    pub catch_up: Arc<CatchUp>,
    /// Snapshots for other nodes.
    pub copies: Arc<Copies>,
    /// Snapshots from them.
    pub incoming: Turns,
    /// How fast both may go …
    pub pace: Pace,
    /// … by how long publishes took to be committed.
    pub commits: Waits,
    /// Publishes that wait for each other beside them.
    pub linger: Linger<(Publish, Arrived)>,
    /// Readers of the tail wait, too.
    pub reads_yield: Arc<AtomicBool>,
    pub views: Arc<Views>,
    pub budget: Arc<TailBudget>,
    pub data_dir: std::path::PathBuf,
    /// Keeps the observers' directory (M5).
    pub keeper: Keeper,
    pub metrics: NodeMetrics,
    /// Measures the disks and keeps the ballast (B5).
    pub gauge: Gauge,
    /// Number of the room there is, for threads that receive snapshots.
    pub room: Arc<AtomicU32>,
    pub closing: watch::Sender<bool>,
    pub close_within: Duration,
    pub drain_within: Duration,
    pub hosted: BTreeMap<GroupId, Hosted>,
    pub keys: DataKeys,
    /// Keys of replicas that are being deleted.
    pub removing: BTreeSet<GroupId>,
    pub sessions: BTreeMap<NodeId, mpsc::Sender<internal::SessionUp>>,
    /// What observers said that do not take this node in.
    pub refusals: BTreeMap<NodeId, String>,
    pub waiting: HashMap<Ticket, Waiting>,
    pub reads: HashMap<Ticket, ReadReply>,
    pub key_asked: HashMap<Ticket, KeyReply>,
    pub producer_asked: HashMap<Ticket, ProducerReply>,
    pub next_ticket: Ticket,
    pub effects: Vec<NodeEffect>,
    /// Events that effects gave rise to within the turn.
    pub echoes: Vec<NodeEvent>,
    pub wal_requests: Vec<WalRequest>,
    pub post: quorate_host::event_loop::Post<ShellEvent>,
    /// Why the process must end, beside an order to.
    pub fatal: Option<String>,
    /// The next incarnation must be greater than this: the process ends so that its supervisor starts it again.
    pub raise_above: Option<Incarnation>,
    pub poisoned: bool,
    /// Since when leaders are handed over, because the process is to end.
    pub draining_since: Option<BootTime>,
    pub closing_since: Option<BootTime>,
    pub metrics_due: BootTime,
    /// The log is suspect (B2) until every replica caught up.
    pub suspect: bool,
    /// Files whose log was gone at the start: nobody needs them after that.
    pub lost_files: BTreeSet<GroupId>,
}

fn is_core(batch: Bytes) -> bool {
    BatchView::parse_verified(batch).is_ok_and(|batch| batch.header().priority == Priority::Core)
}

impl Shell {
    /// Feeds one event and executes what came of it.
    pub fn feed(&mut self, event: NodeEvent) {
        let now = self.clock.now();
        self.core.storage_waits(self.storage.waiting());
        self.core.handle(now, event, &mut self.effects);
        self.execute();
        self.hear_echoes();
    }

    fn hear_echoes(&mut self) {
        while let Some(echo) = self.echoes.pop() {
            let now = self.clock.now();
            self.core.handle(now, echo, &mut self.effects);
            self.execute();
        }
    }

    fn request(&mut self, request: Request) {
        self.next_ticket = self.next_ticket.next();
        let ticket = self.next_ticket;
        match request {
            Request::Publish { mut publish, reply, arrived } => {
                publish.ticket = ticket;
                let (bytes, now) = (publish.batch.len() as u64, self.clock.now());
                self.waiting.insert(ticket, Waiting { reply, group: publish.group, since: now, bytes });
                let batch = publish.batch.clone();
                match self.linger.hold((publish, arrived), now) {
                    Some((publish, _)) => self.feed(NodeEvent::Publish(publish)),
                    None if is_core(batch) => self.linger.hurry(),
                    None => {}
                }
            }
            Request::ReadLatest { group, reply } => {
                self.reads.insert(ticket, reply);
                self.feed(NodeEvent::ReadLatest { ticket, group });
            }
            Request::Outcome { group, asked, reply } => {
                self.key_asked.insert(ticket, reply);
                self.feed(NodeEvent::Outcome { ticket, group, asked });
            }
            Request::DescribeProducer { group, producer, reply } => {
                self.producer_asked.insert(ticket, reply);
                self.feed(NodeEvent::DescribeProducer { ticket, group, producer });
            }
            Request::Resolve { mut resolve, reply } => {
                resolve.ticket = ticket;
                self.key_asked.insert(ticket, reply);
                self.feed(NodeEvent::Resolve(resolve));
            }
        }
    }

    fn session(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Opened { observer, queue } => {
                if !self.refusals.contains_key(&observer) {
                    tracing::info!(%observer, "session opened");
                }
                self.sessions.insert(observer, queue);
                self.feed(NodeEvent::SessionUp(observer));
            }
            SessionEvent::Message { observer, message } => {
                self.tell_refusal(observer, &message);
                self.feed(NodeEvent::Session { observer, message });
            }
            SessionEvent::Closed { observer } => {
                self.sessions.remove(&observer);
                self.feed(NodeEvent::SessionLost(observer));
            }
        }
    }

    /// An observer that does not take this node in is asked every second, perhaps for days: each answer is told once.
    fn tell_refusal(&mut self, observer: NodeId, message: &SessionDown) {
        let reason = match message {
            SessionDown::Refused { reason, fatal: false, .. } => reason,
            SessionDown::Welcome { .. } => {
                self.refusals.remove(&observer);
                return;
            }
            _ => return,
        };
        if self.refusals.insert(observer, reason.clone()).as_ref() != Some(reason) {
            tracing::warn!(%observer, reason, "an observer refuses this node for now; it is asked again");
        }
    }

    fn wal(&mut self, notice: WalNotice) {
        match notice {
            WalNotice::Persisted { group: key, id, at } => {
                let Some(group) = self.keys.group(key) else { return };
                if let Some(hosted) = self.hosted.get_mut(&group) {
                    if hosted.retire_after.is_some_and(|after| id >= after) {
                        hosted.retire_after = None;
                        self.storage.retire(key);
                    }
                    let named = hosted.naming.iter().take_while(|(write, _)| *write <= id).count();
                    if let Some((_, newest)) = hosted.naming.drain(..named).next_back() {
                        self.storage.covered(key, newest);
                    }
                }
                self.feed(NodeEvent::Persisted { group, id, at });
            }
            // Records and keys may lie on another disk than the log.
            WalNotice::Token { seq, age } => {
                let age = age.max(self.storage.hung());
                self.feed(NodeEvent::TokenBack { seq, age });
            }
            WalNotice::Canary { at } => self.feed(NodeEvent::CanaryFlushed { at }),
            WalNotice::Fetched { group: key, from, entries } => {
                let Some(group) = self.keys.group(key) else { return };
                self.feed(NodeEvent::EntriesFetched { group, from, entries });
            }
            WalNotice::CompactWanted(keys) => {
                let groups = keys.into_iter().filter_map(|key| self.keys.group(key)).collect();
                self.feed(NodeEvent::CompactWanted(groups));
            }
        }
    }

    fn storage(&mut self, notice: StorageNotice) {
        match notice {
            StorageNotice::Checkpointed { group: key, checkpoint } => {
                let Some(group) = self.keys.group(key) else { return };
                let (index, puts) = (checkpoint.log_index(), vec![(CHECKPOINT_KEY, checkpoint.to_bytes())]);
                self.feed(NodeEvent::Checkpointed { group, index, puts });
            }
            StorageNotice::SnapshotReady { group: key, to, checkpoint, files } => {
                let Some(group) = self.keys.group(key) else { return };
                let Some(hosted) = self.hosted.get_mut(&group) else { return };
                // The core knows the members at the checkpoint's index.
                let conf_state = ConfState::default();
                let (index, term, data) = (checkpoint.log_index(), Term(checkpoint.term), checkpoint.state.clone());
                hosted.snapshot = Some((checkpoint, files));
                self.feed(NodeEvent::SnapshotBuilt { group, to, index, term, conf_state, data });
            }
            StorageNotice::Installed { group: key, checkpoint, image } => {
                let Some(group) = self.keys.group(key) else { return };
                let (index, puts) = (checkpoint.log_index(), vec![(CHECKPOINT_KEY, checkpoint.to_bytes())]);
                tracing::info!(%group, %index, "snapshot installed");
                self.metrics.snapshots_installed.increment(1);
                self.feed(NodeEvent::SnapshotInstalled { group, index, image, puts });
            }
            StorageNotice::Surveyed { group: key, held } => {
                let Some(group) = self.keys.group(key) else { return };
                self.feed(NodeEvent::Surveyed { group, held });
            }
            StorageNotice::Backlog { group: key, bytes } => {
                let Some(group) = self.keys.group(key) else { return };
                // On until it is short: what was told last counts until the next append.
                let long = bytes > BACKLOG_TOLD;
                let told = self.hosted.get_mut(&group).map(|hosted| std::mem::replace(&mut hosted.backlog_told, long));
                if told == Some(true) {
                    self.feed(NodeEvent::StorageBacklog { group, bytes });
                }
            }
            // The files are gone: the log may forget the replica too. (The other way round, files without a log would
            // look like a log that was lost.)
            StorageNotice::Removed { group: key } => {
                self.removing.remove(&key);
                self.wal_requests.push(WalRequest::Forget { group: key });
            }
            StorageNotice::Full => self.gauge.measure(),
            StorageNotice::Damaged { group: key, reason } => {
                let Some(group) = self.keys.group(key) else { return };
                self.feed(NodeEvent::Damaged { group, reason });
            }
            StorageNotice::Failed(error) => {
                super::inlets::fail(&self.post, &self.data_dir, &error.to_string());
            }
        }
    }

    fn key_notice(&mut self, notice: KeyNotice) {
        match notice {
            KeyNotice::Indexed { group: key, block } => {
                let Some(group) = self.keys.group(key) else { return };
                self.feed(NodeEvent::KeysIndexed { group, block });
            }
            KeyNotice::Found { group: key, question, found } => {
                let Some(group) = self.keys.group(key) else { return };
                self.feed(NodeEvent::KeysFound { group, question, found });
            }
        }
    }

    /// SIGTERM: the leaders go first, in planned handoffs (H2), while the node goes on serving.
    pub(super) fn terminate(&mut self) {
        if self.draining_since.is_none() {
            let leaders = self.core.status(self.clock.now()).leaders;
            tracing::info!(leaders, "draining: handing leaders over");
            self.draining_since = Some(self.clock.now());
            self.feed(NodeEvent::Drain);
        }
    }

    /// Closes once no leader is left, nobody else can take one, no observer hears, or the time is over.
    fn close_when_drained(&mut self) {
        let (Some(since), None) = (self.draining_since, self.closing_since) else { return };
        let now = self.clock.now();
        let status = self.core.status(now);
        let why = if status.leaders == 0 {
            "no leader is left"
        } else if status.nobody_else {
            "no other node can take the leaders that are left"
        } else if self.sessions.is_empty() {
            "no observer is connected"
        } else if now.since(since) >= self.drain_within {
            "the time to drain is over"
        } else {
            return;
        };
        tracing::info!(leaders = status.leaders, why, "closing");
        self.closing_since = Some(now);
        self.feed(NodeEvent::Shutdown);
        self.closing.send_replace(true);
    }

    /// Closing is done when nobody waits and nobody leads, or when the time for it is over.
    fn closed(&self) -> bool {
        let Some(since) = self.closing_since else { return false };
        let spent = self.clock.now().since(since);
        // Deleted halfway, a replica would be opened again by the next start.
        let idle =
            self.waiting.is_empty() && self.removing.is_empty() && self.core.status(self.clock.now()).leaders == 0;
        (idle && spent >= CLOSE_GRACE) || spent >= self.close_within
    }

    /// Readers that catch up get what publishing leaves, and copies what those leave.
    fn pace_readers(&mut self) {
        let (now, flushes) = (self.clock.now(), self.wal.flushes());
        let waits = [Waits { count: flushes.count, total: flushes.total }, self.commits];
        let moved = Beside { readers: self.catch_up.moved(), copies: self.copies.moved() };
        self.pace.fetched(self.catch_up.fetched());
        if let Some(rates) = self.pace.look(now, waits, !self.waiting.is_empty(), moved) {
            self.catch_up.set_pace(now, rates.readers, self.pace.burst());
            self.copies.set_pace(rates.copies);
            self.linger.set(self.pace.linger());
            metrics::gauge!("quorate_publish_linger_seconds").set(self.pace.linger().as_secs_f64());
            let yields = self.pace.tail_yields();
            if self.reads_yield.swap(yields, Ordering::Relaxed) != yields {
                match yields {
                    true => tracing::warn!("publishing is behind: whoever reads waits for it"),
                    false => tracing::info!("publishing keeps up again: readers wait no more"),
                }
                metrics::gauge!("quorate_reads_yield").set(f64::from(u8::from(yields)));
            }
        }
    }
}

impl Turn for Shell {
    type Event = ShellEvent;

    fn handle(&mut self, event: ShellEvent) {
        match event {
            ShellEvent::Core(event) => self.feed(event),
            ShellEvent::Request(request) => self.request(request),
            ShellEvent::Session(event) => self.session(event),
            ShellEvent::Storage(notice) => self.storage(notice),
            ShellEvent::Keys(notice) => self.key_notice(notice),
            ShellEvent::Wal(notice) => self.wal(notice),
            ShellEvent::Poisoned(reason) => {
                tracing::error!(%reason, "the disk cannot be trusted: leaving with status 74");
                self.poisoned = true;
                self.feed(NodeEvent::WalPoisoned);
            }
            ShellEvent::LogDamaged(damage) => {
                tracing::error!(
                    damage,
                    "the write-ahead log is damaged: this node leads nothing until it is started again"
                );
                // Its marker stays until then, whatever was suspect before.
                self.suspect = false;
                self.feed(NodeEvent::LogDamaged);
            }
            ShellEvent::DiskFull => self.gauge.measure(),
            ShellEvent::Terminate => self.terminate(),
        }
    }

    fn tick(&mut self) {
        self.feed(NodeEvent::Tick);
        self.storage.write_held();
        let incoming = self.incoming.bytes().into_iter();
        self.core.receives(incoming.filter_map(|(key, bytes)| Some((self.keys.group(key)?, bytes))).collect());
        self.pace_readers();
        self.refresh_metrics();
    }

    fn rest(&self) -> Duration {
        if self.draining_since.is_some() || self.closing_since.is_some() || self.storage.holds() {
            return Duration::ZERO;
        }
        self.core.next_deadline().min(self.metrics_due).since(self.clock.now())
    }

    fn next_turn(&self) -> Option<Duration> {
        self.linger.due().map(|due| due.since(self.clock.now()))
    }

    fn end(&mut self) -> ControlFlow<()> {
        self.close_when_drained();
        for (publish, _) in self.linger.release(self.clock.now()) {
            self.feed(NodeEvent::Publish(publish));
        }
        let now = self.clock.now();
        self.core.flush(now, &mut self.effects);
        self.execute();
        self.hear_echoes();
        if !self.wal_requests.is_empty() {
            self.wal.submit(self.wal_requests.drain(..));
        }
        self.transport.flush();
        if self.fatal.is_some() || self.raise_above.is_some() || self.closed() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}
