//! The node's copy of the directory. The observers rebuild theirs from it if all of them lose it (protocol M5), and it
//! brings the access policy (A2) and the cluster settings to the node.

use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::directory::Directory;
use quorate_proto::control::SessionUp;
use quorate_proto::ids::{DirectoryVersion, NodeId};
use quorate_proto::time::LogTime;

use crate::node::effect::{NodeEffect, ObserverTarget};

/// The newest directory that an observer has sent.
#[derive(Clone, Debug, Default)]
pub(super) struct CachedDirectory {
    version: DirectoryVersion,
    /// Distinguishes a directory from one that was created anew.
    created_at: LogTime,
    policy_version: DirectoryVersion,
    has_topics: bool,
    snapshot: Bytes,
    /// The version of the policy that this process enforces. The copy on disk may predate a revocation, so a process
    /// starts without one. An observer sends a copy only once it has applied the registration of this process.
    enforced: DirectoryVersion,
}

impl CachedDirectory {
    /// An unreadable snapshot counts as none.
    pub(super) fn new(snapshot: Bytes) -> Self {
        match Directory::decode(&snapshot) {
            Ok(directory) if !snapshot.is_empty() => Self::of(&directory, snapshot),
            _ => Self::default(),
        }
    }

    fn of(directory: &Directory, snapshot: Bytes) -> Self {
        Self {
            version: directory.version(),
            created_at: directory.created_at(),
            policy_version: directory.access_policy().version(),
            has_topics: !directory.is_empty(),
            snapshot,
            enforced: DirectoryVersion::ZERO,
        }
    }

    pub(super) fn version(&self) -> DirectoryVersion {
        self.version
    }

    pub(super) fn created_at(&self) -> LogTime {
        self.created_at
    }

    /// An observer sends its directory, or an empty snapshot to ask for this copy.
    pub(super) fn on_message(&mut self, from: NodeId, snapshot: Bytes, out: &mut Vec<NodeEffect>) {
        if snapshot.is_empty() {
            if !self.snapshot.is_empty() {
                out.push(NodeEffect::session(ObserverTarget::One(from), SessionUp::Directory(self.snapshot.clone())));
            }
            return;
        }
        // Every observer sends each version, and comparing is much cheaper than decoding.
        if snapshot == self.snapshot {
            return;
        }
        let Ok(directory) = Directory::decode(&snapshot) else { return };
        let new = Self::of(&directory, snapshot);
        if !self.is_superseded_by(&new) {
            return;
        }
        if new.policy_version > self.enforced {
            out.push(NodeEffect::AccessPolicy(Arc::clone(directory.access_policy())));
        }
        out.push(NodeEffect::Settings(directory.settings().clone()));
        out.push(NodeEffect::StoreDirectory(new.snapshot.clone()));
        *self = Self { enforced: new.policy_version, ..new };
    }

    fn is_superseded_by(&self, new: &Self) -> bool {
        // A new node may have joined the empty directory that a rebuild then replaces. Observers with any other
        // unrelated directory do not register this node, and so send no copy.
        let is_successor = new.created_at == self.created_at || (!self.has_topics && new.has_topics);
        // Observers that were rolled back reach this version again, but with an older policy.
        let is_newer = new.version > self.version && new.policy_version >= self.policy_version;
        is_newer && (is_successor || self.version == DirectoryVersion::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_consensus::directory::SCHEMA;
    use quorate_proto::internal::{AccessPolicy, DirectoryState, TopicRecord};

    use super::*;

    fn copy(created_at_us: i64, version: u64, policy: u64, topics: usize) -> Bytes {
        let topic = TopicRecord { topic_id: vec![1; 16].into(), name: "default/t".into(), ..TopicRecord::default() };
        let access = Some(AccessPolicy { version: policy, ..AccessPolicy::default() });
        let topics = vec![topic; topics];
        DirectoryState { schema: SCHEMA, created_at_us, version, access, topics, ..DirectoryState::default() }
            .encode_to_vec()
            .into()
    }

    /// The version of the policy that the node begins to enforce.
    fn receive(cached: &mut CachedDirectory, snapshot: Bytes) -> Option<u64> {
        let mut out = Vec::new();
        cached.on_message(NodeId(101), snapshot, &mut out);
        out.iter().find_map(|effect| match effect {
            NodeEffect::AccessPolicy(policy) => Some(policy.version().get()),
            _ => None,
        })
    }

    #[test]
    fn only_a_newer_policy_of_the_same_directory_is_enforced() {
        let cached = &mut CachedDirectory::default();
        assert_eq!(receive(cached, copy(1, 3, 0, 1)), None, "there is no policy yet");
        assert_eq!(receive(cached, copy(1, 10, 9, 1)), Some(9));
        assert_eq!(receive(cached, copy(1, 11, 9, 1)), None, "the policy is unchanged");
        assert_eq!(receive(cached, copy(1, 8, 5, 1)), None, "a lagging observer");
        assert_eq!(receive(cached, copy(2, 50, 50, 1)), None, "another directory");
        assert_eq!(receive(cached, copy(1, 50, 5, 1)), None, "observers that were rolled back");
        assert_eq!(cached.version(), DirectoryVersion(11));
        assert_eq!(receive(cached, copy(1, 12, 12, 1)), Some(12));
    }

    #[test]
    fn a_restarted_node_enforces_nothing_older_than_its_copy_and_waits_for_an_observer() {
        let cached = &mut CachedDirectory::new(copy(1, 10, 9, 1));
        assert_eq!(receive(cached, copy(1, 8, 5, 1)), None);
        assert_eq!(receive(cached, copy(1, 11, 9, 1)), Some(9));
    }

    #[test]
    fn a_node_that_joined_an_empty_directory_follows_the_rebuilt_one() {
        let cached = &mut CachedDirectory::default();
        assert_eq!(receive(cached, copy(2, 3, 3, 0)), Some(3));
        assert_eq!(receive(cached, copy(1, 1 << 40, 1 << 40, 1)), Some(1 << 40));
    }
}
