//! The routing of events, and the exchange between two shards. The simulator runs whole nodes with several shards.

use quorate_proto::control::{LeaseResponse, LeaseVerdict, SessionDown, Shard};
use quorate_proto::ids::{NodeId, RaftGroupId, Term};
use quorate_proto::time::{BootTime, LogTime};

use super::{split, ShardExchange};
use crate::node::limits::load::Usage;
use crate::node::peers::Peers;
use crate::node::tests::harness::config;
use crate::node::{NodeEvent, NodeLimits};

#[test]
fn each_lease_verdict_reaches_the_shard_of_its_group_and_no_other() {
    let results: Vec<_> = (2..12).map(|group| (RaftGroupId(group), Term(1), LeaseVerdict::Granted)).collect();
    let (sent, zero) = (BootTime(1), LogTime::ZERO);
    let response = LeaseResponse { sent, cluster_time: zero, steady_time: zero, forward_jump_accepted: zero, results };
    let event = NodeEvent::Session { observer: NodeId(101), message: Box::new(SessionDown::Lease(response.clone())) };
    let mut delivered = Vec::new();
    split(event, 3, |shard, part| {
        let NodeEvent::Session { message, .. } = part else { panic!("{part:?}") };
        let SessionDown::Lease(part) = *message else { panic!("{message:?}") };
        assert!(part.results.iter().all(|(group, ..)| shard.owns(*group)));
        delivered.extend(part.results);
    });
    delivered.sort_by_key(|(group, ..)| *group);
    assert_eq!(delivered, response.results);
}

#[test]
fn a_shard_may_use_the_key_capacity_that_the_others_leave() {
    let now = BootTime(1);
    let mut peers = Peers::new(&config(1, 1, &NodeLimits::default()), now);
    let [mut first, mut second] = [0, 1].map(|index| ShardExchange::new(Shard::new(index, 2).expect("valid"), now));
    assert_eq!(first.key_limit(100), 100);
    for (keys, limit) in [(10, 90), (80, 50)] {
        let due = second.deadline();
        let summary = second.on_tick(Usage { keys, ..Usage::default() }, &mut peers, due).expect("it is due");
        first.on_summary(summary, &mut peers);
        assert_eq!(first.key_limit(100), limit);
    }
}
