//! Responses that exceed their memory reservation.

use super::*;

#[tokio::test]
async fn a_block_is_read_once_and_only_after_memory_is_reserved() {
    let node = node();
    node.apply(0, &[vec![7; 400_000].leak()]);
    node.view.clear_tail_cache();
    let taken = node.caller.connection.responses.oversize.try_acquire(1 << 20, None).expect("the whole budget is free");
    let request = FetchRequest { format: FetchFormat::Batches, ..fetch_from(0) };
    let mut fetching = pin!(node.fetch(request));
    assert!(tokio::time::timeout(Duration::from_millis(50), fetching.as_mut()).await.is_err());
    drop(taken);
    let fetched = fetching.await.unwrap();
    assert_eq!(fetched.next_offset.get(), 1);
    let FetchPayload::Batches(batches) = fetched.payload else { panic!("batches") };
    assert_eq!(node.broker.backend.catch_up.bytes_returned(), batches.concat().len() as u64);
    assert_eq!(node.broker.backend.catch_up.readers(), 1);
}

#[tokio::test]
async fn a_block_within_the_reservation_needs_no_oversize_memory() {
    let node = node();
    (0..4).for_each(|offset| node.apply(offset, &[vec![7; 100_000].leak()]));
    node.view.clear_tail_cache();
    let from = |offset| FetchRequest { format: FetchFormat::Batches, ..fetch_from(offset) };
    let next = node.fetch(from(0)).await.unwrap().next_offset.get();
    let _taken =
        node.caller.connection.responses.oversize.try_acquire(1 << 20, None).expect("the whole budget is free");
    assert!(node.fetch(from(next)).await.unwrap().next_offset.get() > next);
}

/// A fetch of decoded records reserves only its normal share, so it finds a larger batch only after the read.
#[tokio::test]
async fn a_repeated_read_leaves_only_one_reader() {
    let node = node();
    node.apply(0, &[vec![7; 400_000].leak()]);
    node.view.clear_tail_cache();
    let taken = node.caller.connection.responses.oversize.try_acquire(1 << 20, None).expect("the whole budget is free");
    let mut fetching = pin!(node.fetch(fetch_from(0)));
    while node.broker.backend.catch_up.bytes_returned() == 0 {
        assert!(tokio::time::timeout(Duration::from_millis(5), fetching.as_mut()).await.is_err());
    }
    drop(taken);
    assert_eq!(fetching.await.unwrap().next_offset.get(), 1);
    assert_eq!(node.broker.backend.catch_up.readers(), 1);
}
