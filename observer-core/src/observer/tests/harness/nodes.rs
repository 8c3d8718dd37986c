//! Data nodes that obey permits.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::control::*;
use quorate_proto::ids::*;
use quorate_proto::time::BootTime;

use super::TestCluster;
use crate::observer::ObserverEvent;

/// A scripted data node.
#[derive(Clone, Debug)]
pub struct DataNode {
    pub hello: Hello,
    pub up: bool,
    /// Whether the node campaigns when it is permitted. It always wins.
    pub campaigns: bool,
    pub disk_ok: bool,
    pub disk_space: DiskSpace,
    pub free_bytes: u64,
    pub keys_max: u64,
    pub object_store: ObjectStoreId,
    pub promised_keys_held: u64,
    pub reports: BTreeMap<RaftGroupId, ReplicaReport>,
    /// The node's cached copy of the directory (protocol M5).
    pub cached_directory: bytes::Bytes,
    pub(super) members: BTreeMap<RaftGroupId, Vec<(ReplicaId, NodeId)>>,
    pub(super) next_heartbeat: BootTime,
    pub(super) seq: u64,
}

impl TestCluster {
    /// Delivers a message to a data node, which hosts its assignments, campaigns when permitted and requests leases.
    pub(super) fn deliver_to_node(&mut self, id: NodeId, message: SessionDown) {
        let Some(node) = self.nodes.get_mut(&id).filter(|n| n.up) else { return };
        match message {
            SessionDown::Assignments(all) => {
                for one in all.replicas {
                    node.members.insert(one.group, one.members);
                    if node.reports.get(&one.group).is_some_and(|known| known.replica != one.replica) {
                        node.reports.remove(&one.group);
                    }
                    node.reports.entry(one.group).or_insert(ReplicaReport {
                        group: one.group,
                        replica: one.replica,
                        term: Term(1),
                        last_term: Term(1),
                        last_index: LogIndex(5),
                        hears_quorum: true,
                        learner: one.change.is_some_and(|change| change.add == one.replica),
                        ..ReplicaReport::default()
                    });
                }
                node.next_heartbeat = BootTime::ZERO;
            }
            SessionDown::Directory(asked) if asked.is_empty() => {
                let response = SessionUp::Directory(node.cached_directory.clone());
                self.send_from_node(id, response);
            }
            SessionDown::Directory(snapshot) => {
                let directory = quorate_consensus::directory::Directory::decode(&snapshot).expect("a directory");
                let (version, created_at) = (directory.version(), directory.created_at());
                let same = node.hello.cached_directory_version == DirectoryVersion::ZERO
                    || node.hello.cached_directory_created_at == created_at;
                if version > node.hello.cached_directory_version && same {
                    (
                        node.hello.cached_directory_version,
                        node.hello.cached_directory_created_at,
                        node.cached_directory,
                    ) = (version, created_at, snapshot);
                }
            }
            SessionDown::Permits(permits) if node.campaigns => {
                let (reports, incarnation) = (&node.reports, node.hello.incarnation);
                let mine = permits.into_iter().filter(|permit| {
                    reports.get(&permit.group).is_some_and(|r| r.replica == permit.candidate)
                        && permit.candidate_incarnation == incarnation
                });
                for permit in mine.collect::<Vec<_>>() {
                    self.win_election(id, &permit);
                }
            }
            SessionDown::Lease(answer) => {
                for (group, term, verdict) in answer.results {
                    let report = node.reports.get_mut(&group).filter(|r| r.term == term);
                    if let Some(report) = report.filter(|_| verdict == LeaseVerdict::Granted) {
                        report.serving = true;
                        node.next_heartbeat = BootTime::ZERO;
                    }
                }
            }
            _ => {}
        }
    }

    fn win_election(&mut self, id: NodeId, permit: &Permit) {
        if let Some(planned) = permit.handoff {
            // In a handoff, the old leader releases its term before the target wins.
            let holds = |n: &&DataNode| n.reports.values().any(|r| r.replica == planned.from);
            let old = self.nodes.values().find(holds).map(|n| n.hello.node).expect("the old leader");
            let (group, replica, term) = (permit.group, planned.from, planned.term);
            self.send_from_node(
                old,
                SessionUp::Release { group, replica, term, for_fence: false, flush_stall: Duration::ZERO },
            );
        }
        let term = self.nodes.values().filter_map(|n| n.reports.get(&permit.group)).map(|r| r.term).max();
        let term = term.unwrap_or_default().next();
        for node in self.nodes.values_mut().filter(|n| n.up) {
            if let Some(report) = node.reports.get_mut(&permit.group) {
                let leads = node.hello.node == id;
                report.term = term;
                report.role = if leads { Role::Leader } else { Role::Follower };
                report.leader = Some(permit.candidate);
                report.won_epoch = permit.epoch;
                report.last_term = term;
                report.last_index = report.last_index.next();
                report.leader_silent = false;
                report.fence_lost = false;
                report.serving = false;
                let last = report.last_index;
                report.matched = node.members[&permit.group].iter().map(|(replica, _)| (*replica, last)).collect();
                node.next_heartbeat = BootTime::ZERO;
            }
        }
        self.request_leases(id, &[permit.group]);
    }

    /// Requests leases for those of `groups` that the node leads.
    pub fn request_leases(&mut self, id: NodeId, groups: &[RaftGroupId]) {
        let node = &self.nodes[&id];
        let items = groups.iter().filter_map(|g| node.reports.get(g)).filter(|r| r.role == Role::Leader);
        let items = items
            .map(|r| LeaseItem { group: r.group, replica: r.replica, term: r.term, permit_epoch: r.won_epoch })
            .collect();
        let request = LeaseRequest { sent: self.now, write_proof: node.disk_ok, items };
        for (observer, session) in self.sessions_of(id) {
            let message = Box::new(SessionUp::Lease(request.clone()));
            self.queue.push_back((observer, ObserverEvent::Session { session, message }));
        }
    }
}
