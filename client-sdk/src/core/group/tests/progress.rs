//! Commits, positions and seeks.

use super::*;

#[test]
fn acknowledgements_out_of_order_are_not_delivered_to_the_next_owner() {
    let mut rig = Rig::new(config(), &["abcd"]);
    let mut deliveries = rig.take_all();
    let _unacked = deliveries.remove(1);
    deliveries.reverse();
    rig.ack_all(deliveries);
    rig.crash();
    let again = rig.take_all();
    assert_eq!((offsets(&again), again[0].attempt()), (vec![1], 2));
    rig.ack_all(again);
    assert_eq!(rig.progress().offset, Some(4));
}

#[test]
fn one_commit_is_in_flight_and_the_next_has_everything_since() {
    let mut rig = Rig::new(config(), &["abcd"]);
    let deliveries = rig.take_all();
    rig.stuck = is_commit;
    let mut commits = Vec::new();
    for delivery in deliveries {
        commits.push(rig.ack(delivery));
        assert_eq!(rig.outcome(&commits[0]), None);
    }
    rig.stuck = |_| false;
    assert_eq!(rig.outcome(&commits[3]), Some(Ok(())));
    let acks: Vec<_> = rig.partitions[0].commits.iter().flat_map(|c| &c.acks).map(|a| a.start..a.end).collect();
    assert_eq!(acks, [0..1, 1..4]);
}

#[test]
fn only_records_that_were_handed_out_are_reported_within_100_ms() {
    let mut rig = Rig::new(config(), &["abc"]);
    let _delivery = rig.take();
    rig.pass(millis(100));
    assert_eq!(rig.progress().attempts, [(0, 1)].into());
}

#[test]
fn a_missing_offset_is_reported_once_and_stops_only_its_partition() {
    let mut rig = Rig::new(GroupConfig::default(), &["ab", "c"]);
    rig.partitions[1].progress.offset = Some(0);
    let items: Vec<_> = std::iter::from_fn(|| rig.next()).map(|next| next.map(|d| d.record().partition)).collect();
    assert!(items.len() == 2 && items.contains(&Err(Reason::NoOffset)) && items.contains(&Ok(P1)), "{items:?}");
    rig.pass(5 * SECOND);
    assert_eq!((rig.error(), rig.progress().offset), (None, None));
    rig.core.seek(rig.now, P0, StartAt::Offset(Offset(1)));
    assert_eq!(offsets(&rig.take_all()), [1]);
}

#[test]
fn the_start_position_is_committed_before_anything_is_delivered() {
    let mut rig = Rig::new(GroupConfig { start_at: Some(StartAt::Latest), ..config() }, &["ab"]);
    rig.stuck = is_commit;
    assert_eq!(rig.take_events(), []);
    rig.partitions[0].append(["c"], 1);
    assert!(rig.next().is_none());
    rig.stuck = |_| false;
    assert_eq!((offsets(&rig.take_all()), rig.progress().offset), (vec![2], Some(2)));
}

#[test]
fn retention_that_overtakes_the_group_is_an_error_unless_it_has_a_policy() {
    let mut rig = Rig::new(config(), &["a"]);
    let first = rig.take_all();
    rig.ack_all(first);
    rig.partitions[0].append(["b", "c", "d"], 1);
    rig.partitions[0].low = 3;
    for _running_then_claiming in 0..2 {
        assert_eq!((rig.error(), rig.error(), rig.progress().offset), (Some(Reason::OffsetOutOfRange), None, Some(1)));
        rig.config.on_out_of_range = rig.epoch.gt(&1).then_some(StartAt::Earliest);
        rig.crash();
    }
    assert_eq!(offsets(&rig.take_all()), [3]);
    assert!(rig.events.contains(&GroupEvent::Skipped { partition: P0, from: Offset(1), to: Offset(3) }));
}

#[test]
fn a_seek_ignores_earlier_deliveries_even_if_they_end_while_it_is_in_flight() {
    let mut rig = Rig::new(config(), &["abc"]);
    let [first, second] = [rig.take(), rig.take()];
    rig.pass(SECOND);
    rig.stuck = is_commit;
    let seek = rig.core.seek(rig.now, P0, StartAt::Earliest);
    assert!(rig.next().is_none());
    let during = rig.ack(first);
    rig.stuck = |_| false;
    assert_eq!((rig.outcome(&seek), rig.outcome(&during)), (Some(Ok(())), Some(Ok(()))));
    rig.ack(second);
    let again = rig.take_all();
    assert_eq!((offsets(&again), again[0].attempt()), (vec![0, 1, 2], 1));
    assert!(rig.progress().needs_delivery(0) && rig.progress().needs_delivery(1));
}

#[test]
fn a_seek_beyond_the_end_moves_nothing() {
    let mut rig = Rig::new(config(), &["ab"]);
    let first = rig.take();
    let seek = rig.core.seek(rig.now, P0, StartAt::Offset(Offset(3)));
    assert_eq!(rig.outcome(&seek), Some(Err(Reason::OffsetOutOfRange)));
    rig.ack(first);
    assert_eq!((offsets(&rig.take_all()), rig.progress().offset), (vec![1], Some(1)));
}

#[test]
fn metadata_reaches_the_next_owner() {
    let mut rig = Rig::new(config(), &["a"]);
    rig.run();
    let too_long = rig.core.set_metadata(rig.now, P0, "x".repeat(4_097));
    rig.core.set_metadata(rig.now, P0, "file 7".to_owned());
    assert_eq!(rig.outcome(&too_long), Some(Err(Reason::TooLarge)));
    rig.crash();
    rig.run();
    assert_eq!(rig.core.status()[0].metadata, "file 7");
}

#[test]
fn a_requeued_record_starts_a_new_count_and_a_deleted_one_is_an_error() {
    let mut rig = Rig::new(config(), &["abc"]);
    let all = rig.take_all();
    rig.ack_all(all);
    rig.progress().requeued.extend([0, 1]);
    rig.partitions[0].low = 1;
    rig.pass(2 * SECOND);
    assert_eq!(rig.error(), Some(Reason::OffsetOutOfRange));
    let again = rig.take_all();
    assert_eq!((offsets(&again), again[0].attempt()), (vec![1], 1));
    rig.ack_all(again);
    assert!(rig.progress().requeued.is_empty());
}

#[test]
fn a_busy_partition_does_not_starve_another() {
    let mut rig = Rig::new(config(), &[&"-".repeat(500), "a"]);
    rig.run();
    assert!(rig.take_all().iter().take(100).any(|delivery| delivery.record().partition == P1));
}
