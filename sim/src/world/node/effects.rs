//! Executes the effects of a data node's core, in order.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::effect::Note;
use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_node_core::node::effect::{AppliedEntry, ObserverTarget, View};
use quorate_node_core::node::{NodeEffect, NodeEvent};
use quorate_node_core::partition::{KeyBlock, KeyLocation};
use quorate_proto::control::DiskSpace;
use quorate_proto::ids::{LogIndex, NodeId, Offset, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1::Receipt;

use crate::checker::durability::majority;
use crate::checker::replication::leader_completeness;
use crate::checker::Violation;
use crate::model::disk::Job;
use crate::model::network::Host;
use crate::model::storage::{encode_checkpoint, SnapshotFiles, CHECKPOINT};
use crate::time::Instant;
use crate::world::{Event, Message, World};

impl World {
    pub(crate) fn execute(&mut self, id: NodeId, effects: Vec<NodeEffect>) {
        for effect in effects {
            if self.nodes[&id].process.is_none() {
                return;
            }
            self.node_effect(id, effect);
        }
    }

    /// Runs the checks that need all writes of the iteration.
    pub(crate) fn after_effects(&mut self) {
        for (group, node, term) in std::mem::take(&mut self.elected) {
            let Self { checkers, now, .. } = self;
            let result = leader_completeness::elected(*now, group, node, term, &checkers.offsets, &checkers.logs);
            self.check(result);
        }
    }

    fn node_effect(&mut self, id: NodeId, effect: NodeEffect) {
        match effect {
            NodeEffect::Persist(write) => self.node_write(id, Job::Write(write)),
            NodeEffect::WalToken { seq } => self.node_write(id, Job::Token(seq)),
            NodeEffect::Canary => self.node_write(id, Job::Canary),
            NodeEffect::Send { node, class: traffic_class, envelope } => {
                let forwarded = envelope.forwarded.as_ref().map_or(0, |forwarded| forwarded.publishes.len());
                self.coverage.add("publishes forwarded", forwarded as u64);
                self.node_send(id, node, traffic_class, envelope);
            }
            NodeEffect::Session { to, message } => self.session_send(id, to, Message::Up(message)),
            NodeEffect::PublishAnswer { ticket, result } => self.on_publish_response(id, ticket, result),
            NodeEffect::EndOffsetAnswer { ticket, result } => self.send_read_response(id, ticket, result),
            NodeEffect::KeyAnswer { ticket, result } => self.send_key_response(id, ticket, result),
            NodeEffect::OffsetsAnswer { ticket, result } => self.on_offsets_answer(id, ticket, result),
            NodeEffect::ProducerAnswer { ticket, result } => self.on_describe_producer_response(id, ticket, result),
            NodeEffect::Peers(_) => {}
            NodeEffect::ShardSummary(summary) => {
                self.coverage.count("shard summaries");
                self.post_to_node(id, NodeEvent::ShardSummary(summary));
            }
            NodeEffect::Settings(settings) => self.coverage.add("settings received", settings.iter().count() as u64),
            NodeEffect::AccessPolicy(policy) => {
                self.coverage.count("policies enforced");
                let result = self.checkers.access.enforces(self.now, id, policy);
                self.check(result);
            }
            NodeEffect::StoreDirectory(directory) => self.node_mut(id).directory = directory,
            NodeEffect::Retire { group, replica } => {
                self.coverage.count("replicas retired");
                let hosted = self.hosted.get(&(id, group)) == Some(&replica);
                if hosted {
                    self.hosted.remove(&(id, group));
                }
                self.node_mut(id).retire(group, replica, hosted);
                if hosted {
                    self.reload_checker_log(id, group);
                }
            }
            NodeEffect::Reopen { group, replica } => {
                self.log(format_args!("node-{} restarts to open replica {} of {group}", id.0, replica.0));
                self.coverage.count("replaced replicas reopened");
                // The real shell hands off its leaderships first. Here the process just exits.
                self.exit(id, true, Duration::from_millis(1_200));
            }
            NodeEffect::RaiseIncarnation(above) => self.raise_incarnation(id, above),
            NodeEffect::Open(assignment) => self.opened(id, &assignment),
            NodeEffect::Append { group, entries } => self.append(id, group, entries),
            NodeEffect::View { group, view } => self.view(id, group, view),
            NodeEffect::ServeUntil { group, until } => self.serve_until(id, group, until),
            NodeEffect::FetchEntries { group, from, to, max_bytes } => {
                let entries = self.nodes[&id].disk.group(group).and_then(|log| log.fetch(from, to, max_bytes));
                self.coverage.count("entries fetched");
                self.post_storage_event(id, NodeEvent::EntriesFetched { group, from, entries });
            }
            NodeEffect::Checkpoint { group, index, term, state } => {
                self.delete_old_segments(id, group);
                let generation = self.nodes[&id].segments.get(&group).map_or(0, |files| files.generation);
                let value = encode_checkpoint(index, term, generation, &state);
                self.node_mut(id).new_checkpoints.insert(group, (index, term, state));
                let event = NodeEvent::Checkpointed { group, index, puts: vec![(CHECKPOINT, value)] };
                self.coverage.count("checkpoints");
                self.post_storage_event(id, event);
                if self.rng.per_mille(40) {
                    self.coverage.count("log compactions requested");
                    self.post_storage_event(id, NodeEvent::CompactionRequested(vec![group]));
                }
            }
            NodeEffect::SurveySegments { group, low_watermark: low, upload_start } => {
                let held = self.nodes[&id]
                    .segments
                    .get(&group)
                    .map(|files| files.survey(low, upload_start))
                    .unwrap_or_default();
                self.post_storage_event(id, NodeEvent::SegmentsSurveyed { group, survey: held });
            }
            NodeEffect::IndexKeys { group, table } => {
                let (block, keys) = KeyBlock::from_table(&table);
                self.node_mut(id).keys.entry(group).or_default().insert(block.name().id, (block.name().through, keys));
                self.post_storage_event(id, NodeEvent::KeysIndexed { group, block: Arc::new(block) });
            }
            NodeEffect::FindKeys { group, lookup: question, locations: places } => {
                self.coverage.add("keys looked up in the index", places.len() as u64);
                let key_index = self.nodes[&id].keys.get(&group);
                // A snapshot may have replaced the state machine. It no longer waits for these keys.
                let there = |place: &KeyLocation| Some((*place, key_index?.get(&place.block)?.1.get(place.slot)?));
                let found = places.iter().filter_map(there).collect();
                self.post_storage_event(id, NodeEvent::KeysFound { group, lookup: question, found });
            }
            NodeEffect::RollSegment(group) if self.plan.tiering.is_some() => {
                self.node_mut(id).segments.entry(group).or_default().roll();
            }
            // Without uploads, it is enough that the small segments roll by size.
            NodeEffect::RollSegment(_) => {}
            NodeEffect::TieringJob { group, id: job_id, job } => self.start_job(id, group, job_id, job),
            NodeEffect::RemoteLog { group, log } => self.on_remote_log(id, group, log),
            NodeEffect::StartSegmentsAt { group, offset, .. } => self.on_recovered(id, group, offset),
            NodeEffect::BuildSnapshot { group, to } => self.build_snapshot(id, group, to),
            NodeEffect::InstallSnapshot { group, index, term, data } => {
                self.install_snapshot(id, group, index, term, data);
            }
            NodeEffect::DiscardSnapshot { group, index } => {
                self.coverage.count("snapshots discarded");
                // Another copy may still be in flight to the core.
                if let Some(copies) = self.node_mut(id).received_snapshots.get_mut(&(group, index)) {
                    copies.pop();
                }
            }
            NodeEffect::Quarantined { group, reason } => {
                self.log(format_args!("node-{} quarantines {group}: {reason}", id.0));
                self.coverage.count("quarantines");
            }
            NodeEffect::Fatal(reason) => {
                self.log(format_args!("node-{} is refused: {reason}", id.0));
                self.coverage.count("refused identities");
                // An operator restarts it.
                self.exit(id, true, Duration::from_millis(700));
            }
            NodeEffect::DiskSpaceChanged(level) => {
                self.log(format_args!("node-{} has disk space level {level}", id.0));
                if level == DiskSpace::Full {
                    self.coverage.count("disks full");
                }
            }
            // The simulated disk has no ballast.
            NodeEffect::Ballast(_) => {}
            NodeEffect::Note { group, note } => self.on_note(id, group, &note),
        }
    }

    fn on_note(&mut self, id: NodeId, group: RaftGroupId, note: &Note) {
        match note {
            Note::Vetoed { rule, .. } => self.coverage.count(format!("veto {rule}")),
            Note::HandoffFailed(why) => {
                self.coverage.count("handoffs aborted");
                self.log(format_args!("node-{} aborts a handoff in {group}: {why}", id.0));
            }
            Note::RolledBack(reported) => {
                self.coverage.count("rollbacks detected");
                self.log(format_args!("node-{} was rolled back: {group} had reached {reported}", id.0));
            }
            Note::PermitSeen(_) => self.coverage.count("permits seen"),
            Note::Elected(term) => {
                self.coverage.count("elections");
                self.log(format_args!("node-{} is elected in {group}, {term}", id.0));
            }
            Note::SteppedDown(why) => {
                self.coverage.count(format!("resigned {why}"));
                self.log(format_args!("node-{} steps down in {group}: {why}", id.0));
                if *why == "handoff" {
                    self.leader_changed_at.insert(group, self.now);
                }
            }
            Note::Fenced(closed) => self.coverage.count(if *closed { "fence closed" } else { "fence reopened" }),
            Note::Dropped(why) => self.coverage.count(format!("dropped {why}")),
            Note::Implausible { field, .. } => {
                self.coverage.count(format!("implausible {field}"));
                self.log(format_args!("node-{} refuses a message in {group}: {field}", id.0));
            }
            Note::MembershipStep => {
                self.coverage.count("membership steps");
                self.log(format_args!("node-{} changes the members of {group}", id.0));
            }
            Note::OverloadChanged(level) => self.coverage.count(format!("degraded mode {}", level.number())),
            Note::RejectedAsStale { .. } => self.coverage.count("stale messages rejected"),
        }
    }

    fn append(&mut self, id: NodeId, group: RaftGroupId, entries: Vec<AppliedEntry>) {
        let own = self.term_of(id, group);
        for entry in &entries {
            let result = self.checkers.offsets.applied(self.now, group, (id, own), entry);
            self.check(result);
            self.check_log_time(group, entry.index, entry.log_time);
        }
        self.node_mut(id).segments.entry(group).or_default().append(entries);
        self.wake_fetches(id, group);
    }

    fn term_of(&self, id: NodeId, group: RaftGroupId) -> Term {
        self.nodes[&id].process.as_ref().and_then(|process| process.core.term(group)).unwrap_or_default()
    }

    fn view(&mut self, id: NodeId, group: RaftGroupId, view: View) {
        self.log(format_args!("node-{} {group} {} {:?} hw {}", id.0, view.term, view.role, view.high_watermark.0));
        let Some(process) = &self.nodes[&id].process else { return };
        if let Some((offset, digest)) = process.core.digest(group) {
            let result = self.checkers.digests.at(self.now, group, id, offset, digest);
            self.check(result);
        }
        self.check_low_watermark(id, group);
    }

    fn serve_until(&mut self, id: NodeId, group: RaftGroupId, until: BootTime) {
        let now = self.now;
        let node = self.node_mut(id);
        let end = if until == BootTime::ZERO { Instant::default() } else { node.clock.when(until, now) };
        let Some(process) = &mut node.process else { return };
        process.serve_until.insert(group, until);
        // If the same iteration also steps down, the time belongs to the term that just ended.
        let known = process.terms.get(&group).copied().unwrap_or_default();
        let term = process.core.leadership(group).map_or(known, |(term, _)| term);
        process.terms.insert(group, term);
        let result = self.checkers.serving.update(now, group, id, term, end);
        self.check(result);
    }

    fn on_publish_response(&mut self, id: NodeId, ticket: Ticket, result: Result<Receipt, Refusal>) {
        match &result {
            Ok(receipt) => self.check_majority(id, ticket, receipt),
            Err(refusal) => self.coverage.count(format!("refused {}", refusal.reason.as_str())),
        }
        self.send_publish_response(id, ticket, result);
    }

    /// Checks at the instant of an acknowledgement that a majority has flushed the record (W1).
    fn check_majority(&mut self, id: NodeId, ticket: Ticket, receipt: &Receipt) {
        let group = self.tickets.get(&(id, ticket)).map(|known| known.group);
        let fresh = !receipt.duplicate_batch && receipt.offsets_known;
        let Some(group) = group.filter(|_| fresh && receipt.count as usize > receipt.exceptions.len()) else { return };
        let offset = Offset(receipt.base_offset);
        let entry = self.checkers.offsets.entry_of(group, offset);
        let (disks, replicas) = self.disks_with(id, group, offset, entry);
        let ack =
            majority::Acknowledged { group, node: id, offset, epoch: Term(receipt.epoch), entry, disks, replicas };
        let result = majority::check(self.now, &ack);
        self.check(result);
    }

    fn node_send(&mut self, from: NodeId, to: NodeId, traffic_class: TrafficClass, envelope: Box<Envelope>) {
        let snapshot =
            (traffic_class == TrafficClass::Snapshot).then(|| self.snapshot_files(from, &envelope)).flatten();
        let (a, b) = (Host::Node(from.0), Host::Node(to.0));
        let number = match traffic_class {
            TrafficClass::Control => 0,
            TrafficClass::Bulk => 1,
            TrafficClass::Snapshot => 2,
        };
        let kind = envelope.message.get_msg_type();
        let m = &envelope.message;
        let refused = if m.reject { format!(" refused, has {}", m.reject_hint) } else { String::new() };
        let wants = if m.request_snapshot > 0 { " wants a snapshot" } else { "" };
        let (group, entries) = (envelope.group, m.entries.len());
        self.trace.line(
            self.now,
            format_args!("{a} → {b} {kind:?} {group} to {} at {}+{entries}{refused}{wants}", envelope.to, m.index),
        );
        if traffic_class == TrafficClass::Bulk {
            let entries: u64 = m.entries.iter().map(|entry| entry.data.len() as u64).sum();
            let padding = envelope.probe.as_ref().map_or(0, |probe| probe.padding());
            self.net.occupy(self.now, (a, b, number), entries + u64::from(padding));
        }
        let mut arrivals = self.net.datagram(&mut self.rng, self.now, a, b, number);
        if snapshot.as_ref().is_some_and(|snapshot| self.refuses_snapshot(from, to, snapshot)) {
            arrivals.clear();
        }
        if traffic_class == TrafficClass::Snapshot {
            let event = NodeEvent::SnapshotSent { group: envelope.group, to: envelope.to, ok: !arrivals.is_empty() };
            self.post_storage_event(from, event);
        }
        for at in arrivals {
            self.at(at, Event::Peer(from, to, envelope.clone(), snapshot.clone()));
        }
        self.on_message_sent(from, kind);
    }

    pub(crate) fn node_peer(
        &mut self,
        from: NodeId,
        to: NodeId,
        envelope: Box<Envelope>,
        snapshot: Option<SnapshotFiles>,
    ) {
        if let Some(snapshot) = snapshot {
            self.node_mut(to).received_snapshots.entry((envelope.group, snapshot.index)).or_default().push(snapshot);
        }
        self.post_to_node(to, NodeEvent::Peer { from, envelope });
    }

    fn snapshot_files(&self, from: NodeId, envelope: &Envelope) -> Option<SnapshotFiles> {
        let index = LogIndex(envelope.message.get_snapshot().get_metadata().index);
        let segments = self.nodes[&from].segments.get(&envelope.group)?.up_to(index);
        Some(SnapshotFiles { index, segments })
    }

    pub(crate) fn post_storage_event(&mut self, id: NodeId, event: NodeEvent) {
        let delay = self.rng.duration(Duration::from_micros(200), Duration::from_millis(8));
        let incarnation = self.nodes[&id].incarnation;
        self.after(delay, Event::ToNode(id, incarnation, Box::new(event)));
    }

    fn build_snapshot(&mut self, id: NodeId, group: RaftGroupId, to: ReplicaId) {
        self.coverage.count("snapshots built");
        let Some((index, term, data)) = self.nodes[&id].checkpoint(group) else {
            let what = format!("node-{} must build a snapshot of {group} but has no checkpoint", id.0);
            let violation = Violation::new("snapshots are complete", self.now, what);
            self.check(Err(violation));
            return;
        };
        let conf_state = raft::eraftpb::ConfState::default();
        self.post_storage_event(id, NodeEvent::SnapshotBuilt { group, to, index, term, conf_state, data });
    }

    fn install_snapshot(&mut self, id: NodeId, group: RaftGroupId, index: LogIndex, term: Term, data: bytes::Bytes) {
        self.coverage.count("snapshots installed");
        let node = self.node_mut(id);
        let Some(mut snapshot) = node.received_snapshots.remove(&(group, index)).and_then(|mut copies| copies.pop())
        else {
            let what = format!("node-{} installs a snapshot of {group} at {index} that it never received", id.0);
            let violation = Violation::new("snapshots are complete", self.now, what);
            self.check(Err(violation));
            return;
        };
        let seed = self.nodes[&id].process.as_ref().map_or(0, |process| process.core.config().seed);
        let (image, keys) = snapshot.segments.image(index, data.clone(), seed);
        let own = self.term_of(id, group);
        for entry in &snapshot.segments.entries {
            let result = self.checkers.offsets.applied(self.now, group, (id, own), entry);
            self.check(result);
        }
        let node = self.node_mut(id);
        snapshot.segments.replace(node.segments.remove(&group).unwrap_or_default());
        snapshot.segments.snapshot_index = index;
        let generation = snapshot.segments.generation;
        node.segments.insert(group, snapshot.segments);
        node.keys.insert(group, keys);
        node.new_checkpoints.remove(&group);
        let puts = vec![(CHECKPOINT, encode_checkpoint(index, term, generation, &data))];
        self.post_storage_event(id, NodeEvent::SnapshotInstalled { group, index, image, puts });
    }

    fn session_send(&mut self, id: NodeId, to: ObserverTarget, message: Message) {
        let host = Host::Node(id.0);
        let ids: Vec<u64> = self
            .streams
            .values()
            .filter(|stream| stream.dialer == host && matches!(stream.acceptor, Host::Observer(_)))
            .filter(|stream| match to {
                ObserverTarget::All => true,
                ObserverTarget::One(observer) => stream.acceptor == crate::world::observer::host(observer),
            })
            .map(|stream| stream.id)
            .collect();
        for stream in ids {
            self.write(stream, true, message.clone());
        }
    }
}
