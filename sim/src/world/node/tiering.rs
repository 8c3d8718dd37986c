//! Runs the leaders' jobs on the object store, and the checks of tiered storage (protocol T1 to T5).
//!
//! A job lands at one instant. That may be long after it was reported as failed, or after its process has died.

use std::time::Duration;

use quorate_node_core::node::tiering::{JobFailure, JobResult, TieringJob};
use quorate_node_core::node::NodeEvent;
use quorate_node_core::partition::RemoteLog;
use quorate_proto::hash::{key_hash, PayloadHash};
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, Offset, RaftGroupId, TopicId};
use quorate_proto::internal::tiering_entry::Change;
use quorate_proto::internal::{Extent, Manifest, Page, RecoveredKeys};
use quorate_proto::key_run::{self, KeyItem, VOID};
use quorate_proto::tiering::{JobId, ObjectName, Recovery, RECOVERY_GAP};
use quorate_proto::time::LogTime;

use crate::checker::delivery::key_outcomes::RECOVERED_VOIDS;
use crate::checker::durability::tiered_records;
use crate::model::object_store::{Folder, Object, StoreFault};
use crate::model::storage::Upload;
use crate::world::payload::JobInFlight;
use crate::world::{Event, World};

/// A new leader has written its manifest and swept the folder within this time.
const TAKEOVER_TIME: Duration = Duration::from_secs(1);

/// The lost cluster of a recovered topic had uploaded nothing. Its manifest knows of this many records, and it went on.
const LOST_IN_MANIFEST: u64 = 20;
const LOST_END: Offset = Offset(1_000_000);

impl World {
    /// Returns true if the run's topic is recovered from the bucket.
    pub(crate) fn is_recovered(&self) -> bool {
        self.plan.tiering.as_ref().is_some_and(|tiering| tiering.recover_at.is_some())
    }

    /// What makes the run's topic a recovered one, if it is.
    pub(crate) fn recovery(&self) -> Option<Recovery> {
        self.is_recovered().then(|| Recovery { origin: TopicId(1), groups: Vec::new() })
    }

    /// The offset of each partition's first record.
    pub(crate) fn first_offset(&self) -> Offset {
        if self.is_recovered() {
            Offset(LOST_IN_MANIFEST + RECOVERY_GAP)
        } else {
            Offset::ZERO
        }
    }

    pub(crate) fn set_up_tiering(&mut self) {
        let Some(tiering) = &self.plan.tiering else { return };
        self.nodes.values_mut().for_each(|node| node.tiering = tiering.limits.clone());
        self.store.fail(StoreFault::Down, tiering.recover_at.unwrap_or_default());
    }

    /// Returns a partition's folder. That of a recovered topic starts with an empty history and its voids.
    fn folder(&mut self, group: RaftGroupId) -> &mut Folder {
        let is_recovered = self.is_recovered();
        self.store.folders.entry(group).or_insert_with(|| {
            let empty = Manifest { high_watermark: LOST_IN_MANIFEST, key_objects: 2, ..Manifest::default() };
            let keys = (0..).zip(RECOVERED_VOIDS).map(|(number, key)| {
                let void = KeyItem { key: key_hash(key.as_bytes()), payload: PayloadHash(0), offset: VOID };
                let run = key_run::encode(LogIndex::ZERO, LogTime::ZERO, &[void]);
                (ObjectName::Keys(number), Object::Keys(RecoveredKeys { number, run }))
            });
            let objects = keys.chain([(ObjectName::RECOVERY, Object::Manifest(Box::new(empty)))]);
            Folder { objects: objects.filter(|_| is_recovered).collect() }
        })
    }

