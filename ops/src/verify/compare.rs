//! Finds where replicas differ, from the digests that each one computed from its disk.
//!
//! A digest covers all records before it. After the first difference, all later digests therefore differ too, until the
//! chain restarts at the replica's next segment. Each run of differing digests is reported once, from the last equal
//! digest to the first different one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// Digests by offset.
pub type Digests = BTreeMap<u64, Bytes>;

/// These nodes hold wrong data somewhere in the offsets `from..to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The first offset that may be affected.
    pub from: u64,
    /// Offset after the last one.
    pub to: u64,
    /// The affected nodes. All of them if no majority agrees.
    pub nodes: Vec<String>,
    /// A description of the difference.
    pub what: String,
}

/// Compares replicas from offset `from` on, and blames those that differ from the majority.
#[must_use]
pub fn compare(from: u64, replicas: &[(&str, &Digests)]) -> Vec<Difference> {
    let offsets: BTreeSet<u64> = replicas.iter().flat_map(|(_, digests)| digests.keys().copied()).collect();
    let mut last_equal: BTreeMap<&str, u64> = replicas.iter().map(|(node, _)| (*node, from)).collect();
    let mut diverged: BTreeSet<&str> = BTreeSet::new();
    let mut found: Vec<Difference> = Vec::new();
    for offset in offsets {
        let reported: Vec<(&str, &Bytes)> =
            replicas.iter().filter_map(|(node, digests)| Some((*node, digests.get(&offset)?))).collect();
        if reported.len() < 2 {
            continue;
        }
        let count = |digest: &Bytes| reported.iter().filter(|(_, other)| *other == digest).count();
        let majority = reported.iter().map(|(_, digest)| *digest).find(|digest| count(digest) * 2 > reported.len());
        // Without a majority, ignore the replicas that have already diverged.
        let mut trusted = reported.iter().filter(|(node, _)| !diverged.contains(node)).map(|(_, digest)| *digest);
        let agreed = majority.or_else(|| trusted.next().filter(|first| trusted.all(|other| other == *first)));
        let mut newly_diverged: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for (node, digest) in reported {
            if agreed == Some(digest) {
                last_equal.insert(node, offset);
                diverged.remove(node);
            } else if diverged.insert(node) {
                newly_diverged.entry(last_equal[node]).or_default().push(node.to_owned());
            }
        }
        found.extend(newly_diverged.into_iter().map(|(from, nodes)| {
            let what = if agreed.is_some() {
                "its records differ from those of the other replicas"
            } else {
                "no majority of the replicas agrees"
            };
            Difference { from, to: offset, nodes, what: what.to_owned() }
        }));
    }
    found
}

/// The highest offset for which every replica reported a digest, and the first replica's digest there.
#[must_use]
pub fn last_common<'a>(replicas: &[(&str, &'a Digests)]) -> Option<(u64, &'a Bytes)> {
    let (_, first) = replicas.first()?;
    let everywhere = |offset: &u64| replicas.iter().all(|(_, digests)| digests.contains_key(offset));
    first.iter().rev().find(|(offset, _)| everywhere(offset)).map(|(offset, digest)| (*offset, digest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digests(of: &[(u64, u8)]) -> Digests {
        of.iter().map(|(offset, digest)| (*offset, Bytes::copy_from_slice(&[*digest; 32]))).collect()
    }

    fn ranges(found: &[Difference]) -> Vec<(u64, u64, Vec<&str>)> {
        found.iter().map(|d| (d.from, d.to, d.nodes.iter().map(String::as_str).collect())).collect()
    }

    #[test]
    fn equal_replicas_of_different_lengths_do_not_differ() {
        let (a, b, c) = (digests(&[(10, 1), (20, 2)]), digests(&[(10, 1), (20, 2), (23, 3)]), digests(&[(10, 1)]));
        let all = [("a", &a), ("b", &b), ("c", &c)];
        assert_eq!(compare(0, &all), []);
        assert_eq!(last_common(&all).map(|(offset, _)| offset), Some(10));
    }

    #[test]
    fn a_diverging_replica_is_reported_once_per_range() {
        let (a, b) =
            (digests(&[(10, 1), (20, 2), (30, 3), (40, 4), (50, 5)]), digests(&[(10, 1), (20, 2), (40, 4), (50, 5)]));
        let c = digests(&[(10, 1), (20, 9), (30, 8), (40, 4), (50, 7)]);
        let found = compare(0, &[("a", &a), ("b", &b), ("c", &c)]);
        assert_eq!(ranges(&found), [(10, 20, vec!["c"]), (40, 50, vec!["c"])]);
    }

    #[test]
    fn without_a_majority_all_replicas_are_reported() {
        let (a, b) = (digests(&[(10, 1), (20, 2)]), digests(&[(10, 1), (20, 3)]));
        assert_eq!(ranges(&compare(5, &[("a", &a), ("b", &b)])), [(10, 20, vec!["a", "b"])]);
        let c = digests(&[(10, 4), (20, 4)]);
        let found = compare(5, &[("a", &a), ("b", &b), ("c", &c)]);
        assert_eq!(ranges(&found), [(5, 10, vec!["c"]), (10, 20, vec!["a", "b"])]);
    }
}
