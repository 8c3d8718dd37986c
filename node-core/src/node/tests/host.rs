//! One data node of the test cluster: its core, disk and storage, and a record of its effects.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::effect::{Note, PersistWrite};
use quorate_proto::control::SessionUp;
use quorate_proto::ids::{LogIndex, Offset, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::tiering::JobId;
use quorate_proto::time::BootTime;
use quorate_proto::v1::Receipt;
use raft::eraftpb::{Entry, HardState};

use super::harness::{config, ReadResult, STORAGE};
use crate::node::effect::{AppliedEntry, KeyReport, ObserverTarget, ProducerReport, View};
use crate::node::tiering::TieringJob;
use crate::node::{NodeCore, NodeEffect, NodeEvent, NodeLimits, OffsetsReport, StateMachineImage};
use crate::partition::{KeyBlock, KeyIndexResults, KeyLocation, RemoteLog};

/// The state of one group that survives a crash.
#[derive(Default)]
pub(super) struct Stored {
    pub(super) entries: BTreeMap<u64, Entry>,
    pub(super) hard_state: Option<HardState>,
    pub(super) puts: BTreeMap<&'static str, Bytes>,
}

impl Stored {
    pub(super) fn write(&mut self, write: &PersistWrite) {
        if write.clear {
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            self.entries.split_off(&first.index);
        }
        self.entries.extend(write.entries.iter().map(|entry| (entry.index, entry.clone())));
        if let Some(through) = write.compact_through {
            self.entries = self.entries.split_off(&(through.0 + 1));
        }
        if let Some(hard_state) = &write.hard_state {
            self.hard_state = Some(hard_state.clone());
        }
        self.puts.extend(write.puts.iter().cloned());
    }
}

pub(super) enum DiskJob {
    Write(PersistWrite),
    Token(u64),
    Canary,
}

/// One node: its core, and a record of its effects.
pub(super) struct Node {
    pub(super) core: NodeCore,
    pub(super) up: bool,
    pub(super) disk: VecDeque<DiskJob>,
    /// The disk finishes no jobs.
    pub(super) disk_stalled: bool,
    pub(super) stored: BTreeMap<RaftGroupId, Stored>,
    /// Storage: entries appended since the start or the last snapshot, and the newest checkpoint's state.
    pub(super) appended: Vec<AppliedEntry>,
    pub(super) checkpoint: Option<(LogIndex, Term, Bytes)>,
    /// The key index, and its answers that a test holds back.
    pub(super) key_index: KeyIndexResults,
    pub(super) delayed_lookups: Option<Vec<NodeEvent>>,
    /// Storage answers `Checkpoint` by itself.
    pub(super) auto_checkpoint: bool,
    /// Tiered storage: the unanswered jobs, the readers' remote log, and the offset and digest of a recovery.
    pub(super) jobs: Vec<(JobId, TieringJob)>,
    pub(super) remote_log: RemoteLog,
    pub(super) segments_start: Option<(Offset, Bytes)>,
    pub(super) answers: Vec<(Ticket, Result<Receipt, Refusal>)>,
    pub(super) reads: Vec<(Ticket, ReadResult)>,
    pub(super) key_outcomes: Vec<(Ticket, Result<KeyReport, Refusal>)>,
    pub(super) offsets: BTreeMap<Ticket, Result<Box<OffsetsReport>, Refusal>>,
    pub(super) producers: Vec<(Ticket, Result<ProducerReport, Refusal>)>,
    pub(super) sent_to_observers: Vec<(ObserverTarget, SessionUp)>,
    pub(super) serve_until: BootTime,
    pub(super) view: View,
    pub(super) opened: Vec<RaftGroupId>,
    pub(super) quarantined: Vec<String>,
    pub(super) retired: Vec<(RaftGroupId, ReplicaId)>,
    pub(super) reopened: Vec<(RaftGroupId, ReplicaId)>,
    pub(super) notes: Vec<Note>,
    pub(super) fatal: Option<String>,
    pub(super) canaries: usize,
    /// One line per effect, for tests of order.
    pub(super) trace: Vec<String>,
}

pub(super) fn node(id: u64, incarnation: u64, limits: &NodeLimits, now: BootTime) -> Node {
    Node {
        core: NodeCore::new(config(id, incarnation, limits), now),
        up: true,
        disk: VecDeque::new(),
        disk_stalled: false,
        stored: BTreeMap::new(),
        appended: Vec::new(),
        checkpoint: None,
        key_index: KeyIndexResults::new(),
        delayed_lookups: None,
        auto_checkpoint: true,
        jobs: Vec::new(),
        remote_log: RemoteLog::default(),
        segments_start: None,
        answers: Vec::new(),
        reads: Vec::new(),
        key_outcomes: Vec::new(),
        offsets: BTreeMap::new(),
        producers: Vec::new(),
        sent_to_observers: Vec::new(),
        serve_until: BootTime::ZERO,
        view: View::default(),
        opened: Vec::new(),
        quarantined: Vec::new(),
        retired: Vec::new(),
        reopened: Vec::new(),
        notes: Vec::new(),
        fatal: None,
        canaries: 0,
        trace: Vec::new(),
    }
}

impl Node {
    pub(super) fn execute(&mut self, effect: NodeEffect, later: &mut Vec<NodeEvent>) {
        match effect {
            NodeEffect::Persist(write) => self.disk.push_back(DiskJob::Write(write)),
            NodeEffect::WalToken { seq } => self.disk.push_back(DiskJob::Token(seq)),
            NodeEffect::Canary => {
                self.canaries += 1;
                self.disk.push_back(DiskJob::Canary);
            }
            NodeEffect::PublishAnswer { ticket, result } => self.answers.push((ticket, result)),
            NodeEffect::EndOffsetAnswer { ticket, result } => self.reads.push((ticket, result)),
            NodeEffect::KeyAnswer { ticket, result } => self.key_outcomes.push((ticket, result)),
            NodeEffect::OffsetsAnswer { ticket, result } => assert!(self.offsets.insert(ticket, result).is_none()),
            NodeEffect::ProducerAnswer { ticket, result } => self.producers.push((ticket, result)),
            NodeEffect::Open(assignment) => {
                // A replacement replica must not inherit the data of its predecessor.
                if self.opened.contains(&assignment.group) {
                    self.stored.remove(&assignment.group);
                    self.disk.clear();
                    self.appended.clear();
                    self.checkpoint = None;
                }
                self.opened.push(assignment.group);
            }
            NodeEffect::Retire { group, replica } => self.retired.push((group, replica)),
            NodeEffect::Reopen { group, replica } => self.reopened.push((group, replica)),
            NodeEffect::Append { entries, .. } => self.appended.extend(entries),
            NodeEffect::View { view, .. } => self.view = view,
            NodeEffect::ServeUntil { until, .. } => self.serve_until = until,
            NodeEffect::Quarantined { reason, .. } => self.quarantined.push(reason),
            NodeEffect::Note { note, .. } => self.notes.push(note),
            NodeEffect::Fatal(reason) => self.fatal = Some(reason),
            NodeEffect::FetchEntries { group, from, to, .. } => {
                let entries = self.stored.get(&group).and_then(|stored| stored.range(from.0, to.0));
                later.push(NodeEvent::EntriesFetched { group, from, entries });
            }
            other => self.store(other, later),
        }
    }

    fn store(&mut self, effect: NodeEffect, later: &mut Vec<NodeEvent>) {
        match effect {
            NodeEffect::Checkpoint { group, index, term, state } => {
                self.checkpoint = Some((index, term, state.clone()));
                if self.auto_checkpoint {
                    later.push(NodeEvent::Checkpointed { group, index, puts: vec![(STORAGE, state)] });
                }
            }
            NodeEffect::IndexKeys { group, table } => {
                let (block, keys) = KeyBlock::from_table(&table);
                let id = block.name().id;
                self.key_index.extend(keys.iter().map(|(at, key)| (KeyLocation { block: id, slot: at }, key)));
                later.push(NodeEvent::KeysIndexed { group, block: Arc::new(block) });
            }
            NodeEffect::FindKeys { group, lookup, locations } => {
                let found = locations.iter().map(|place| (*place, self.key_index[place])).collect();
                let answer = NodeEvent::KeysFound { group, lookup, found };
                self.delayed_lookups.as_mut().unwrap_or(later).push(answer);
            }
            NodeEffect::BuildSnapshot { group, to } => {
                let (index, term, data) = self.checkpoint.clone().expect("the log was compacted after a checkpoint");
                let conf_state = raft::eraftpb::ConfState::default();
                later.push(NodeEvent::SnapshotBuilt { group, to, index, term, conf_state, data });
                later.push(NodeEvent::SnapshotSent { group, to, ok: true });
            }
            NodeEffect::InstallSnapshot { group, index, term, data } => {
                self.appended.clear();
                self.checkpoint = Some((index, term, data.clone()));
                let image = StateMachineImage { state: data.clone(), ..StateMachineImage::default() };
                later.push(NodeEvent::SnapshotInstalled { group, index, image, puts: vec![(STORAGE, data)] });
            }
            NodeEffect::TieringJob { id, job, .. } => self.jobs.push((id, job)),
            NodeEffect::RemoteLog { log, .. } => self.remote_log = log,
            NodeEffect::StartSegmentsAt { offset, digest, .. } => {
                self.segments_start = Some((offset, digest.to_bytes()))
            }
            _ => {}
        }
    }
}

impl Stored {
    fn range(&self, from: u64, to: u64) -> Option<Vec<Entry>> {
        let entries: Vec<Entry> = self.entries.range(from..to).map(|(_, entry)| entry.clone()).collect();
        entries.first().is_some_and(|entry| entry.index == from).then_some(entries)
    }
}

pub(super) fn name_of(effect: &NodeEffect) -> String {
    match effect {
        NodeEffect::Persist(_) => "persist".into(),
        NodeEffect::PublishAnswer { ticket, result } => format!("answer {} {}", ticket.get(), result.is_ok()),
        NodeEffect::Append { .. } => "append".into(),
        NodeEffect::View { view, .. } => format!("view {}", view.high_watermark.get()),
        NodeEffect::ServeUntil { until, .. } if *until == BootTime::ZERO => "stop serving".into(),
        NodeEffect::ServeUntil { .. } => "serve".into(),
        NodeEffect::Session { message, .. } => match &**message {
            SessionUp::Hello(_) => "hello".into(),
            SessionUp::Heartbeat(heartbeat) if heartbeat.partial => "changes".into(),
            SessionUp::Heartbeat(_) => "heartbeat".into(),
            SessionUp::Lease(_) => "lease".into(),
            SessionUp::Release { .. } => "release".into(),
            SessionUp::RequestPermit { .. } => "ask".into(),
            SessionUp::FailoverTimings(_) => "phases".into(),
            SessionUp::Directory(_) => "directory".into(),
            SessionUp::Denial(_) => "denial".into(),
        },
        NodeEffect::Send { .. } => "send".into(),
        NodeEffect::Open(_) => "open".into(),
        NodeEffect::InstallSnapshot { .. } => "install".into(),
        _ => "other".into(),
    }
}

pub(super) fn collect_key_runs(appended: &[AppliedEntry]) -> Vec<Bytes> {
    appended.iter().map(|entry| entry.keys.clone()).filter(|keys| !keys.is_empty()).collect()
}
