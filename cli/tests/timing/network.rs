//! The network faults that no built-in chaos plan covers. Needs root and iproute2.

use quorate_chaos::cluster::fault::Injection;
use quorate_chaos::cluster::network::{self, Cut};
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_proto::v1::FailoverPhase;

use crate::common::{binary, eventually, runtime, skip};
use crate::load::{audit, client, start_load, wait_for_acks, MAX_GAP};

const TOPIC: &str = "cut";

fn another_leader_takes_over_after(cut: Cut) {
    if let Some(reason) = network::unavailable() {
        return skip(&reason);
    }
    // The namespace belongs to the thread that enters it, and the test harness may reuse its own.
    let test = std::thread::spawn(move || {
        network::enter().expect("a network namespace");
        let cluster = Cluster::start_on_networks(binary(), "never").unwrap_or_else(|e| panic!("{e}"));
        runtime().block_on(async {
            let (load, from) = start_load(&cluster, TOPIC, 1, 500.0).await;
            wait_for_acks(&load).await;
            let client = client(&cluster).await;
            let before = ClusterView::new(&client).wait_healthy(TOPIC, 0).await.expect("a healthy partition");
            let fault = Injection::Cut(before.leader_id(), cut);
            fault.inject(Some(&cluster)).expect("the cut");
            eventually("the record of a failover", async || {
                let records =
                    client.admin().unstable().list_failovers(50).await.map(|list| list.failovers).unwrap_or_default();
                let ours =
                    records.iter().filter(|record| record.raft_group_id == before.raft_group_id && !record.withdrawn);
                let mut replaced = ours.filter(|record| record.old_leader_node == before.leader_id());
                replaced.any(|record| record.phases.iter().any(|phase| phase.name() == FailoverPhase::Elected))
            })
            .await;
            wait_for_acks(&load).await;
            let gap = load.tracker.stats().timeline.longest_gap().length();
            fault.undo(Some(&cluster)).expect("the link returns");
            assert!(gap < MAX_GAP, "{gap:?}");
            audit(&cluster, TOPIC, &from, load.stop().await.expect("the load stops")).await;
        });
    });
    test.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

#[test]
#[ignore = "long: needs root"]
fn a_leader_whose_outgoing_packets_are_dropped_is_replaced() {
    let _exclusive = crate::exclusive();
    another_leader_takes_over_after(Cut::Outgoing);
}

#[test]
#[ignore = "long: needs root"]
fn a_leader_that_is_cut_off_from_the_observers_is_replaced() {
    let _exclusive = crate::exclusive();
    another_leader_takes_over_after(Cut::Observers);
}
