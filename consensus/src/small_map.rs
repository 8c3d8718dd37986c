//! A map for a replica's per-member state.

use smallvec::SmallVec;

/// The number of entries stored inline: the members of a group without a membership change.
const INLINE: usize = 3;

/// A vector sorted by key. A node reads thousands of these per second, each with a cold cache, so a pointer to a tree
/// node would cost more than the lookup.
#[derive(Clone, Debug)]
pub struct SmallMap<K, V>(SmallVec<[(K, V); INLINE]>);

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self(SmallVec::new())
    }
}

impl<K: Ord + Copy, V: Copy> SmallMap<K, V> {
    /// The value of `key`.
    pub fn get(&self, key: K) -> Option<V> {
        self.iter().find(|(existing, _)| *existing == key).map(|(_, value)| value)
    }

    /// The value of `key`, after inserting `first` if it had none.
    pub fn entry(&mut self, key: K, first: V) -> &mut V {
        let at = self.0.partition_point(|(existing, _)| *existing < key);
        if self.0.get(at).is_none_or(|(existing, _)| *existing != key) {
            self.0.insert(at, (key, first));
        }
        &mut self.0[at].1
    }

    /// Sets the value of `key`.
    pub fn insert(&mut self, key: K, value: V) {
        *self.entry(key, value) = value;
    }

    /// Removes the entries whose value `keep` rejects.
    pub fn retain(&mut self, keep: impl Fn(V) -> bool) {
        self.0.retain(|(_, value)| keep(*value));
    }

    /// In key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (K, V)> + '_ {
        self.0.iter().copied()
    }
}

impl<K: Ord + Copy, V: Copy> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        entries.into_iter().for_each(|(key, value)| map.insert(key, value));
        map
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_btree_map(steps in prop::collection::vec((0..3u8, 0..8u8, any::<u8>()), 0..40)) {
            let (mut small, mut tree) = (SmallMap::default(), BTreeMap::new());
            for (step, key, value) in steps {
                match step {
                    0 => {
                        small.insert(key, value);
                        tree.insert(key, value);
                    }
                    1 => prop_assert_eq!(*small.entry(key, value), *tree.entry(key).or_insert(value)),
                    _ => {
                        small.retain(|kept| kept > value / 4);
                        tree.retain(|_, kept| *kept > value / 4);
                    }
                }
                prop_assert_eq!(small.get(key), tree.get(&key).copied());
                prop_assert!(small.iter().eq(tree.clone()));
            }
        }
    }
}
