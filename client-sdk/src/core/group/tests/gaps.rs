//! Gaps in the offsets (protocol R3).

use super::*;

const GAP: u64 = 1 << 32;

#[test]
fn a_final_gap_is_acknowledged_even_if_its_first_commit_is_refused() {
    let mut rig = Rig::new(config(), &["ab"]);
    let all = rig.take_all();
    rig.ack_all(all);
    rig.partitions[0].skip(GAP);
    rig.partitions[0].refusals = 1;
    assert!(rig.next().is_none());
    rig.pass(SECOND);
    assert_eq!((rig.progress().offset, rig.partitions[0].refusals), (Some(2 + GAP), 0));
}

#[test]
fn a_gap_does_not_acknowledge_the_records_around_it() {
    let mut rig = Rig::new(config(), &["a"]);
    rig.partitions[0].skip(GAP);
    rig.partitions[0].append(["b"], 1);
    assert_eq!(offsets(&rig.take_all()), [0, 1 + GAP]);
    rig.crash();
    let again = rig.take_all();
    assert_eq!(offsets(&again), [0, 1 + GAP]);
    rig.ack_all(again);
    assert_eq!(rig.progress().offset, Some(2 + GAP));
}

#[test]
fn a_requeued_record_that_is_gone_is_reported_and_not_replaced_by_the_next() {
    // The model has four ways to answer a fetch in a gap.
    for earlier_batches in 0..4 {
        let mut rig = Rig::new(config(), &[""]);
        (0..earlier_batches + 2).for_each(|_| rig.partitions[0].append(["a"], 1));
        let all = rig.take_all();
        rig.ack_all(all);
        rig.progress().requeued.insert(earlier_batches);
        rig.partitions[0].remove(earlier_batches);
        rig.pass(2 * SECOND);
        assert_eq!(rig.error(), Some(Reason::OffsetOutOfRange));
        assert!(rig.next().is_none() && rig.progress().requeued.is_empty());
    }
}

#[test]
fn a_record_that_crashes_its_consumers_is_counted_behind_a_gap() {
    let mut rig = Rig::new(config(), &[""]);
    rig.run();
    rig.partitions[0].skip(GAP);
    rig.partitions[0].append(["a"], 1);
    for _ in 0..2 {
        rig.crash();
        rig.run();
    }
    let _delivery = rig.take();
    assert_eq!(rig.partitions[0].progress.attempts, [(GAP, 1)].into());
}
