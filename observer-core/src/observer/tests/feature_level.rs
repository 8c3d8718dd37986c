//! Tests of the feature level. A new cluster starts at the highest common level; an upgrade waits for an operator.

use quorate_consensus::rule::Rule;
use quorate_proto::entry::FIRST_LEVEL;

use super::harness::{hello, TestCluster};
use super::*;
use crate::observer::event::AdminRequest;

/// The level of a hypothetical next release.
const NEXT_LEVEL: FeatureLevel = FeatureLevel(FIRST_LEVEL.0 + 1);

fn upgrade_observers(cluster: &mut TestCluster) {
    cluster.cores.values_mut().for_each(|core| core.config_mut().me.feature_level = NEXT_LEVEL);
}

/// Restarts a node with a version that supports `level`.
fn restart_node(cluster: &mut TestCluster, node: u64, incarnation: u64, level: FeatureLevel) {
    cluster.disconnect(NodeId(node), true);
    cluster.run(MS(50));
    cluster.nodes.get_mut(&NodeId(node)).expect("known").hello =
        Hello { feature_level: level, ..hello(node, incarnation) };
    cluster.connect(NodeId(node));
    cluster.run(MS(500));
}

#[test]
fn a_new_cluster_starts_at_the_highest_common_level() {
    let _disabled = Rule::KnownFeatureLevel.disable();
    let mut cluster = TestCluster::new();
    upgrade_observers(&mut cluster);
    cluster.nodes.values_mut().for_each(|node| node.hello.feature_level = NEXT_LEVEL);
    cluster.start(1);
    assert_eq!(cluster.directory().feature_level(), NEXT_LEVEL);
    assert_eq!(cluster.directory().assignments_for(NodeId(1)).feature_level, NEXT_LEVEL);
}

#[test]
fn an_upgrade_can_be_rolled_back_until_an_operator_finalizes_it() {
    let _disabled = Rule::KnownFeatureLevel.disable();
    let mut cluster = TestCluster::serving(1);
    upgrade_observers(&mut cluster);
    cluster.run(MS(500));
    restart_node(&mut cluster, 1, 2, NEXT_LEVEL);
    let ticket = cluster.send_admin(&AdminRequest::Finalize);
    let refusal = cluster.admin[&ticket].clone().expect_err("two nodes are older");
    assert_eq!(refusal.reason, Reason::RefusedUnsafe);
    assert!(
        refusal.message.contains("n2") && refusal.message.contains("n3") && !refusal.message.contains("n1"),
        "{refusal}"
    );
    restart_node(&mut cluster, 1, 3, FIRST_LEVEL);
    assert_eq!(cluster.directory().node(NodeId(1)).expect("known").registration.feature_level, FIRST_LEVEL, "undone");
    for node in 1..=3 {
        restart_node(&mut cluster, node, 4, NEXT_LEVEL);
    }
    assert_eq!(cluster.directory().feature_level(), FIRST_LEVEL, "the level is not raised automatically");
    let ticket = cluster.send_admin(&AdminRequest::Finalize);
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_ok());
    assert_eq!(cluster.directory().feature_level(), NEXT_LEVEL);
    assert_eq!(
        quorate_consensus::directory::Directory::decode(&cluster.directory().encode()).expect("reads").feature_level(),
        NEXT_LEVEL
    );
    // A rollback is now refused.
    cluster.sent.clear();
    restart_node(&mut cluster, 1, 5, FIRST_LEVEL);
    let refused = |message: &SessionDown| match message {
        SessionDown::Refused { reason, fatal: true, .. } => reason.contains("UNSUPPORTED_VERSION"),
        _ => false,
    };
    assert!(cluster.sent.iter().any(|(_, _, to, message)| *to == NodeId(1) && refused(message)));
}
