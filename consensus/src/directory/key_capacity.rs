//! Checks that the nodes can hold the idempotency windows that a topic asks for (protocol I7).

use std::collections::BTreeMap;

use quorate_proto::control::KeyWindowLimits;
use quorate_proto::ids::{NodeId, TopicId};
use quorate_proto::limits::KEYS_MIN_FLOOR;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Reason;

use super::{Directory, Partition};

/// Counts the replicas per node. `holders` lists a node once per replica.
pub fn replicas_per_node(holders: impl IntoIterator<Item = NodeId>) -> BTreeMap<NodeId, u64> {
    let mut replicas = BTreeMap::new();
    holders.into_iter().for_each(|node| *replicas.entry(node).or_default() += 1);
    replicas
}

impl Directory {
    /// Checks that every node can hold the given minimum of keys for each of its replicas of a topic. `holders` lists a
    /// node once per replica, and `max_keys` returns a node's capacity. The partitions of other topics count with
    /// `keys_of`, including deleted ones, because those can be restored.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, with the number that would fit.
    pub fn check_key_capacity(
        &self,
        name: &str,
        holders: impl IntoIterator<Item = NodeId>,
        min_keys: u32,
        max_keys: impl Fn(NodeId) -> u64,
        keys_of: impl Fn(&Partition) -> u64,
    ) -> Result<(), Refusal> {
        let replicas = replicas_per_node(holders);
        let own = self.topic_by_name(name).map(|topic| topic.id);
        let others = self.reserved_keys(own, keys_of);
        let reserved = |node: &NodeId| others.get(node).copied().unwrap_or_default();
        let total = |node: &NodeId, count: u64| reserved(node) + count * u64::from(min_keys);
        let fits = replicas.iter().map(|(node, count)| max_keys(*node).saturating_sub(reserved(node)) / count).min();
        let fullest = replicas
            .into_iter()
            .filter(|(node, count)| total(node, *count) > max_keys(*node))
            .max_by_key(|(node, count)| total(node, *count));
        let Some((node, count)) = fullest else {
            return Ok(());
        };
        let host = self.node_name(node);
        let what = format!(
            "{host} would have to hold {} idempotency keys: {count} partitions of this topic with {min_keys} \
             each, and {} for other topics; its `node_keys_max` is {}, which needs {} MiB of memory",
            total(&node, count),
            reserved(&node),
            max_keys(node),
            KeyWindowLimits::memory_bytes(max_keys(node), u64::MAX).div_ceil(1 << 20),
        );
        let fewer = if own.is_some() { "" } else { "create fewer partitions, " };
        let others = format!(
            "{fewer}lower the key minimum of other topics (`topic alter --keys`), purge deleted topics \
             (`topic purge`), or add nodes"
        );
        let action = match fits.filter(|fits| *fits >= u64::from(KEYS_MIN_FLOOR)) {
            Some(fits) => format!("`--keys {fits}` fits; or {others}"),
            None => others,
        };
        Err(Refusal::new(Reason::InvalidArgument, what, format!("topic {name}"), action))
    }

    /// The number of keys that each node has guaranteed to hold, excluding one topic.
    pub fn reserved_keys(
        &self,
        excluded: Option<TopicId>,
        keys_of: impl Fn(&Partition) -> u64,
    ) -> BTreeMap<NodeId, u64> {
        let mut reserved = BTreeMap::new();
        for partition in self.partitions.values().filter(|partition| Some(partition.topic) != excluded) {
            let keys = keys_of(partition);
            for (_, node) in &partition.replicas {
                *reserved.entry(*node).or_default() += keys;
            }
        }
        reserved
    }
}
