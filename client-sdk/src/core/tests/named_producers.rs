//! Tests of named producers: takeover, and fencing of earlier sessions.

use quorate_proto::hash::named_producer;

use super::super::takeover::{Answer, Question, TakeOver, Taken};
use super::model::Partition;
use super::*;

fn ask(partition: &mut Partition, question: Question) -> Answer {
    match question {
        Question::Known(producer) => Answer::Known(partition.describe(producer)),
        Question::Fence(batch) => match partition.publish(&batch) {
            Ok(receipt) => Answer::Fenced(receipt),
            Err(refusal) => {
                assert_eq!(refusal.reason, Reason::ProducerFenced);
                Answer::TakenOver
            }
        },
    }
}

fn name() -> ProducerId {
    named_producer(TopicId(7), "gw-3")
}

fn take_over(partition: &mut Partition, mut one: TakeOver) -> Result<Taken, Refusal> {
    loop {
        let answer = ask(partition, one.question());
        if let Some(taken) = one.answered(&answer)? {
            return Ok(taken);
        }
    }
}

fn core(taken: &Taken) -> ProducerCore<u64> {
    ProducerCore::new(ProducerConfig::default(), BatchOptions::default(), routes(1, 1, 1), taken.identity(), 11)
}

fn named(taken: &Taken) -> Bench {
    Bench { core: core(taken), ..Bench::new(ProducerConfig::default()) }
}

fn number(n: u64) -> Record {
    Record::new(n.to_be_bytes().to_vec()).key("k")
}

#[test]
fn a_new_session_learns_the_last_record_and_fences_the_previous_one() {
    let mut partition = Partition::default();
    let first = take_over(&mut partition, TakeOver::begin(name())).expect("alone");
    assert_eq!(first.last, None);
    let mut dead = named(&first);
    dead.offer(number(1));
    dead.pump();
    dead.up(1);
    let sent = dead.sent();
    let receipt = partition.publish(&sent[0].batch).expect("accepted");
    dead.answer(&sent[0], Ok(receipt));
    dead.offer(number(2));
    dead.pump();
    let late = dead.sent();

    let second = take_over(&mut partition, TakeOver::begin(name())).expect("alone");
    let last = second.last.expect("one record");
    assert_eq!((last.offset.0, last.producer, last.sequence.0), (0, first.producer, 0));
    assert_eq!(partition.publish(&late[0].batch).expect_err("late").reason, Reason::ProducerFenced);
    assert_eq!(partition.log, [1], "the fence is invisible to consumers");
    // A session without records does not hide the last record of the one before.
    let third = take_over(&mut partition, TakeOver::begin(name())).expect("alone");
    assert_eq!(third.last, Some(last));
}

#[test]
fn a_producer_fails_with_producer_fenced_once_its_name_is_taken_over() {
    let mut partition = Partition::default();
    let first = take_over(&mut partition, TakeOver::begin(name())).expect("alone");
    let mut bench = named(&first);
    bench.offer(number(1));
    bench.pump();
    bench.up(1);
    let sent = bench.sent();
    let receipt = partition.publish(&sent[0].batch).expect("accepted");
    bench.answer(&sent[0], Ok(receipt));
    take_over(&mut partition, TakeOver::begin(name())).expect("later");
    let refused = bench.offer(number(2));
    bench.pump();
    let behind = bench.offer(number(3));
    bench.pump();
    let sent = bench.sent();
    let refusal = partition.publish(&sent[0].batch).expect_err("fenced").of_unknown_fate();
    bench.answer(&sent[0], Err(refusal));
    for record in [refused, behind] {
        let error = bench.outcome(record).expect("ended").expect_err("fenced");
        assert_eq!((error.reason(), error.decisive()), (Reason::ProducerFenced, true), "{error}");
    }
    let closed = bench.core.send(bench.now, number(4), 9, &mut Vec::new()).expect_err("ended");
    assert_eq!(closed.refusal.reason, Reason::ProducerFenced);
    assert_eq!(bench.core.next_deadline(), None, "nothing is retried");
}

/// Tries every order in which the requests of two processes can reach the partitions.
#[test]
fn exactly_one_of_two_processes_with_the_same_name_wins() {
    let (mut refused, mut chose_again) = (0, 0);
    for order in 0..1_u32 << 12 {
        let mut partitions = [Partition::default(), Partition::default()];
        let mut steps = [TakeOver::begin(name()), TakeOver::begin(name())];
        let mut taken: [Vec<Taken>; 2] = [Vec::new(), Vec::new()];
        let mut over = [false; 2];
        let mut questions = 0;
        for turn in 0.. {
            if over == [true; 2] {
                break;
            }
            let who = if over[0] || (!over[1] && turn < 12 && (order >> turn) & 1 == 1) { 1 } else { 0 };
            questions += 1;
            let at = taken[who].len();
            let answer = ask(&mut partitions[at], steps[who].question());
            match steps[who].answered(&answer) {
                Ok(None) => {}
                Ok(Some(done)) => {
                    taken[who].push(done);
                    steps[who] = TakeOver::go_on(done.producer);
                    over[who] = taken[who].len() == 2;
                }
                Err(refusal) => {
                    assert_eq!(refusal.reason, Reason::ProducerFenced);
                    over[who] = true;
                    refused += 1;
                }
            }
        }
        chose_again += u32::from(questions > 10);
        // Every process that was not refused now publishes to both partitions.
        let mut goes_on = taken.iter().filter(|all| all.len() == 2).map(|all| {
            let batch = |taken: &Taken| {
                let mut bench = named(taken);
                bench.offer(number(1));
                bench.pump();
                bench.up(1);
                bench.sent().remove(0).batch
            };
            let accepted = all.iter().zip(&mut partitions).map(|(taken, partition)| partition.publish(&batch(taken)));
            accepted.map(|outcome| outcome.is_ok()).collect::<Vec<_>>()
        });
        let all: Vec<Vec<bool>> = goes_on.by_ref().collect();
        assert_eq!(all.iter().filter(|accepted| **accepted == [true, true]).count(), 1, "order {order:b}: {all:?}");
        assert!(all.iter().all(|accepted| accepted[0] == accepted[1]), "order {order:b}: {all:?}");
    }
    assert!(refused > 0 && chose_again > 0, "{refused} were refused at the start, {chose_again} chose twice");
}
