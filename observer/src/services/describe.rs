//! Describes topics, partitions and nodes by joining the directory with the nodes' latest reports. An answer is
//! `authoritative` only if it comes from the observer leader and is based on fresh reports.

use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::directory::{Node, Partition, Topic};
use quorate_host::security::Access;
use quorate_observer_core::arbiter::ReceivedReport;
use quorate_observer_core::observer::ObserverCore;
use quorate_proto::control::{DiskSpace, LogIntegrity, ObserverInfo, Role};
use quorate_proto::ids::{NodeId, PartitionNo, ReplicaId, Term};
use quorate_proto::time::BootTime;
use quorate_proto::v1::{self, DiskState, LoadShedding, NodeHealth, NodeRole, NodeStatus, ReplicaState};

use super::sees_topic;
use crate::config::ObserverConfig;

/// An older report is not shown as the current state: three heartbeat intervals.
fn max_report_age(core: &ObserverCore) -> Duration {
    core.timing().node_heartbeat * core.timing().missed_heartbeats
}

/// Describes the live topics, or the restorable ones if `deleted` is set. Omits those that the caller may not describe.
#[must_use]
pub fn topics(core: &ObserverCore, access: &Access, deleted: bool, now: BootTime) -> v1::ListTopicsResponse {
    let directory = core.directory();
    let chosen: Vec<&Topic> = if deleted { directory.deleted_topics().collect() } else { directory.topics().collect() };
    let visible = chosen.into_iter().filter(|topic| sees_topic(access, &topic.name));
    let mut topics: Vec<_> = visible.map(|topic| describe_topic(core, topic, now)).collect();
    topics.sort_by(|a, b| (&a.name, a.deleted_at_us).cmp(&(&b.name, b.deleted_at_us)));
    v1::ListTopicsResponse { directory_version: directory.version().get(), topics }
}

/// Describes a topic, given its full name.
#[must_use]
pub fn topic(core: &ObserverCore, name: &str, now: BootTime) -> Option<v1::TopicDescription> {
    core.directory().topic_by_name(name).map(|topic| describe_topic(core, topic, now))
}

fn describe_topic(core: &ObserverCore, topic: &Topic, now: BootTime) -> v1::TopicDescription {
    let directory = core.directory();
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let partitions = topic.groups.iter().filter_map(|group| directory.partition(*group));
    v1::TopicDescription {
        directory_version: directory.version().get(),
        topic_id: Bytes::copy_from_slice(&topic.id.to_bytes()),
        name: topic.name.clone(),
        partitions: u32::try_from(topic.groups.len()).unwrap_or(u32::MAX),
        created_at_us: topic.created.0,
        partition: partitions.map(|p| describe_partition(core, topic, p, now)).collect(),
        settings: Some(topic.requested_settings().with_defaults().into()),
        enforced_settings: topic.pending.map(|_| topic.retention.with_defaults().into()),
        grace_period_ms: topic.pending.map_or(0, |pending| millis(pending.grace_period.remaining)),
        partitioner: topic.partitioner.into(),
        deleted_at_us: topic.deleted.map_or(0, |deleted| deleted.at.0),
        restorable_ms: topic.deleted.map_or(0, |deleted| millis(deleted.remaining)),
    }
}

/// Describes one partition of a topic.
#[must_use]
pub fn partition_of(
    core: &ObserverCore,
    name: &str,
    number: PartitionNo,
    now: BootTime,
) -> Option<v1::PartitionDescription> {
    let topic = core.directory().topic_by_name(name)?;
    let group = topic.groups.get(usize::try_from(number.get()).ok()?)?;
    core.directory().partition(*group).map(|partition| describe_partition(core, topic, partition, now))
}

