use quorate_proto::time::LogTime;

use super::*;

fn request(ticket: u64, size: usize) -> Request {
    Request {
        ticket: Ticket(ticket),
        header: BatchHeader { count: 1, ..BatchHeader::default() },
        meta: BatchMeta::default(),
        batch: Bytes::from(vec![0; size]),
    }
}

fn tickets(pending: &[Pending]) -> Vec<u64> {
    pending.iter().map(|p| p.ticket.get()).collect()
}

fn propose(pipeline: &mut Pipeline, limits: &NodeLimits, index: u64) -> usize {
    let entry = pipeline.next_entry(LogTime(1).into(), limits).expect("a slot is free and a publish is queued");
    pipeline.on_proposed(&entry, (Term(3), LogIndex(index)), BootTime(1));
    entry.batches
}

#[test]
fn queued_publishes_share_one_entry_up_to_the_size_limit() {
    let limits = NodeLimits { entry_bytes: 10_000, ..NodeLimits::default() };
    let mut pipeline = Pipeline::default();
    for ticket in 1..=12 {
        pipeline.push(request(ticket, 1_000));
    }
    assert!(propose(&mut pipeline, &limits, 7) < 12);
    assert!(pipeline.has_queued());
}

#[test]
fn an_oversized_batch_gets_its_own_entry() {
    let limits = NodeLimits { entry_bytes: 10_000, ..NodeLimits::default() };
    let mut pipeline = Pipeline::default();
    for (ticket, size) in [(1, 100), (2, 50_000), (3, 100)] {
        pipeline.push(request(ticket, size));
    }
    assert_eq!(propose(&mut pipeline, &limits, 7), 1);
    assert_eq!(propose(&mut pipeline, &limits, 8), 1);
    pipeline.on_flushed(LogIndex(8));
    assert_eq!(propose(&mut pipeline, &limits, 9), 1);
}

#[test]
fn at_most_two_entries_are_proposed_and_not_flushed() {
    let limits = NodeLimits { entry_bytes: 10, ..NodeLimits::default() };
    let mut pipeline = Pipeline::default();
    for ticket in 1..=3 {
        pipeline.push(request(ticket, 100));
    }
    propose(&mut pipeline, &limits, 7);
    propose(&mut pipeline, &limits, 8);
    assert!(pipeline.next_entry(LogTime(1).into(), &limits).is_none());
    // Two followers committed the entry, but its slot is freed only by the local flush (W2).
    assert_eq!(tickets(&pipeline.on_applied(Term(3), LogIndex(7), BootTime(1))), [1]);
    assert!(pipeline.next_entry(LogTime(1).into(), &limits).is_none());
    pipeline.on_flushed(LogIndex(7));
    propose(&mut pipeline, &limits, 9);
}

#[test]
fn an_entry_of_another_term_answers_no_publish() {
    let mut pipeline = Pipeline::default();
    pipeline.push(request(1, 100));
    propose(&mut pipeline, &NodeLimits::default(), 7);
    assert!(pipeline.on_applied(Term(4), LogIndex(7), BootTime(1)).is_empty());
    assert_eq!(pipeline.requests(), 1);
}

#[test]
fn stepping_down_separates_proposed_from_queued_publishes() {
    let mut pipeline = Pipeline::default();
    pipeline.push(request(1, 100));
    propose(&mut pipeline, &NodeLimits::default(), 7);
    pipeline.push(request(2, 100));
    let (proposed, queued) = pipeline.on_step_down();
    assert_eq!(tickets(&proposed), [1]);
    assert_eq!(tickets(&queued), [2]);
    assert!(pipeline.is_empty());
    assert_eq!(pipeline.bytes(), 0);
}

#[test]
fn the_busy_retry_delay_follows_the_drain_rate() {
    let mut pipeline = Pipeline::default();
    let second = Duration::from_secs(1);
    let (mut now, limits) = (BootTime(1), NodeLimits::default());
    for index in 7..20 {
        pipeline.push(request(index, 1_000_000 - 256));
        propose(&mut pipeline, &limits, index);
        pipeline.on_flushed(LogIndex(index));
        now += second;
        pipeline.on_applied(Term(3), LogIndex(index), now);
    }
    pipeline.push(request(99, 500_000 - 256));
    let delay = pipeline.busy_delay();
    assert!(delay > Duration::from_millis(400) && delay < Duration::from_millis(600), "{delay:?}");
}
