//! Plans on layouts that are written by hand or drawn from a seed.

use std::collections::BTreeSet;

use super::*;

fn nodes(domains: &str) -> Vec<Node> {
    let node = |(index, domain): (usize, char)| Node {
        id: NodeId(index as u64),
        name: format!("node-{index}"),
        fault_domain: domain.to_string(),
        role: Role::Active,
        free_keys: u64::MAX / 2,
        free_bytes: u64::MAX / 2,
    };
    domains.chars().enumerate().map(node).collect()
}

/// The first node leads.
fn partition(number: usize, topic: usize, nodes: [usize; 3]) -> Partition {
    let (group, leader) = (RaftGroupId(number as u64), Some(nodes[0]));
    Partition {
        group,
        topic,
        nodes: nodes.to_vec(),
        leader,
        pin: None,
        keys: 1,
        bytes: 100,
        too_small: Vec::new(),
        idle: true,
    }
}

/// Two topics of six partitions on the first three nodes, all led by the first.
fn piled() -> Vec<Partition> {
    (0..12).map(|number| partition(number, number / 6, [0, 1, 2])).collect()
}

fn run_to_the_end(layout: &mut Layout) -> usize {
    let moves = std::iter::from_fn(|| layout.next_replica_move()).take(10_000).count();
    let handoffs = std::iter::from_fn(|| layout.next_leader_move()).take(10_000).count();
    assert!(moves < 10_000 && handoffs < 10_000, "the plan ends");
    for partition in &layout.partitions {
        let domains: BTreeSet<_> = partition.nodes.iter().map(|node| &layout.nodes[*node].fault_domain).collect();
        assert_eq!(domains.len(), 3, "{partition:?}");
        assert!(partition.leader.is_some_and(|leader| partition.nodes.contains(&leader)), "{partition:?}");
    }
    moves
}

fn counts(layout: &Layout, load: &Load) -> Vec<usize> {
    (0..layout.nodes.len()).map(|node| load.count(node)).collect()
}

#[test]
fn three_new_nodes_get_half_of_every_topic_with_the_fewest_moves() {
    for domains in ["abcdef", "abcabc"] {
        let mut layout = Layout::new(nodes(domains), piled());
        assert_eq!(run_to_the_end(&mut layout), 18);
        assert_eq!(counts(&layout, &layout.replicas), [6; 6]);
        assert_eq!(counts(&layout, &layout.leaders), [2; 6]);
        assert!((1..6).all(|node| layout.replicas.topic_excess(0, node, 0).abs() <= 1), "{layout:?}");
    }
}

#[test]
fn a_new_node_takes_replicas_only_where_the_fault_domains_allow() {
    let mut layout = Layout::new(nodes("abca"), piled());
    run_to_the_end(&mut layout);
    assert_eq!(counts(&layout, &layout.replicas), [6, 12, 12, 6]);
    assert_eq!(counts(&layout, &layout.leaders), [3; 4]);
}

#[test]
fn a_pin_keeps_the_replica_and_the_leader_in_place() {
    let pinned = piled().into_iter().map(|partition| Partition { pin: Some(0), ..partition });
    let mut layout = Layout::new(nodes("abcdef"), pinned.collect());
    run_to_the_end(&mut layout);
    assert_eq!((layout.replicas.count(0), layout.leaders.count(0)), (12, 12));
    assert!(counts(&layout, &layout.replicas)[1..].iter().all(|count| (4..=5).contains(count)));
}

#[test]
fn leaders_pass_through_a_third_node_if_the_extremes_share_no_partition() {
    // Node 0 leads two and node 3 none. Nodes 1, 2 and 4 lead one each.
    let members = [[0, 1, 2], [0, 1, 2], [1, 3, 4], [2, 0, 1], [4, 0, 1]];
    let partitions = members.into_iter().enumerate().map(|(number, nodes)| partition(number, 0, nodes));
    let mut layout = Layout::new(nodes("abcde"), partitions.collect());
    assert_eq!(std::iter::from_fn(|| layout.next_leader_move()).count(), 2);
    assert_eq!(counts(&layout, &layout.leaders), [1; 5]);
}

#[test]
fn a_removal_is_refused_if_the_other_nodes_cannot_hold_the_keys() {
    let mut all = nodes("abcd");
    (all[0].role, all[3].free_keys) = (Role::Leaving, 10);
    let refusal = Layout::new(all.clone(), piled()).preview().expect_err("two replicas too many");
    assert!(refusal.message.starts_with("2 of its replicas fit on no other node"), "{refusal}");
    all[3].free_keys = 12;
    let preview = Layout::new(all, piled()).preview().expect("they fit");
    let after: Vec<_> = preview.nodes.iter().map(|node| (node.replicas_after, node.leaders_after)).collect();
    assert_eq!((preview.moves, after), (12, vec![(0, 0), (12, 4), (12, 4), (12, 4)]));
}

#[test]
fn random_layouts_end_even_within_each_fault_domain() {
    let mut state = 1_u64;
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    };
    for _ in 0..300 {
        let extra: String = (0..below(6)).map(|_| char::from(b'a' + below(5) as u8)).collect();
        let partitions = (0..1 + below(40)).map(|number| {
            let first = below(3);
            partition(number, number % 3, [first, (first + 1) % 3, (first + 2) % 3])
        });
        let mut layout = Layout::new(nodes(&format!("abc{extra}")), partitions.collect());
        run_to_the_end(&mut layout);
        for (one, other) in (0..layout.nodes.len()).flat_map(|one| (0..one).map(move |other| (one, other))) {
            let same_domain = layout.nodes[one].fault_domain == layout.nodes[other].fault_domain;
            assert!(!same_domain || layout.replicas.count(one).abs_diff(layout.replicas.count(other)) <= 1);
        }
    }
}

#[test]
fn a_removal_is_refused_unless_all_replicas_together_fit_on_the_remaining_disks() {
    let moves = |free_bytes| {
        let mut nodes = nodes("abcd");
        nodes[0].role = Role::Leaving;
        nodes[3].free_bytes = free_bytes;
        Layout::new(nodes, piled()).preview().map(|preview| preview.moves).map_err(|refusal| refusal.reason)
    };
    assert_eq!([moves(1_200), moves(1_199)], [Ok(12), Err(Reason::RefusedUnsafe)]);
}
