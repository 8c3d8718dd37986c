//! WAL writes and flushes of data nodes, and their failures (protocol W1, B3, B4).

use std::time::Duration;

use quorate_consensus::effect::PersistWrite;
use quorate_node_core::node::NodeEvent;
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, Offset, RaftGroupId, Term};

use crate::model::disk::{Done, Job};
use crate::model::network::Host;
use crate::world::{Event, World};

impl World {
    pub(crate) fn node_write(&mut self, id: NodeId, job: Job) {
        if let Job::Write(write) = &job {
            let PersistWrite { group, id: persist, entries, .. } = write;
            self.trace.line(self.now, format_args!("node-{} writes {group} {persist} {} entries", id.0, entries.len()));
            let checkers = &mut self.checkers;
            checkers.logs.wrote(id, write);
            let result = checkers.log_matching.wrote(self.now, id, write, &checkers.logs);
            self.check(result);
        }
        if self.node_mut(id).disk.submit(job) {
            self.node_flush(id);
        }
    }

    fn node_flush(&mut self, id: NodeId) {
        let usual = self.rng.duration(Duration::from_micros(300), Duration::from_micros(2_500))
            + self.plan.background_load.flush_delay();
        let slow = if self.rng.per_mille(5) { Duration::from_millis(40) } else { Duration::ZERO };
        let node = self.node_mut(id);
        if node.disk.start() {
            let hang = std::mem::take(&mut node.disk.hang);
            let (duration, incarnation) = (usual + slow + node.disk.extra_latency + hang, node.incarnation);
            if hang > Duration::ZERO {
                self.coverage.count("effective faults");
                self.coverage.count("stalls");
            }
            self.after(duration, Event::Flushed(Host::Node(id.0), incarnation));
        }
    }

    pub(crate) fn node_flushed(&mut self, id: NodeId, incarnation: Incarnation) {
        let now = self.now;
        let node = self.node_mut(id);
        if node.incarnation != incarnation || node.process.is_none() {
            return;
        }
        if node.disk.fail_next {
            self.on_flush_error(id);
            return;
        }
        let at = node.clock.read(now);
        for done in node.disk.complete() {
            let event = match done {
                Done::Persisted(group, id) => NodeEvent::Persisted { group, id, at },
                Done::Token(seq) => NodeEvent::WalTokenReturned { seq, age: Duration::ZERO },
                Done::Canary => NodeEvent::CanaryFlushed { at },
            };
            self.post_to_node(id, event);
        }
        self.node_flush(id);
    }

    /// Handles a flush error: the core stops serving and releases its leases, then the process exits (B3).
    pub(crate) fn on_flush_error(&mut self, id: NodeId) {
        self.coverage.count("flush errors");
        self.coverage.count("effective faults");
        self.log(format_args!("node-{} has a flush error", id.0));
        let clock = self.nodes[&id].clock.read(self.now);
        let mut out = Vec::new();
        if let Some(process) = &mut self.node_mut(id).process {
            process.core.handle_in_all(clock, NodeEvent::WalPoisoned, &mut out);
            process.core.flush(clock, &mut out);
        }
        self.execute(id, out);
        self.exit(id, true, Duration::from_secs(3));
        self.node_mut(id).suspect = true;
    }

    /// Drops the newest writes. The next start finds a truncated log after a reboot (B2).
    pub(crate) fn lose_tail(&mut self, id: NodeId, entries: u64) {
        let node = self.node_mut(id);
        let lost = node.disk.lose_tail(entries, |log| {
            let checkpoint = log.pairs.get(crate::model::storage::CHECKPOINT);
            let compacted = log.entries.first_key_value().map_or(0, |(first, _)| first - 1);
            checkpoint.map_or(compacted, |value| crate::model::storage::decode_checkpoint(value).0 .0.max(compacted))
        });
        node.suspect = true;
        node.boots += 1;
        if lost > 0 {
            self.coverage.count("tails lost");
            self.coverage.count("effective faults");
        }
        self.log(format_args!("node-{} lost the last {lost} entries of its log", id.0));
    }

    /// Rolls back the host that has a disk snapshot. Its supervisor dies too, so there is no exit notice.
    pub(crate) fn roll_back_disk(&mut self, down: Duration) {
        let found = self.nodes.values().find(|node| node.has_disk_snapshot()).map(|node| node.id);
        // Two logs with data loss could need an operator (B2).
        let Some(id) = found.filter(|_| !self.nodes.values().any(|node| node.suspect)) else { return };
        self.exit(id, false, down);
        self.node_mut(id).roll_back();
        self.coverage.count("hosts rolled back");
        self.coverage.count("effective faults");
        self.log(format_args!("node-{} is rolled back to a disk snapshot", id.0));
    }

    /// Returns how many voters have the entry on stable storage, in their log or under a checkpoint, and the number of
    /// voters.
    ///
    /// In joint consensus, the half with the smaller share counts. The configuration may have changed since the commit,
    /// so the better of the current one and the one at the entry is used.
    pub(crate) fn disks_with(
        &self,
        leader: NodeId,
        group: RaftGroupId,
        offset: Offset,
        entry: Option<(LogIndex, Term)>,
    ) -> (usize, usize) {
        let holds = |id: &&NodeId| {
            let (node, Some((index, term))) = (&self.nodes[*id], entry) else { return false };
            // It was flushed there, on a disk that has since been lost.
            if node.had_flushed(group, index.0, term.0) {
                return true;
            }
            let Some(log) = node.disk.group(group) else { return false };
            match log.entries.get(&index.0) {
                Some(entry) => entry.term == term.0,
                None => {
                    let compacted = log.entries.first_key_value().is_none_or(|(first, _)| *first > index.0);
                    let covered = node.checkpoint(group).is_some_and(|(at, ..)| at >= index);
                    compacted && covered && node.segments.get(&group).is_some_and(|files| files.holds(index, offset))
                }
            }
        };
        let mut memberships = vec![self.voter_nodes(leader, group)];
        if let (Some((index, _)), Some(process)) = (entry, &self.nodes[&leader].process) {
            memberships.push(self.nodes_of(process.core.voter_sets_at(group, index)));
        }
        memberships.retain(|halves| !halves.is_empty());
        if memberships.is_empty() {
            // The replica was quarantined in the iteration that produced the acknowledgement.
            memberships = vec![vec![crate::world::NODES.to_vec()]];
        }
        let share = |(disks, of): &(usize, usize)| disks * 1_000 / of;
        let count = |nodes: &Vec<NodeId>| (nodes.iter().filter(holds).count(), nodes.len());
        let weakest_half = |halves: &Vec<Vec<NodeId>>| halves.iter().map(count).min_by_key(share);
        memberships.iter().filter_map(weakest_half).max_by_key(share).unwrap_or_default()
    }
}
