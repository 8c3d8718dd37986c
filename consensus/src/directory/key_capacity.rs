//! Checks that the nodes can hold the idempotency windows that a topic asks for (protocol I7).

use std::collections::BTreeMap;

use quorate_proto::control::KeysKept;
use quorate_proto::ids::{NodeId, TopicId};
use quorate_proto::limits::KEYS_FEWEST;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Reason;

use super::Directory;

/// Counts the replicas per node. `holders` lists a node once per replica.
pub(crate) fn per_node(holders: impl IntoIterator<Item = NodeId>) -> BTreeMap<NodeId, u64> {
    let mut replicas = BTreeMap::new();
    holders.into_iter().for_each(|node| *replicas.entry(node).or_default() += 1);
    replicas
}

impl Directory {
    /// Checks that every node can hold the given minimum of keys for each of its replicas of a topic. `holders` lists a
    /// node once per replica, and the last argument returns a node's capacity. Other topics count too, including
    /// deleted ones, because those can be restored.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, with the number that would fit.
    pub fn check_key_room(
        &self,
        name: &str,
        holders: impl IntoIterator<Item = NodeId>,
        least: u32,
        most: impl Fn(NodeId) -> u64,
    ) -> Result<(), Refusal> {
        let replicas = per_node(holders);
        let own = self.topic_named(name).map(|topic| topic.id);
        let others = self.keys_promised(own);
        let promised = |node: &NodeId| others.get(node).copied().unwrap_or_default();
        let total = |node: &NodeId, count: u64| promised(node) + count * u64::from(least);
        let fits = replicas.iter().map(|(node, count)| most(*node).saturating_sub(promised(node)) / count).min();
        let fullest = replicas
            .into_iter()
            .filter(|(node, count)| total(node, *count) > most(*node))
            .max_by_key(|(node, count)| total(node, *count));
        let Some((node, count)) = fullest else {
            return Ok(());
        };
        let host = self.node_name(node);
        let what = format!(
            "{host} would have to remember {} idempotency keys: {count} partitions of this topic with {least} each, and {} of \
             other topics; its `node_keys_max` is {}, for {} MiB of memory",
            total(&node, count),
            promised(&node),
            most(node),
            KeysKept::memory_bytes(most(node), u64::MAX).div_ceil(1 << 20),
        );
        let fewer = if own.is_some() { "" } else { "make fewer partitions, " };
        let others = format!("{fewer}let other topics remember fewer keys (`topic alter --keys`; deleted ones count until their data go, and can be restored for that), or add nodes");
        let action = match fits.filter(|fits| *fits >= u64::from(KEYS_FEWEST)) {
            Some(fits) => format!("`--keys {fits}` fits; or {others}"),
            None => others,
        };
        Err(Refusal::new(Reason::InvalidArgument, what, format!("topic {name}"), action))
    }

    /// The number of keys that each node has guaranteed to hold, excluding one topic.
    pub(crate) fn keys_promised(&self, without: Option<TopicId>) -> BTreeMap<NodeId, u64> {
        let mut promised = BTreeMap::new();
        for partition in self.partitions.values().filter(|partition| Some(partition.topic) != without) {
            let Some(topic) = self.topics.get(&partition.topic) else { continue };
            for (_, node) in &partition.replicas {
                *promised.entry(*node).or_default() += u64::from(topic.retention.keys_kept().least);
            }
        }
        promised
    }
}
