//! Places the replicas of a new topic on live nodes in distinct fault domains, least loaded first. The preferred leader
//! of each partition is the node that is preferred least often so far, which spreads the leaders.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::ids::NodeId;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Reason;

use super::{Directory, Placement, REPLICATION_FACTOR};

/// Chooses replicas for `partitions` new partitions among the nodes `live`. If those span only two fault domains, the
/// third replica goes to a registered node that is down, and catches up when that node returns.
///
/// # Errors
/// `DEGRADED` if fewer than two fault domains have a live node, or fewer than three have a registered one.
pub fn place_partitions(
    directory: &Directory,
    live: &BTreeSet<NodeId>,
    partitions: u32,
) -> Result<Vec<Placement>, Refusal> {
    let mut replicas: BTreeMap<NodeId, u32> = directory.nodes().keys().map(|n| (*n, 0)).collect();
    let mut preferred = replicas.clone();
    for partition in directory.partitions().values() {
        for (i, (_, node)) in partition.replicas.iter().enumerate() {
            replicas.entry(*node).and_modify(|n| *n += 1);
            if i == 0 {
                preferred.entry(*node).and_modify(|n| *n += 1);
            }
        }
    }
    let mut placed = Vec::with_capacity(partitions as usize);
    for _ in 0..partitions {
        let mut order: Vec<NodeId> = directory.nodes().keys().copied().collect();
        let draining = |node: &NodeId| directory.node(*node).is_some_and(|node| node.draining);
        let leaving = |node: &NodeId| directory.scaling().is_leaving(*node);
        order.sort_by_key(|node| (leaving(node), !live.contains(node), draining(node), replicas[node], *node));
        let mut domains = BTreeSet::new();
        order.retain(|node| directory.node(*node).is_some_and(|n| domains.insert(n.registration.fault_domain.clone())));
        order.truncate(REPLICATION_FACTOR);
        order.sort_by_key(|node| (!live.contains(node), preferred[node], *node));
        let live_domains = order.iter().filter(|node| live.contains(node)).count();
        let Some(chosen) = Placement::try_from(order.as_slice()).ok().filter(|_| live_domains > REPLICATION_FACTOR / 2)
        else {
            return Err(Refusal::new(
                Reason::Degraded,
                format!(
                    "a new topic needs data nodes in {REPLICATION_FACTOR} fault domains, a majority of \
                     them live; the cluster has {}, of which {live_domains} are live",
                    order.len()
                ),
                format!("{} live data nodes", live.len()),
                "start the missing data nodes (`quorate node list` shows them), then repeat the call",
            )
            .retry_after(std::time::Duration::from_millis(500)));
        };
        for node in chosen {
            replicas.entry(node).and_modify(|n| *n += 1);
        }
        preferred.entry(chosen[0]).and_modify(|n| *n += 1);
        placed.push(chosen);
    }
    Ok(placed)
}