fn describe_partition(
    core: &ObserverCore,
    topic: &Topic,
    partition: &Partition,
    now: BootTime,
) -> v1::PartitionDescription {
    let directory = core.directory();
    let report = |replica: ReplicaId, node: NodeId| {
        let latest = core.view().report(directory, partition.group, replica, node)?;
        (now.since(latest.received_at) <= max_report_age(core)).then_some(latest)
    };
    let leader = directory.leader_of(partition.group);
    let leading = leader.and_then(|(node, lease)| report(lease.replica, node));
    let furthest = || {
        partition
            .all_replicas()
            .filter_map(|(replica, node)| core.view().flushed(partition.group, replica, node))
            .map(|f| f.index)
            .max()
    };
    let last = leading.map(|latest| latest.report.last_index).or_else(furthest);
    let replica = |(replica, node): (ReplicaId, NodeId)| {
        let latest = report(replica, node);
        // Without a fresh report, use the last index that the replica reported as flushed.
        let known = || core.view().flushed(partition.group, replica, node).map(|known| known.index);
        let index = latest.map(|s| s.report.last_index).or_else(known).unwrap_or_default();
        let state = if partition.lost.contains(&replica) {
            ReplicaState::Lost
        } else {
            state_of(core, node, latest, partition, now)
        };
        v1::ReplicaDescription {
            node: node.get(),
            node_name: name_of(core, node),
            replica: replica.get(),
            state: state.into(),
            last_index: index.get(),
            lag: last.map_or(0, |last| last.get().saturating_sub(index.get())),
            disk: disk_of(core, node).into(),
        }
    };
    let reported_term =
        partition.all_replicas().filter_map(|(replica, node)| report(replica, node)).map(|s| s.report.term).max();
    // Without a leader, use the report with the highest committed offset.
    let furthest = leading.or_else(|| {
        let reports = partition.all_replicas().filter_map(|(replica, node)| report(replica, node));
        reports.max_by_key(|latest| latest.report.high_watermark)
    });
    let remaining = core.lease_remaining(partition.group, now).filter(|_| leader.is_some());
    v1::PartitionDescription {
        directory_version: directory.version().get(),
        topic: topic.name.clone(),
        partition: partition.number.get(),
        raft_group_id: partition.group.get(),
        leader_node: leader.map_or(0, |(node, _)| node.get()),
        leader: leader.map(|(node, _)| name_of(core, node)).unwrap_or_default(),
        epoch: partition.lease.map_or(0, |lease| lease.term.get()),
        term: reported_term.max(partition.lease.map(|lease| lease.term)).map_or(0, Term::get),
        permit_epoch: partition.permit_epoch.get(),
        replicas: partition.all_replicas().map(replica).collect(),
        lease_remaining_ms: remaining.map_or(-1, |duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)),
        high_watermark: furthest.map_or(0, |latest| latest.report.high_watermark.get()),
        records: furthest.map_or(0, |latest| latest.report.records()),
        digest: leading.map(|latest| hex(&latest.report.digest)).unwrap_or_default(),
        authoritative: core.is_leading() && (leader.is_none() || leading.is_some()),
        as_of_us: core.cluster_time(now).0,
        pinned_to: partition.pinned_node.map(|node| name_of(core, node)).unwrap_or_default(),
        low_watermark: leading.map_or(0, |latest| latest.report.low_watermark.get()),
        oldest_record_us: leading.map_or(0, |latest| latest.report.oldest_record_time.0),
        tiering: leading.and_then(|latest| latest.report.tiering.as_deref().cloned()),
        keys_since_us: leading.map_or(0, |latest| latest.report.keys.since.0),
        key_window_shortened: leading.is_some_and(|latest| latest.report.keys.shortened),
        shed_priorities: leading.map_or(LoadShedding::Unknown, |latest| latest.report.overload.shedding()).into(),
    }
}

fn state_of(
    core: &ObserverCore,
    node: NodeId,
    latest: Option<&ReceivedReport>,
    partition: &Partition,
    now: BootTime,
) -> ReplicaState {
    let live = core.directory().node(node).is_some_and(Node::is_live);
    let Some(latest) = latest.filter(|_| live) else {
        return if !live || core.view().is_suspect(node, now) { ReplicaState::Down } else { ReplicaState::Unknown };
    };
    match latest.report.role {
        // A deposed leader that has not learned of the newer term yet.
        Role::Leader if partition.lease.is_some_and(|lease| lease.term > latest.report.term) => ReplicaState::Unknown,
        Role::Leader => ReplicaState::Leader,
        Role::Follower if latest.report.learner => ReplicaState::Learner,
        Role::Follower => ReplicaState::Follower,
        Role::Candidate => ReplicaState::Candidate,
        Role::Quarantined => ReplicaState::Quarantined,
    }
}

fn name_of(core: &ObserverCore, node: NodeId) -> String {
    core.directory().node(node).map(|n| n.registration.name.clone()).unwrap_or_default()
}

/// Describes the data nodes, followed by the observers.
#[must_use]
pub fn nodes(core: &ObserverCore, config: &ObserverConfig, now: BootTime) -> v1::ListNodesResponse {
    let directory = core.directory();
    let mut nodes: Vec<v1::NodeDescription> =
        directory.nodes().iter().map(|(id, node)| data_node(core, *id, node, now)).collect();
    let me = core.info();
    nodes.extend(config.observers.iter().map(|member| {
        let id = NodeId(member.id);
        let gossip = core.view().observers(now).find(|(info, _)| info.node == id);
        let (info, age) = if id == me.node {
            (Some(&me), Duration::ZERO)
        } else {
            (gossip.map(|(info, _)| info), gossip.map_or(Duration::MAX, |(_, age)| age))
        };
        let mut described = observer(core, id, info, age);
        described.name.clone_from(&member.name);
        described.address.clone_from(&member.address);
        described
    }));
    v1::ListNodesResponse {
        directory_version: directory.version().get(),
        nodes,
        as_of_us: core.cluster_time(now).0,
        authoritative: core.is_leading(),
        clients: Vec::new(),
    }
}

