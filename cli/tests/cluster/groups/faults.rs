//! Members that are real processes join, leave and crash. Faults with time limits are in `timing`.

use std::time::Duration;

use quorate_chaos::cluster::ClusterView;
use quorate_chaos::group::{Behaviour, EventKind};
use quorate_client::core::group::dead_letter::DeadLetter;
use quorate_client::{PartitionNo, StartAt};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::common::group::{GroupTest, GROUP, TOPIC};
use crate::common::{cluster, eventually, runtime};

/// Runs 20 members. In each round some are killed, leave or join, and then a partition leader is killed.
///
/// `SEED` repeats the choices of an earlier run, but not its timing.
fn churn(partitions: u32, rounds: u32) {
    const MEMBERS: usize = 20;
    const STEPS: u32 = 8;
    let seed = std::env::var("SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("SEED is a number"));
    println!("SEED={seed}");
    let (cluster, mut random) = (cluster(), StdRng::seed_from_u64(seed));
    // Slow enough that most killed members leave a record unprocessed.
    let behaviour = Behaviour { processing: Duration::from_millis(600), ..Behaviour::default() };
    runtime().block_on(async {
        let mut test = GroupTest::start(&cluster, partitions, &[behaviour; MEMBERS]).await;
        let group = &test.group;
        let first = test.wait_for("a delivery", |event| event.delivery().is_some()).await;
        assert!(group.kill(first.member));
        for round in 1..=rounds {
            for _ in 0..STEPS {
                let members = group.members();
                let member = *members.choose(&mut random).expect("a member");
                if members.len() < random.random_range(MEMBERS - 4..=MEMBERS) {
                    group.join(behaviour).expect("the binary runs");
                } else if random.random_bool(0.6) {
                    assert!(group.kill(member), "{member} exited by itself");
                } else {
                    group.leave(member);
                }
                tokio::time::sleep(Duration::from_millis(random.random_range(0..300))).await;
            }
            kill_leader(&test.view, random.random_range(0..partitions)).await;
            println!("round {round} of {rounds}: {} members", group.members().len());
        }
        let owners = group.wait_until_stable().await.expect("a stable group");
        let shares = group.members().into_iter().map(|m| owners.values().filter(|(owner, _)| *owner == m).count());
        assert!(shares.clone().max() <= shares.min().map(|fewest| fewest + 1), "unbalanced: {owners:?}");
        assert!(test.audit().await.redelivered > 0, "no kill interrupted a delivery");
    });
}

async fn kill_leader(view: &ClusterView, partition: u32) {
    for _ in 0..100 {
        // The previous victim must be back, so that a majority survives.
        view.wait_healthy(TOPIC, partition).await.expect("a healthy partition");
        let leader = view.leader(TOPIC, partition).await.expect("a leader");
        // The observers may still name the previous victim's process.
        if view.pid("server", leader).await.expect("a process").kill().is_ok() {
            return;
        }
    }
    panic!("the leader of partition {partition} has no running process");
}

#[test]
#[ignore = "long: repeated faults"]
fn twenty_members_join_leave_and_die_while_leaders_are_killed() {
    churn(10, 3);
}

#[test]
#[ignore = "long: hundreds of faults"]
fn twenty_members_join_leave_and_die_through_twenty_leader_kills() {
    churn(24, 20);
}

#[test]
fn a_record_that_crashes_every_consumer_is_dead_lettered_exactly_once() {
    const POISON: u64 = 30;
    let cluster = cluster();
    let behaviour = Behaviour { crash_on: Some(POISON), max_deliveries: 3, ..Behaviour::default() };
    runtime().block_on(async {
        let mut test = GroupTest::start(&cluster, 1, &[behaviour; 2]).await;
        test.wait_for("the first crash", |event| event.delivery().is_some_and(|record| record.index == POISON)).await;
        let ledger = test.stop_load().await;
        let admin = test.client.admin();
        eventually("the group to catch up", async || {
            // Like a supervisor, replace each member that dies.
            if test.group.members().len() < 2 {
                test.group.join(behaviour).expect("the binary runs");
            }
            admin.group_lag(GROUP).await.ok() == Some(0)
        })
        .await;
        let (audit, findings) = test.group.finish(&ledger, Some(0)).await;
        assert!(audit.violations(false).is_empty() && audit.unprocessed == 1, "{audit:?}\n{findings:#?}");
        let is_crash = |kind: &EventKind| matches!(kind, EventKind::Delivered(record) if record.index == POISON);
        let crashes = test.group.events().iter().filter(|event| is_crash(&event.kind)).count();
        // Until the group suspects a crash loop, a delivery can end before it is counted.
        assert!(crashes >= 3, "{crashes} crashes");

        let topic = format!("dlq/{GROUP}");
        let end = test.client.list_offset(&topic, PartitionNo(0), StartAt::Latest).await.expect("the topic exists");
        assert_eq!(end.get(), 1, "the number of dead letters");
        let mut reader = test.client.consumer(topic).start_at(StartAt::Earliest).build().await.expect("a reader");
        let letter = DeadLetter::parse(&reader.next().await.expect("a record").expect("readable")).expect("a letter");
        assert_eq!((letter.offset.get(), letter.attempts), (POISON, 3));
    });
}
