//! The sticky assignor (protocol G6).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::ids::MemberId;

/// Returns the member that should own each partition. `current` holds the present owners; one that is not in `members`
/// counts as none.
///
/// The members' partition counts differ by at most one, and no such assignment takes fewer partitions from their
/// owners. Without members, no partition has an owner.
pub(super) fn assign(members: &BTreeSet<MemberId>, current: &[Option<MemberId>]) -> Vec<Option<MemberId>> {
    let mut target = vec![None; current.len()];
    let Some(share) = current.len().checked_div(members.len()) else { return target };
    let mut owned: BTreeMap<MemberId, Vec<usize>> = members.iter().map(|member| (*member, Vec::new())).collect();
    for (partition, owner) in current.iter().enumerate() {
        if let Some(partitions) = owner.and_then(|owner| owned.get_mut(&owner)) {
            partitions.push(partition);
        }
    }
    // The members that own the most may keep one partition more than the others.
    let mut owned: Vec<(MemberId, Vec<usize>)> = owned.into_iter().collect();
    owned.sort_by_key(|(_, partitions)| Reverse(partitions.len()));
    let remainder = current.len() % members.len();
    let mut by_load = BTreeSet::new();
    for (rank, (member, mut partitions)) in owned.into_iter().enumerate() {
        partitions.truncate(share + usize::from(rank < remainder));
        partitions.iter().for_each(|partition| target[*partition] = Some(member));
        by_load.insert((partitions.len(), member));
    }
    for owner in target.iter_mut().filter(|owner| owner.is_none()) {
        let (load, member) = by_load.pop_first().expect("there is a member");
        *owner = Some(member);
        by_load.insert((load + 1, member));
    }
    target
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn member(ids: u128) -> impl Strategy<Value = MemberId> {
        (1..=ids).prop_map(MemberId)
    }

    fn is_balanced(members: &BTreeSet<MemberId>, owners: &[Option<MemberId>]) -> bool {
        let loads: Vec<usize> = members.iter().map(|m| owners.iter().filter(|o| **o == Some(*m)).count()).collect();
        let spread = loads.iter().max().unwrap() - loads.iter().min().unwrap();
        spread <= 1 && loads.iter().sum::<usize>() == owners.len()
    }

    fn kept(current: &[Option<MemberId>], target: &[Option<MemberId>]) -> usize {
        current.iter().zip(target).filter(|(before, after)| before == after).count()
    }

    #[test]
    fn without_members_no_partition_has_an_owner() {
        assert_eq!(assign(&BTreeSet::new(), &[Some(MemberId(1)), None]), [None, None]);
    }

    proptest! {
        #[test]
        fn the_result_is_balanced_and_stable(
            members in btree_set(member(12), 1..10),
            current in vec(proptest::option::of(member(12)), 1..50),
        ) {
            let target = assign(&members, &current);
            prop_assert!(is_balanced(&members, &target));
            prop_assert_eq!(assign(&members, &target), target);
        }

        #[test]
        fn no_balanced_assignment_moves_fewer_partitions(
            members in btree_set(member(4), 1..=3),
            current in vec(proptest::option::of(member(4)), 1..=6),
        ) {
            let mut candidates = vec![Vec::new()];
            for _ in &current {
                let extend = |prefix: &Vec<_>| -> Vec<_> {
                    members.iter().map(|member| [&prefix[..], &[Some(*member)]].concat()).collect()
                };
                candidates = candidates.iter().flat_map(extend).collect();
            }
            let best = candidates.iter().filter(|c| is_balanced(&members, c)).map(|c| kept(&current, c)).max();
            prop_assert_eq!(Some(kept(&current, &assign(&members, &current))), best);
        }

        /// Partitions are released one by one, and the assignor runs after each. That must revoke nothing more.
        #[test]
        fn a_partly_completed_rebalance_takes_nothing_more(
            members in btree_set(member(12), 1..10),
            current in vec((proptest::option::of(member(12)), any::<bool>()), 1..50),
        ) {
            let (current, released): (Vec<_>, Vec<_>) = current.into_iter().unzip();
            let target = assign(&members, &current);
            let partial: Vec<_> =
                (0..target.len()).map(|p| target[p].filter(|_| released[p] || current[p] == target[p])).collect();
            prop_assert_eq!(kept(&partial, &assign(&members, &partial)), partial.iter().flatten().count());
        }
    }
}