fn observer(core: &ObserverCore, id: NodeId, info: Option<&ObserverInfo>, age: Duration) -> v1::NodeDescription {
    let health = match info {
        Some(_) if age <= max_report_age(core) => NodeHealth::Up,
        Some(_) => NodeHealth::Suspect,
        None => NodeHealth::Unknown,
    };
    let integrity = info.map_or(LogIntegrity::Intact, |info| info.log_integrity);
    let state = match integrity {
        _ if health != NodeHealth::Up => NodeStatus::Unknown,
        LogIntegrity::Intact if core.leader() == Some(id) => NodeStatus::Leader,
        LogIntegrity::Intact => NodeStatus::Follower,
        // These observers do not vote (protocol B2).
        LogIntegrity::Suspect => NodeStatus::LogSuspect,
        LogIntegrity::Lost => NodeStatus::LogLost,
        LogIntegrity::Empty => NodeStatus::DiskEmpty,
    };
    let disk = match info.filter(|_| health == NodeHealth::Up) {
        Some(info) if info.stalled => DiskState::Stalled,
        Some(info) if info.log_damaged => DiskState::Failed,
        Some(info) => disk_of_space(info.disk_space),
        None => DiskState::Unknown,
    };
    v1::NodeDescription {
        id: id.get(),
        role: NodeRole::Observer.into(),
        pid: info.map_or(0, |i| i.pid),
        incarnation: info.map_or(0, |i| i.incarnation.get()),
        version: info.map(|i| i.version.clone()).unwrap_or_default(),
        health: health.into(),
        state: state.into(),
        disk: disk.into(),
        ..v1::NodeDescription::default()
    }
}

/// Describes one data node, given its name or ID.
#[must_use]
pub fn node_named(core: &ObserverCore, text: &str, now: BootTime) -> Option<v1::NodeDescription> {
    core.directory().node_by_name(text).map(|node| data_node(core, node.registration.node, node, now))
}

fn data_node(core: &ObserverCore, id: NodeId, node: &Node, now: BootTime) -> v1::NodeDescription {
    let directory = core.directory();
    let view = core.view().node(id);
    let health = if !node.is_live() {
        NodeHealth::Dead
    } else if core.view().is_suspect(id, now) {
        NodeHealth::Suspect
    } else if view.is_some_and(|v| v.session.is_some()) {
        NodeHealth::Up
    } else {
        NodeHealth::Unknown
    };
    let hosted = directory.partitions().values().filter(|p| p.replica_on(id).is_some());
    let led = hosted.clone().filter(|p| directory.leader_of(p.group).is_some_and(|(leader, _)| leader == id));
    let states = [
        (directory.scaling().is_leaving(id), NodeStatus::Leaving),
        (core.view().is_draining(directory, id), NodeStatus::Draining),
    ];
    let state = states.into_iter().find_map(|(holds, state)| holds.then_some(state)).unwrap_or(NodeStatus::Active);
    v1::NodeDescription {
        id: id.get(),
        name: node.registration.name.clone(),
        role: NodeRole::Server.into(),
        address: node.registration.address.clone(),
        pid: node.registration.pid,
        incarnation: node.registration.incarnation.get(),
        health: health.into(),
        leaders: u32::try_from(led.count()).unwrap_or(u32::MAX),
        replicas: u32::try_from(hosted.count()).unwrap_or(u32::MAX),
        version: node.registration.version.clone(),
        state: state.into(),
        disk: disk_of(core, id).into(),
        fault_domain: node.registration.fault_domain.clone(),
    }
}

/// What a data node last reported about its disk.
fn disk_of(core: &ObserverCore, node: NodeId) -> DiskState {
    match core.view().node(node) {
        Some(view) if !view.disk_ok && view.wal_age <= core.timing().wal_stall => DiskState::Failed,
        Some(view) if !view.disk_healthy(core.timing()) => DiskState::Stalled,
        Some(view) => disk_of_space(view.disk_space),
        None => DiskState::Unknown,
    }
}

fn disk_of_space(disk_space: DiskSpace) -> DiskState {
    match disk_space {
        DiskSpace::Sufficient => DiskState::Healthy,
        DiskSpace::Low => DiskState::NearlyFull,
        DiskSpace::Full => DiskState::Full,
    }
}

/// The newest `limit` failovers of the caller's topics, and the time since which the stored records are complete.
#[must_use]
pub fn failovers(core: &ObserverCore, access: &Access, limit: usize, now: BootTime) -> v1::ListFailoversResponse {
    let directory = core.directory();
    let all = directory.failovers();
    // If no record was evicted, the records are complete since the creation of the first topic.
    let dropped = all.front().is_some_and(|oldest| oldest.id > 1);
    let first_topic = directory.topics().filter(|t| sees_topic(access, &t.name)).map(|t| t.created.0).min();
    let since = if dropped { all.front().map(|oldest| oldest.at_us) } else { first_topic };
    let visible = all.iter().rev().filter(|failover| sees_topic(access, &failover.topic));
    let mut failovers: Vec<_> = visible.take(limit).cloned().collect();
    failovers.reverse();
    v1::ListFailoversResponse {
        failovers,
        recorded_since_us: since.unwrap_or_default(),
        as_of_us: core.cluster_time(now).0,
    }
}

fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        // Writing to a String does not fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}
