//! Where the client of one connection stands. Kafka's requests do not say where an offset has come from, so this is the
//! only way to tell that one is outdated.

use std::collections::HashMap;
use std::hash::Hash;

use quorate_proto::groups::GroupName;
use quorate_proto::ids::Offset;
use quorate_server::broker::{DeletionProbe, PartitionRef};
use uuid::Uuid;

/// A connection remembers this many positions of each kind.
const POSITIONS_MAX: usize = 4_096;
/// A tool and a consumer that assigns partitions itself send the same commits. This many of a connection's commits in a
/// partition are therefore audited as resets. Later ones are taken for a consumer's progress, unless they go back.
const AUDITED_COMMITS: u32 = 4;

/// A partition as a Fetch request names it: a hash of the topic's name, the topic's ID, and its number.
pub(crate) type FetchKey = (u64, Uuid, i32);
/// A group, a topic's ID and a partition.
pub(crate) type CommitKey = (GroupName, Uuid, u32);

/// The partition that has served a client.
#[derive(Debug)]
pub(crate) struct Source {
    pub partition: PartitionRef,
    pub probe: DeletionProbe,
}

#[derive(Debug, Default)]
struct Committed {
    /// The committed offset that the client has last read or advanced to.
    seen: Option<u64>,
    commits: u32,
}

/// The positions of one connection.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    /// With the offset at which the client continues.
    fetched: HashMap<FetchKey, (Source, Offset)>,
    /// Only of a client that is not a member of the group.
    committed: HashMap<CommitKey, Committed>,
}

fn has_capacity<K: Eq + Hash, V>(map: &HashMap<K, V>, key: &K) -> bool {
    map.len() < POSITIONS_MAX || map.contains_key(key)
}

impl Positions {
    /// Forgets the previous fetch of a partition. Returns its source if a fetch at `offset` continues it.
    pub fn take_source(&mut self, key: &FetchKey, offset: Offset) -> Option<Source> {
        self.fetched.remove(key).filter(|(_, next)| *next == offset).map(|(source, _)| source)
    }

    pub fn on_fetched(&mut self, key: FetchKey, source: Source, next: Offset) {
        if has_capacity(&self.fetched, &key) {
            self.fetched.insert(key, (source, next));
        }
    }

    /// The client has read the group's committed offset. Without one, it may start anywhere.
    pub fn on_offset_read(&mut self, key: CommitKey, offset: Option<u64>) {
        if has_capacity(&self.committed, &key) {
            self.committed.entry(key).or_default().seen = Some(offset.unwrap_or_default());
        }
    }

    /// For a commit of `offset`: the committed offset that the client has last seen, and whether it counts as a reset.
    pub fn before_commit(&self, key: &CommitKey, offset: u64) -> (Option<u64>, bool) {
        let Some(&Committed { seen, commits }) = self.committed.get(key) else { return (None, true) };
        (seen, commits < AUDITED_COMMITS || seen.is_none_or(|seen| offset < seen))
    }

    /// The client has moved the committed offset from `before` to `after`.
    pub fn on_committed(&mut self, key: CommitKey, before: Option<u64>, after: Option<u64>) {
        if has_capacity(&self.committed, &key) {
            let committed = self.committed.entry(key).or_default();
            // A client that goes back is resetting the group, and has no position to protect others from.
            committed.seen = after.filter(|_| after >= before);
            committed.commits = committed.commits.saturating_add(1);
        }
    }
}
