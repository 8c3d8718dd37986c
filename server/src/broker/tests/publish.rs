//! Publish: validation, the connection's window, and shutdown.

use super::*;

#[tokio::test]
async fn calls_beyond_the_window_of_their_connection_are_refused() {
    let node = node_with(ClientLimits { connection_publish_bytes: 1_000, ..limits() });
    let publish = async |host| node.broker.publish(&node.principal(host), publish_of(batch(&[b"a"]))).await;
    let mut first = pin!(publish(1));
    assert!(futures::poll!(first.as_mut()).is_pending());
    let refused = publish(2).await.unwrap_err();
    assert_eq!((refused.reason, refused.is_definite()), (Reason::Busy, true));
    let (result, ()) = tokio::join!(first, async { drop(node.next_request().await) });
    assert!(result.unwrap_err().maybe_applied);
    assert_eq!(node.caller.connection.publishes.used(), 0);
}

#[tokio::test]
async fn malformed_batches_are_refused_before_they_reach_the_core() {
    let node = node();
    let good = batch(&[b"a"]);
    let mut flipped = good.to_vec();
    *flipped.last_mut().unwrap() ^= 1;
    for bytes in [Bytes::from(flipped), good.slice(..good.len() - 1), Bytes::new(), Bytes::from_static(b"garbage")] {
        let refused = node.broker.publish(&node.caller, publish_of(bytes)).await.unwrap_err();
        assert_eq!((refused.reason, refused.is_definite()), (Reason::BadBatch, true));
    }
    assert!(node.requests.sender().is_empty());
}

#[tokio::test]
async fn a_publish_that_the_core_never_answers_has_an_unknown_outcome() {
    let node = node();
    let publish = node.broker.publish(&node.caller, publish_of(batch(&[b"a"])));
    let (result, ()) = tokio::join!(publish, async { drop(node.next_request().await) });
    assert!(result.unwrap_err().maybe_applied);
}
