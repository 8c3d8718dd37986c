//! Decides which of a node's shards get an event.

use quorate_proto::control::{Assignments, LeaseResponse, SessionDown, Shard};
use quorate_proto::ids::{NodeId, RaftGroupId};

use crate::node::event::NodeEvent;

/// The one shard that an event concerns, on a node with `count` shards. `None` if the event must be [`split`].
#[must_use]
pub fn owner(event: &NodeEvent, count: u32) -> Option<Shard> {
    use NodeEvent as E;
    let group = match event {
        E::Peer { envelope, .. } if envelope.probe.is_some() => return Shard::new(0, count),
        E::WalTokenReturned { seq, .. } => return Some(Shard::of_sequence(*seq, count)),
        E::Peer { envelope, .. } => envelope.group,
        E::Publish(publish) => publish.group,
        E::Resolve(resolve) => resolve.group,
        E::Offsets(request) => request.group,
        E::Persisted { group, .. }
        | E::ReadEndOffset { group, .. }
        | E::ReadKeyOutcome { group, .. }
        | E::DescribeProducer { group, .. }
        | E::EntriesFetched { group, .. }
        | E::Checkpointed { group, .. }
        | E::SnapshotBuilt { group, .. }
        | E::SnapshotSent { group, .. }
        | E::SnapshotInstalled { group, .. }
        | E::StorageBacklog { group, .. }
        | E::KeysIndexed { group, .. }
        | E::KeysFound { group, .. }
        | E::SegmentsSurveyed { group, .. }
        | E::TieringJobFinished { group, .. }
        | E::ObjectsExamined { group, .. }
        | E::StorageDamaged { group, .. } => *group,
        E::Tick
        | E::PeerLost(_)
        | E::CanaryFlushed { .. }
        | E::WalPoisoned
        | E::WalDamaged
        | E::SessionOpened(_)
        | E::SessionLost(_)
        | E::Session { .. }
        | E::CompactionRequested(_)
        | E::DiskSpaceMeasured(_)
        | E::ShardSummary(_)
        | E::Drain
        | E::Shutdown => return None,
    };
    Some(Shard::of(group, count))
}

/// Calls `deliver` for every shard that the event concerns, the primary first, with that shard's part of it.
pub fn split(event: NodeEvent, count: u32, mut deliver: impl FnMut(Shard, NodeEvent)) {
    if let Some(shard) = owner(&event, count).or((count == 1).then(Shard::default)) {
        return deliver(shard, event);
    }
    for shard in Shard::all(count) {
        if let Some(part) = part_of(&event, shard) {
            deliver(shard, part);
        }
    }
}

fn part_of(event: &NodeEvent, shard: Shard) -> Option<NodeEvent> {
    use NodeEvent as E;
    Some(match event {
        E::Session { observer, message } => return session_part(*observer, message, shard),
        E::ShardSummary(summary) if summary.from == shard => return None,
        E::ShardSummary(summary) => E::ShardSummary(summary.clone()),
        E::CompactionRequested(groups) => E::CompactionRequested(owned(groups, shard, |group| *group)),
        E::DiskSpaceMeasured(disks) => E::DiskSpaceMeasured(disks.clone()),
        E::CanaryFlushed { at } => E::CanaryFlushed { at: *at },
        E::PeerLost(node) => E::PeerLost(*node),
        E::SessionOpened(observer) => E::SessionOpened(*observer),
        E::SessionLost(observer) => E::SessionLost(*observer),
        E::Tick => E::Tick,
        E::WalPoisoned => E::WalPoisoned,
        E::WalDamaged => E::WalDamaged,
        E::Drain => E::Drain,
        E::Shutdown => E::Shutdown,
        other => unreachable!("{other:?} has an owner"),
    })
}

fn session_part(observer: NodeId, message: &SessionDown, shard: Shard) -> Option<NodeEvent> {
    let part = match message {
        SessionDown::Permits(permits) => {
            let permits = owned(permits, shard, |permit| permit.group);
            (!permits.is_empty()).then_some(SessionDown::Permits(permits))?
        }
        SessionDown::Lease(response) => {
            let results = owned(&response.results, shard, |(group, ..)| *group);
            (!results.is_empty()).then_some(SessionDown::Lease(LeaseResponse { results, ..*response }))?
        }
        SessionDown::Assignments(all) => SessionDown::Assignments(Assignments {
            replicas: owned(&all.replicas, shard, |assignment| assignment.group),
            retired: owned(&all.retired, shard, |(group, _)| *group),
            peers: all.peers.clone(),
            ..*all
        }),
        SessionDown::HeartbeatAck { seq, .. } => {
            (Shard::of_sequence(*seq, shard.count()) == shard).then(|| message.clone())?
        }
        SessionDown::Welcome { .. } | SessionDown::Refused { .. } | SessionDown::Directory(_) => {
            shard.is_primary().then(|| message.clone())?
        }
    };
    Some(NodeEvent::Session { observer, message: Box::new(part) })
}

fn owned<T: Clone>(items: &[T], shard: Shard, group: impl Fn(&T) -> RaftGroupId) -> Vec<T> {
    items.iter().filter(|item| shard.owns(group(item))).cloned().collect()
}
