//! Every limit stops new records, says so, and can be lifted again.

use super::*;

fn assert_stalls(rig: &mut Rig, reason: StallReason) {
    rig.pass(SECOND);
    assert!(rig.take_events().contains(&GroupEvent::Stalled { partition: P0, reason }), "{reason}");
}

/// Acknowledges everything that arrives within a minute.
fn assert_completes(rig: &mut Rig) {
    for _ in 0..60 {
        while let Some(delivery) = rig.next() {
            rig.ack(delivery.unwrap());
        }
        rig.pass(SECOND);
    }
    assert!(rig.partitions.iter().all(|partition| partition.progress.offset == Some(partition.high())));
    assert_eq!(rig.core.buffered_bytes(), 0);
}

#[test]
fn max_unacked_limits_the_outstanding_deliveries() {
    let mut rig = Rig::new(GroupConfig { max_unacked: 2, ..config() }, &["abc"]);
    let deliveries = rig.take_all();
    assert_eq!(offsets(&deliveries), [0, 1]);
    assert_stalls(&mut rig, StallReason::MaxUnacked);
    rig.ack_all(deliveries);
    assert_eq!(rig.take_events(), [GroupEvent::Resumed { partition: P0 }]);
    assert_completes(&mut rig);
}

#[test]
fn a_nack_beyond_the_limit_fails_but_its_record_is_retried_in_order() {
    let mut rig = Rig::new(config(), &[&format!("{}aa", "-".repeat(255))]);
    let deliveries: Vec<_> = (0..256).map(|_| rig.take()).collect();
    let nacks: Vec<_> = deliveries.into_iter().map(|delivery| rig.nack(delivery, 5 * SECOND)).collect();
    assert_eq!((rig.outcome(&nacks[254]), rig.outcome(&nacks[255])), (Some(Ok(())), Some(Err(Reason::LimitExceeded))));
    assert_stalls(&mut rig, StallReason::FailedRecords);
    rig.pass(4 * SECOND);
    let retries = rig.take_all();
    assert_eq!(offsets(&retries), (0..256).collect::<Vec<_>>());
    rig.ack_all(retries);
    assert_completes(&mut rig);
}

#[test]
fn a_record_can_be_dead_lettered_while_all_stored_failures_wait_behind_it() {
    let mut rig = Rig::new(GroupConfig { max_deliveries: 2, ..config() }, &[&"a".repeat(300)]);
    for delivery in rig.take_all().into_iter().rev() {
        rig.nack(delivery, Duration::ZERO);
    }
    let first = rig.take();
    rig.nack(first, Duration::ZERO);
    assert_completes(&mut rig);
    assert_eq!(rig.dead_letters.len(), 1);
}

#[test]
fn a_commit_that_exceeds_a_limit_loses_its_nacks_but_not_its_acknowledgements() {
    let mut rig = Rig::new(config(), &["ab"]);
    let [first, second] = [rig.take(), rig.take()];
    rig.partitions[0].refusals = 3;
    let (nack, ack) = (rig.nack(first, SECOND), rig.ack(second));
    rig.pass(SECOND);
    assert_eq!((rig.outcome(&nack), rig.outcome(&ack)), (Some(Err(Reason::LimitExceeded)), Some(Ok(()))));
    assert!(!rig.progress().needs_delivery(1));
    assert_completes(&mut rig);
}

#[test]
fn at_most_ten_thousand_records_are_unacknowledged() {
    let mut rig = Rig::new(config(), &[&format!("{}b", "a".repeat(10_000))]);
    let first = rig.take();
    rig.nack(first, 5 * SECOND);
    assert!(rig.next().is_none());
    assert_stalls(&mut rig, StallReason::HeldRecords);
    assert_completes(&mut rig);
}

#[test]
fn delivery_stops_while_commits_do_not_succeed() {
    let mut rig = Rig::new(config(), &[&"-".repeat(25_000)]);
    rig.run();
    rig.stuck = is_commit;
    while let Some(delivery) = rig.next() {
        rig.ack(delivery.unwrap());
    }
    assert_stalls(&mut rig, StallReason::Uncommitted);
    rig.stuck = |_| false;
    assert_completes(&mut rig);
}

#[test]
fn held_records_of_one_partition_leave_memory_for_the_others() {
    let mut rig = Rig::new(GroupConfig { buffer_bytes: 100_000, ..config() }, &["a", ""]);
    let first = rig.take();
    rig.nack(first, 5 * SECOND);
    (0..100).for_each(|_| rig.partitions[0].append(["a"], 5_000));
    assert!(rig.next().is_none());
    assert_stalls(&mut rig, StallReason::HeldBytes);
    assert!(rig.core.buffered_bytes() < 50_000);
    rig.partitions[1].append(["b"], 5_000);
    let other = rig.take();
    rig.ack(other);
    assert_completes(&mut rig);
}

#[test]
fn prefetching_is_limited_in_total_and_paused_partitions_yield_their_memory() {
    let mut rig = Rig::new(GroupConfig { buffer_bytes: 100_000, ..config() }, &[""; 20]);
    rig.run();
    for partition in &mut rig.partitions {
        (0..3).for_each(|_| partition.append(["a"], 30_000));
    }
    rig.run();
    assert!((50_000..81_000).contains(&rig.core.buffered_bytes()), "{}", rig.core.buffered_bytes());
    (0..19).for_each(|number| rig.core.set_paused(rig.now, PartitionNo(number), true));
    let last = rig.take_all();
    assert_eq!((offsets(&last), last[0].record().partition), (vec![0, 1, 2], PartitionNo(19)));
    rig.ack_all(last);
    (0..19).for_each(|number| rig.core.set_paused(rig.now, PartitionNo(number), false));
    assert_completes(&mut rig);
}