    pub(crate) fn start_job(&mut self, node: NodeId, group: RaftGroupId, id: JobId, job: TieringJob) {
        let host = &self.nodes[&node];
        let upload = match job {
            TieringJob::Upload(from) => host.segments.get(&group).and_then(|files| files.upload(from, id)),
            _ => None,
        };
        let (process, timing) = ((node, host.incarnation), self.store.draw_timing(self.now, &mut self.rng));
        self.log(format_args!("node-{} starts {id:?} of {group}: {timing:?}", node.0));
        if let Some(delay) = timing.fails {
            self.after(delay, finished(process, group, id, Err("the store does not answer".into())));
            self.coverage.add("jobs that land after their failure", u64::from(timing.lands > timing.fails));
        }
        if let Some(delay) = timing.lands {
            let job = JobInFlight { process, group, id, job, upload, fails: timing.fails.is_some() };
            self.after(delay, Event::JobLands(Box::new(job)));
        }
    }

    pub(crate) fn land_job(&mut self, JobInFlight { process, group, id, job, upload, fails }: JobInFlight) {
        let node = &self.nodes[&process.0];
        match node.process.as_ref().filter(|_| node.incarnation == process.1) {
            None => self.coverage.count("jobs that land after their process"),
            Some(running) if running.core.term(group) > Some(id.term) => {
                self.coverage.count("jobs that land after their term");
            }
            Some(_) => {}
        }
        let result = self.run_job(group, id, job, upload);
        self.check_bucket(group);
        if !fails {
            self.after(Duration::ZERO, finished(process, group, id, result));
        }
    }

    fn run_job(&mut self, group: RaftGroupId, id: JobId, job: TieringJob, upload: Option<Upload>) -> JobResult {
        match job {
            TieringJob::Recover => match self.folder(group).objects.get(&ObjectName::RECOVERY) {
                Some(Object::Manifest(manifest)) => Ok(Some(Change::Recover((**manifest).clone()))),
                _ => Err("there is no manifest to recover from".into()),
            },
            TieringJob::RecoverKeys(number) => match self.folder(group).objects.get(&ObjectName::Keys(number)) {
                Some(Object::Keys(keys)) => Ok(Some(Change::RecoverKeys(keys.clone()))),
                _ => Err("the key object is missing".into()),
            },
            TieringJob::WriteManifest(manifest) => {
                self.write_object(group, ObjectName::Manifest(id), Object::Manifest(manifest));
                Ok(None)
            }
            TieringJob::Upload(from) => {
                let upload = upload.ok_or_else(|| format!("no local entry starts at {from}"))?;
                self.coverage.count("segments uploaded");
                self.coverage.add("uploads from inside a segment", u64::from(upload.is_partial));
                self.write_object(group, upload.extent.name(), Object::Segment(upload.records));
                Ok(Some(Change::Append(upload.extent)))
            }
            TieringJob::Fold(segments) => {
                let page = Extent::page_of(id, &segments).expect("the core folds at least one segment");
                self.coverage.count("pages written");
                self.write_object(group, page.name(), Object::Page(segments));
                Ok(Some(Change::Fold(page)))
            }
            TieringJob::Unfold(page) => {
                self.coverage.count("pages read");
                Ok(Some(Change::Unfold(Page { segments: self.folder(group).segments(&[page])? })))
            }
            TieringJob::Delete(names) => self.delete_objects(group, names, "objects deleted"),
            TieringJob::Sweep(sweep) => {
                let folder = self.folder(group);
                let listed: Vec<_> = folder.segments(sweep.log.extents())?.iter().map(Extent::name).collect();
                let names = folder.objects.keys().copied();
                let garbage = names.filter(|name| sweep.is_garbage(*name, |_| listed.contains(name))).collect();
                let result = self.delete_objects(group, garbage, "orphans swept");
                result.map_err(|failure| JobFailure { tail_intact: Some(true), ..failure })
            }
        }
    }

    fn write_object(&mut self, group: RaftGroupId, name: ObjectName, object: Object) {
        self.log(format_args!("the store writes {name} of {group}"));
        let result = self.checkers.tiered.wrote(self.now, group, name);
        self.check(result);
        self.folder(group).objects.insert(name, object);
    }

