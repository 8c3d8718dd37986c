//! Fetch: sources, long polls, rate limits and fencing.

use super::*;

fn long_poll(offset: u64) -> FetchRequest {
    FetchRequest { max_wait: Duration::from_secs(30), min_bytes: 1, ..fetch_from(offset) }
}

#[tokio::test]
async fn a_fetch_reads_the_tail_cache_and_below_it_the_segments() {
    let node = node();
    node.apply(0, &[b"a", b"b"]);
    node.view.clear_tail_cache();
    node.apply(2, &[b"c"]);
    assert_eq!(values(&node.fetch(fetch_from(1)).await.unwrap())[0], (1, &b"b"[..]));
    let cached = node.fetch(fetch_from(2)).await.unwrap();
    assert_eq!(values(&cached), [(2, &b"c"[..])]);
    assert_eq!((cached.next_offset, cached.high_watermark, cached.term), (Offset(3), Offset(3), Term(3)));
}

#[tokio::test]
async fn decoded_records_start_at_the_requested_offset() {
    let node = node();
    node.apply(0, &[b"a", b"b", b"c"]);
    node.apply(3, &[b"d"]);
    let response = node.fetch(fetch_from(1)).await.unwrap();
    assert_eq!(values(&response), [(1, &b"b"[..]), (2, b"c"), (3, b"d")]);
    assert_eq!(response.next_offset, Offset(4));
    assert!(matches!(&response.payload, FetchPayload::Records(records) if records[0].log_time == LogTime(9)));
}

#[tokio::test]
async fn a_consumer_over_its_rate_waits_and_another_one_does_not() {
    let node = node_with(ClientLimits { fetch: Quota { bytes_per_second: 1, max_bytes: 0 }.into(), ..limits() });
    node.apply(0, &[b"a"]);
    node.fetch(fetch_from(0)).await.unwrap();
    let mut again = pin!(node.fetch(fetch_from(0)));
    assert!(futures::poll!(again.as_mut()).is_pending());
    let other = Caller { connection: node.broker.open_connection(), ..node.caller.clone() };
    node.broker.fetch(&other, &fetch_from(0)).await.unwrap();
    assert!(futures::poll!(again.as_mut()).is_pending());
    node.clock.advance(Duration::from_secs(10_000));
    // Skip the real sleep.
    tokio::time::pause();
    again.await.unwrap();
}

#[tokio::test]
async fn fetches_wait_while_publishing_is_behind() {
    let node = node();
    node.apply(0, &[b"a"]);
    node.broker.backend.publishing_behind.store(true, Ordering::Relaxed);
    let mut delayed = pin!(node.fetch(fetch_from(0)));
    assert!(futures::poll!(delayed.as_mut()).is_pending());
    node.apply(1, &[b"b"]);
    assert_eq!(values(&delayed.await.unwrap()).len(), 2, "it includes the record that arrived meanwhile");
    node.broker.backend.publishing_behind.store(false, Ordering::Relaxed);
    assert!(futures::poll!(pin!(node.fetch(fetch_from(1)))).is_ready());
}

#[tokio::test]
async fn a_long_poll_returns_when_a_record_arrives() {
    let node = node();
    node.lead(0);
    let mut polling = pin!(node.fetch(long_poll(0)));
    assert!(futures::poll!(polling.as_mut()).is_pending());
    node.apply(0, &[b"a"]);
    assert_eq!(values(&polling.await.unwrap()).len(), 1);
}

#[tokio::test]
async fn a_long_poll_is_refused_when_the_leader_is_deposed() {
    let node = node();
    node.lead(0);
    let mut polling = pin!(node.fetch(long_poll(0)));
    assert!(futures::poll!(polling.as_mut()).is_pending());
    node.view.set_serve_until(BootTime::ZERO);
    node.view.set_view(View { role: Role::Follower, leader: Some(NodeId(2)), term: Term(4), ..View::default() });
    let refusal = polling.await.unwrap_err();
    assert_eq!((refusal.reason, refusal.leader), (Reason::NotLeader, Some(NodeId(2))));
}

#[tokio::test]
async fn a_read_that_ends_after_the_fence_closed_is_refused() {
    let node = node();
    node.apply(0, &[b"a"]);
    node.view.clear_tail_cache();
    node.view.set_serve_until(BootTime(2_000));
    // The read goes to the segments, and the clock advances meanwhile.
    let mut reading = pin!(node.fetch(fetch_from(0)));
    assert!(futures::poll!(reading.as_mut()).is_pending(), "the node serves on arrival");
    node.clock.advance(Duration::from_nanos(1_000));
    assert_eq!(reading.await.unwrap_err().reason, Reason::Fenced);
}

#[tokio::test]
async fn a_read_that_fails_after_the_fence_closed_reports_the_fence() {
    let node = node();
    // The view has a record that the stopped storage cannot return.
    node.lead(1);
    node.broker.backend.storage.stop();
    assert_ne!(node.fetch(fetch_from(0)).await.unwrap_err().reason, Reason::Fenced);
    // Retry if the reading thread answers before the fence can be closed.
    for _ in 0..100 {
        let mut reading = pin!(node.fetch(fetch_from(0)));
        if futures::poll!(reading.as_mut()).is_pending() {
            node.view.set_serve_until(BootTime(0));
            return assert_eq!(reading.await.unwrap_err().reason, Reason::Fenced);
        }
    }
    panic!("no read was in flight");
}

#[tokio::test]
async fn a_follower_refuses_and_names_the_leader() {
    let node = node();
    let refused = node.fetch(fetch_from(0)).await.unwrap_err();
    assert_eq!((refused.reason, refused.leader), (Reason::NoLeader, None));
    assert!(refused.retry_after.is_some() && refused.is_definite());
    node.view.set_view(View { leader: Some(NodeId(2)), ..View::default() });
    let refused = node.fetch(fetch_from(0)).await.unwrap_err();
    assert_eq!((refused.reason, refused.leader), (Reason::NotLeader, Some(NodeId(2))));
}

#[tokio::test]
async fn bad_offsets_and_unknown_partitions_have_their_own_reasons() {
    let node = node();
    node.apply(0, &[b"a"]);
    assert_eq!(node.fetch(fetch_from(2)).await.unwrap_err().reason, Reason::OffsetOutOfRange);
    for (topic, number, group, reason) in [
        ("nothing", 0, None, Reason::UnknownTopic),
        ("orders", 7, None, Reason::UnknownTopic),
        ("orders", 0, Some(RaftGroupId(99)), Reason::StaleIncarnation),
        ("or ders", 0, None, Reason::InvalidArgument),
    ] {
        let partition = PartitionRef { topic: topic.into(), partition: PartitionNo(number), group };
        assert_eq!(node.fetch(FetchRequest { partition, ..fetch_from(0) }).await.unwrap_err().reason, reason);
    }
}
