//! A producer belongs to the principal that first used it (A3).

use quorate_proto::ids::ProducerSession;

use super::*;

const PRODUCER: ProducerId = ProducerId(1);

fn apply_by(state_machine: &mut Partition, batches: &[(&'static str, Bytes)]) -> Vec<BatchOutcome> {
    let mut builder = EntryBuilder::new();
    for (principal, batch) in batches {
        builder.push(BatchMeta { principal: Bytes::from(*principal), ..BatchMeta::default() }, batch.clone());
    }
    let entry = EntryView::parse(builder.finish(EntryTime::from(LogTime(T0)))).unwrap();
    state_machine.apply(state_machine.applied().0.next(), Term(3), &entry).unwrap().outcomes
}

fn publish_by(state_machine: &mut Partition, principal: &'static str, batch: Bytes) -> BatchOutcome {
    apply_by(state_machine, &[(principal, batch)]).remove(0)
}

fn one(session: u32, epoch: u32, sequence: u64) -> Bytes {
    batch((PRODUCER.with_session(ProducerSession(session)).0, epoch, sequence), &[plain("x")])
}

fn admit(state_machine: &Partition, principal: &str, batch: &Bytes, in_flight: &InFlight) -> Admission {
    state_machine.admit_as(&header(batch), principal.as_bytes(), in_flight)
}

#[test]
fn another_principal_cannot_write_fence_take_over_or_get_a_receipt() {
    let mut state_machine = partition();
    publish_by(&mut state_machine, "alice", one(1, 0, 0)).unwrap();
    let before = state_machine.producer(PRODUCER);
    // The next batch, a duplicate, a gap, a new epoch, a new session and an old one.
    for attempt in [one(1, 0, 1), one(1, 0, 0), one(1, 0, 9), one(1, 1, 0), one(2, 0, 0), one(0, 0, 0)] {
        let refused = refusal(publish_by(&mut state_machine, "mallory", attempt.clone()));
        assert_eq!((refused.reason, refused.expected_sequence), (Reason::Forbidden, None));
        assert!(refused.is_definite() && refused.message.contains("belongs to alice"), "{refused}");
        assert_eq!(admit(&state_machine, "mallory", &attempt, &InFlight::new()), Admission::Refuse(refused));
    }
    assert_eq!((state_machine.producer(PRODUCER), state_machine.high_watermark()), (before, Offset(1)));
    publish_by(&mut state_machine, "alice", one(1, 0, 1)).unwrap();
}

#[test]
fn the_log_order_decides_between_two_first_users() {
    let outcomes = apply_by(&mut partition(), &[("alice", one(1, 0, 0)), ("mallory", one(2, 0, 0))]);
    let reasons: Vec<_> = outcomes.into_iter().map(|outcome| outcome.err().map(|refusal| refusal.reason)).collect();
    assert_eq!(reasons, [None, Some(Reason::Forbidden)]);
}

#[test]
fn the_owner_outlasts_new_sessions_and_a_checkpoint() {
    let mut state_machine = partition();
    publish_by(&mut state_machine, "alice", one(1, 0, 0)).unwrap();
    publish_by(&mut state_machine, "alice", one(2, 0, 0)).unwrap();
    let restored = Partition::restore("default/orders/0", &state_machine.state_bytes(), []).unwrap();
    assert_eq!(restored.check_owner(PRODUCER, b"alice"), Ok(()));
    assert_eq!(restored.check_owner(PRODUCER, b"alice2").unwrap_err().reason, Reason::Forbidden);
}

#[test]
fn anonymous_principals_own_nothing_and_are_not_checked() {
    let mut state_machine = partition();
    publish_by(&mut state_machine, "anonymous@10.0.0.1", one(1, 0, 0)).unwrap();
    publish_by(&mut state_machine, "anonymous@10.0.0.2", one(2, 0, 0)).unwrap();
    assert!(state_machine.state().producers[0].owner.is_empty());
    // The cluster becomes secure, and then plaintext again.
    publish_by(&mut state_machine, "alice", one(2, 0, 1)).unwrap();
    publish_by(&mut state_machine, "anonymous@10.0.0.1", one(3, 0, 0)).unwrap();
    assert_eq!(refusal(publish_by(&mut state_machine, "mallory", one(4, 0, 0))).reason, Reason::Forbidden);
}

#[test]
fn a_batch_in_flight_cannot_be_fenced_before_its_owner_is_applied() {
    let (state_machine, mut in_flight) = (partition(), InFlight::new());
    in_flight.add(&header(&one(1, 0, 0)), b"alice");
    let hostile = admit(&state_machine, "mallory", &one(1, 7, 0), &in_flight);
    assert!(matches!(hostile, Admission::Refuse(refusal) if refusal.reason == Reason::Busy));
    assert_eq!(admit(&state_machine, "alice", &one(1, 0, 1), &in_flight), Admission::Append);
}

#[test]
fn an_expired_producer_is_free_for_any_principal() {
    let mut state_machine = partition();
    publish_by(&mut state_machine, "alice", one(1, 0, 0)).unwrap();
    apply_at(&mut state_machine, LogTime(T0 + 8 * 24 * HOUR), &[batch((2, 0, 0), &[plain("later")])]);
    publish_by(&mut state_machine, "bob", one(2, 0, 0)).unwrap();
}
