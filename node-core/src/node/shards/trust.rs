//! Decides when a node may trust a suspect WAL again (protocol B2).

/// What one shard knows about its logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogTrust {
    /// The number of assignment messages that it has handled. Every shard gets each one, in the same order.
    pub assignments_seen: u64,
    /// Whether it hosts a replica.
    pub has_replicas: bool,
    /// Whether all its replicas are live and have caught up.
    pub all_caught_up: bool,
}

impl LogTrust {
    /// Whether every replica of a node has caught up, given one sample from each of its shards.
    ///
    /// After the loss of a WAL, a shard learns of its replicas from the assignments. One that is behind the others may
    /// seem to have none, so the samples count only if they follow the same message.
    #[must_use]
    pub fn holds_for_node(shards: &[Self]) -> bool {
        shards.iter().any(|shard| shard.has_replicas)
            && shards.iter().all(|shard| shard.all_caught_up && shard.assignments_seen == shards[0].assignments_seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_shard_counts_only_once_it_has_seen_the_same_assignments() {
        let busy = LogTrust { assignments_seen: 1, has_replicas: true, all_caught_up: true };
        let empty = LogTrust { has_replicas: false, ..busy };
        assert!(LogTrust::holds_for_node(&[busy, empty]));
        assert!(!LogTrust::holds_for_node(&[busy, LogTrust { assignments_seen: 0, ..empty }]));
        assert!(!LogTrust::holds_for_node(&[busy, LogTrust { all_caught_up: false, ..busy }]));
        assert!(!LogTrust::holds_for_node(&[empty, empty]));
    }
}
