//! Session timeouts of consumer groups, with members that are real processes.

use std::time::Duration;

use quorate_chaos::cluster::process::{ProcessId, Signal};
use quorate_chaos::cluster::Cluster;
use quorate_chaos::group::{self, Behaviour, EventKind, MemberNo};
use quorate_client::admin::{NodeHealth, NodeRole, NodeStatus};
use quorate_proto::groups::SESSION_TIMEOUT;

use crate::common::group::{GroupTest, GROUP};
use crate::common::{binary, cluster, eventually, runtime};

#[test]
fn a_stopped_member_is_replaced_after_3_s_is_fenced_when_it_wakes_and_rejoins() {
    let _exclusive = crate::exclusive();
    let (cluster, sleeper) = (cluster(), MemberNo(1));
    // It always has records whose acks it will send after waking up.
    let slow = Behaviour { processing: Duration::from_secs(2), ..Behaviour::default() };
    runtime().block_on(async {
        let mut test = GroupTest::start(&cluster, 2, &[slow, Behaviour::default()]).await;
        let delivered =
            test.wait_for("a delivery", |event| event.member == sleeper && event.delivery().is_some()).await;
        let (held, process) = (*delivered.delivery().unwrap(), test.group.pid(sleeper).unwrap());
        process.signal(Signal::STOP).unwrap();
        let stopped = group::now();

        let is_held = |record: &group::Handout| record.index == held.index;
        let taken = test.wait_for("the takeover", |e| e.member != sleeper && e.delivery().is_some_and(is_held)).await;
        let takeover = taken.at - stopped;
        // Its last heartbeat was up to 500 ms before the signal.
        assert!((Duration::from_secs(2)..Duration::from_secs(5)).contains(&takeover), "{takeover:?}");

        process.signal(Signal::CONT).unwrap();
        test.wait_for("STALE_MEMBER", |event| event.kind == EventKind::Fenced(held)).await;
        test.wait_for("the loss", |event| event.kind == EventKind::Lost(held.partition)).await;
        let epoch = taken.delivery().unwrap().epoch;
        let is_new = |kind: &EventKind| matches!(kind, EventKind::Delivered(record) if record.epoch > epoch);
        test.wait_for("the rejoin", |event| event.member == sleeper && is_new(&event.kind)).await;
        test.audit().await;
    });
}

#[test]
#[ignore = "long: repeated faults"]
fn killing_or_pausing_the_observer_leader_changes_no_grant() {
    let _exclusive = crate::exclusive();
    let cluster = Cluster::start_with(binary(), "1s").unwrap_or_else(|e| panic!("{e}"));
    runtime().block_on(async {
        let mut test = GroupTest::start(&cluster, 6, &[Behaviour::default(); 3]).await;
        let admin = test.client.admin();
        let grants = async || {
            let owners = test.group.wait_until_stable().await.expect("a stable group");
            (owners, admin.describe_group(GROUP).await.expect("the group").description.epoch)
        };
        let before = grants().await;
        for signal in [Signal::KILL, Signal::STOP] {
            let observers = async || test.view.nodes().await.unwrap_or_default();
            eventually("all nodes", async || {
                observers().await.iter().filter(|node| node.health == NodeHealth::Up).count() == 6
            })
            .await;
            let leader = observers()
                .await
                .into_iter()
                .find(|node| node.role == NodeRole::Observer && node.state == NodeStatus::Leader);
            let leader = leader.expect("an observer leader");
            ProcessId(leader.pid).signal(signal).unwrap();
            let replaced = async || {
                observers().await.iter().any(|node| node.state == NodeStatus::Leader && node.pid != leader.pid)
            };
            eventually("a new observer leader", replaced).await;
            // By then the new leader would have removed a member that had not found it.
            let timed_out = group::now() + SESSION_TIMEOUT + Duration::from_millis(500);
            test.wait_for("a late ack", |event| event.at > timed_out && matches!(event.kind, EventKind::Acked(_)))
                .await;
            if signal == Signal::STOP {
                // It wakes up as a leader whose members have all been silent.
                ProcessId(leader.pid).signal(Signal::CONT).unwrap();
                eventually("its return", async || observers().await.iter().all(|node| node.health == NodeHealth::Up))
                    .await;
            }
            assert_eq!(grants().await, before, "{signal:?}");
        }
        let lost = test.group.events().iter().find(|event| matches!(event.kind, EventKind::Lost(_))).cloned();
        assert_eq!(lost, None);
        let audit = test.audit().await;
        assert_eq!((audit.redelivered, audit.fenced), (0, 0));
    });
}
