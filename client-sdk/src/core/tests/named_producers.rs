//! Tests of named producers: takeover, and fencing of earlier sessions.

use quorate_proto::hash::named_producer;

use super::super::takeover::{Takeover, TakeoverRequest, TakeoverResponse, TakeoverResult};
use super::model::Partition;
use super::*;

fn serve(partition: &mut Partition, question: TakeoverRequest) -> TakeoverResponse {
    match question {
        TakeoverRequest::Describe(producer) => TakeoverResponse::Described(partition.describe(producer)),
        TakeoverRequest::Fence(batch) => match partition.publish(&batch) {
            Ok(receipt) => TakeoverResponse::FenceCommitted(receipt),
            Err(refusal) => {
                assert_eq!(refusal.reason, Reason::ProducerFenced);
                TakeoverResponse::Superseded
            }
        },
    }
}

fn name() -> ProducerId {
    named_producer(TopicId(7), "gw-3")
}

fn take_over(partition: &mut Partition, mut takeover: Takeover) -> Result<TakeoverResult, Refusal> {
    loop {
        let answer = serve(partition, takeover.request());
        if let Some(taken) = takeover.on_response(&answer)? {
            return Ok(taken);
        }
    }
}

fn core(taken: &TakeoverResult) -> ProducerCore<u64> {
    ProducerCore::new(ProducerConfig::default(), BatchOptions::default(), routes(1, 1, 1), taken.identity(), 11)
}

fn named(taken: &TakeoverResult) -> Harness {
    Harness { core: core(taken), ..Harness::new(ProducerConfig::default()) }
}

fn number(n: u64) -> Record {
    Record::new(n.to_be_bytes().to_vec()).key("k")
}

#[test]
fn a_new_session_learns_the_last_record_and_fences_the_previous_one() {
    let mut partition = Partition::default();
    let first = take_over(&mut partition, Takeover::begin(name())).expect("alone");
    assert_eq!(first.last_record, None);
    let mut dead = named(&first);
    dead.send_record(number(1));
    dead.poll();
    dead.link_up(1);
    let sent = dead.sent();
    let receipt = partition.publish(&sent[0].batch).expect("accepted");
    dead.respond(&sent[0], Ok(receipt));
    dead.send_record(number(2));
    dead.poll();
    let late = dead.sent();

    let second = take_over(&mut partition, Takeover::begin(name())).expect("alone");
    let last = second.last_record.expect("one record");
    assert_eq!((last.offset.0, last.producer, last.sequence.0), (0, first.producer, 0));
    assert_eq!(partition.publish(&late[0].batch).expect_err("late").reason, Reason::ProducerFenced);
    assert_eq!(partition.log, [1], "the fence is invisible to consumers");
    // A session without records does not hide the last record of the one before.
    let third = take_over(&mut partition, Takeover::begin(name())).expect("alone");
    assert_eq!(third.last_record, Some(last));
}

#[test]
fn a_producer_fails_with_producer_fenced_once_its_name_is_taken_over() {
    let mut partition = Partition::default();
    let first = take_over(&mut partition, Takeover::begin(name())).expect("alone");
    let mut harness = named(&first);
    harness.send_record(number(1));
    harness.poll();
    harness.link_up(1);
    let sent = harness.sent();
    let receipt = partition.publish(&sent[0].batch).expect("accepted");
    harness.respond(&sent[0], Ok(receipt));
    take_over(&mut partition, Takeover::begin(name())).expect("later");
    let refused = harness.send_record(number(2));
    harness.poll();
    let behind = harness.send_record(number(3));
    harness.poll();
    let sent = harness.sent();
    let refusal = partition.publish(&sent[0].batch).expect_err("fenced").with_unknown_outcome();
    harness.respond(&sent[0], Err(refusal));
    for record in [refused, behind] {
        let error = harness.outcome(record).expect("ended").expect_err("fenced");
        assert_eq!((error.reason(), error.is_definite()), (Reason::ProducerFenced, true), "{error}");
    }
    let closed = harness.core.send(harness.now, number(4), 9, &mut Vec::new()).expect_err("ended");
    assert_eq!(closed.refusal.reason, Reason::ProducerFenced);
    assert_eq!(harness.core.next_deadline(), None, "nothing is retried");
}

/// Tries every order in which the requests of two processes can reach the partitions.
#[test]
fn exactly_one_of_two_processes_with_the_same_name_wins() {
    let (mut refused, mut chose_again) = (0, 0);
    for order in 0..1_u32 << 12 {
        let mut partitions = [Partition::default(), Partition::default()];
        let mut steps = [Takeover::begin(name()), Takeover::begin(name())];
        let mut taken: [Vec<TakeoverResult>; 2] = [Vec::new(), Vec::new()];
        let mut finished = [false; 2];
        let mut requests = 0;
        for step_number in 0.. {
            if finished == [true; 2] {
                break;
            }
            let process = if finished[0] || (!finished[1] && step_number < 12 && (order >> step_number) & 1 == 1) {
                1
            } else {
                0
            };
            requests += 1;
            let at = taken[process].len();
            let answer = serve(&mut partitions[at], steps[process].request());
            match steps[process].on_response(&answer) {
                Ok(None) => {}
                Ok(Some(done)) => {
                    taken[process].push(done);
                    steps[process] = Takeover::with_session(done.producer);
                    finished[process] = taken[process].len() == 2;
                }
                Err(refusal) => {
                    assert_eq!(refusal.reason, Reason::ProducerFenced);
                    finished[process] = true;
                    refused += 1;
                }
            }
        }
        chose_again += u32::from(requests > 10);
        // Every process that was not refused now publishes to both partitions.
        let mut survivors = taken.iter().filter(|all| all.len() == 2).map(|all| {
            let batch = |taken: &TakeoverResult| {
                let mut harness = named(taken);
                harness.send_record(number(1));
                harness.poll();
                harness.link_up(1);
                harness.sent().remove(0).batch
            };
            let accepted = all.iter().zip(&mut partitions).map(|(taken, partition)| partition.publish(&batch(taken)));
            accepted.map(|outcome| outcome.is_ok()).collect::<Vec<_>>()
        });
        let all: Vec<Vec<bool>> = survivors.by_ref().collect();
        assert_eq!(all.iter().filter(|accepted| **accepted == [true, true]).count(), 1, "order {order:b}: {all:?}");
        assert!(all.iter().all(|accepted| accepted[0] == accepted[1]), "order {order:b}: {all:?}");
    }
    assert!(refused > 0 && chose_again > 0, "{refused} were refused at the start, {chose_again} chose twice");
}

#[test]
fn a_name_that_belongs_to_another_principal_fails_records_without_a_retry() {
    let taken = take_over(&mut Partition::default(), Takeover::begin(name())).expect("alone");
    let mut producer = named(&taken);
    let token = producer.send_record(number(1));
    producer.poll();
    producer.link_up(1);
    let sent = producer.sent();
    producer.respond(&sent[0], Err(refusal(Reason::Forbidden)));
    let error = producer.outcome(token).expect("settled").expect_err("refused");
    assert_eq!(error.reason(), Reason::Forbidden);
    assert!(error.is_definite() && !error.refusal().is_retriable());
    producer.advance(ms(5_000));
    assert!(producer.sent().is_empty());
}