    fn delete_objects(&mut self, group: RaftGroupId, names: Vec<ObjectName>, counter: &'static str) -> JobResult {
        for name in names {
            if self.store.has_fault(StoreFault::DeniesDeletes, self.now) {
                self.coverage.count("deletions denied");
                return Err("access denied".into());
            }
            if self.folder(group).objects.remove(&name).is_some() {
                self.log(format_args!("the store deletes {name} of {group}"));
                self.coverage.count(counter);
            }
        }
        Ok(None)
    }

    /// Gives a node's readers a new remote log.
    pub(crate) fn on_remote_log(&mut self, id: NodeId, group: RaftGroupId, log: RemoteLog) {
        if self.checkers.tiered.applied(group, &log) {
            self.log(format_args!("{group} is uploaded to {:?}, and local from {}", log.end(), log.local_start()));
            self.check_bucket(group);
        }
        if let Some(process) = &mut self.node_mut(id).process {
            process.remote_logs.insert(group, log);
        }
    }

    /// A replica has applied the `recover` entry. The simulated segments need no start offset.
    pub(crate) fn on_recovered(&mut self, id: NodeId, group: RaftGroupId, offset: Offset) {
        let is_empty = self.nodes[&id].segments.get(&group).is_none_or(|files| files.entries.is_empty());
        assert!(is_empty, "{id} starts the segments of {group} at {offset}, but has some already");
        self.coverage.count("recoveries applied");
    }

    fn check_bucket(&mut self, group: RaftGroupId) {
        let Some(folder) = self.store.folders.get(&group) else { return };
        let result = self.checkers.tiered.check_bucket(self.now, group, folder, &self.checkers.offsets);
        self.check(result);
    }

    /// Checks after an event-loop iteration that the node's readers can find every retained record.
    pub(crate) fn check_tiered_replicas(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        let Some(process) = node.process.as_ref().filter(|_| self.plan.tiering.is_some()) else { return };
        let result = node.segments.iter().try_for_each(|(group, files)| {
            // A snapshot that is being installed is ahead of the state machine.
            let range = process.core.applied_range(*group).filter(|(applied, ..)| *applied >= files.snapshot_index);
            let Some((_, low, high)) = range else { return Ok(()) };
            if self.is_recovered() {
                tiered_records::check_not_reused(self.now, (*group, id), LOST_END, &files.offsets())?;
            }
            let remote = process.remote_logs.get(group).cloned().unwrap_or_default();
            let retained = remote.skip_gap(low)..high;
            tiered_records::check_replica(self.now, (*group, id), retained, remote.extents(), files.offsets())
        });
        self.check(result);
    }

    /// Returns the first offset that all replicas must keep in their segments. Zero unless the topic is tiered.
    pub(crate) fn local_start(&self, group: RaftGroupId) -> Offset {
        let processes = self.nodes.values().filter_map(|node| node.process.as_ref());
        let states = processes.filter_map(|process| process.core.state_machine(group));
        let start = states.map(|state| state.low_watermark().max(state.remote().local_start())).max();
        start.filter(|_| self.plan.tiering.is_some()).unwrap_or_default()
    }

    /// Checks at the end of a run that the bucket holds the retained records and nothing else.
    pub(crate) fn check_bucket_caught_up(&mut self, group: RaftGroupId) {
        let is_settled = self.leader_changed_at.get(&group).is_some_and(|at| self.now.since(*at) >= TAKEOVER_TIME);
        let leader =
            self.checkers.serving.holder(self.now, group).filter(|_| is_settled && self.plan.tiering.is_some());
        let state = leader.and_then(|id| self.nodes[&id].process.as_ref()?.core.state_machine(group));
        let Some(state) = state else { return };
        let result =
            tiered_records::check_caught_up(self.now, group, state, self.store.folders.entry(group).or_default());
        self.coverage.count("buckets that caught up");
        self.check(result);
    }
}

fn finished((node, incarnation): (NodeId, Incarnation), group: RaftGroupId, id: JobId, result: JobResult) -> Event {
    Event::ToNode(node, incarnation, Box::new(NodeEvent::TieringJobFinished { group, id, result: Box::new(result) }))
}
