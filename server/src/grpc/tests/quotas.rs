//! What one principal may publish.

use super::*;

#[tokio::test]
async fn a_principal_beyond_its_rate_is_refused_with_a_delay_and_nobody_else_is() {
    let node = node();
    let batch = batch(&[&[7; 2_400]]).bytes().clone();
    let publish = |who: &'static str| {
        publish::once(&node.shared, &node.consumer, who.into(), publish_of(Payload::Batch(batch.clone())))
    };
    let take = || async { drop(node.next_request().await) };
    assert_ne!(tokio::join!(publish("a"), take()).0.unwrap_err().reason, Reason::Quota);
    let refused = publish("a").await.unwrap_err();
    assert_eq!((refused.reason, refused.subject.as_str()), (Reason::Quota, "principal a"));
    assert!(refused.decisive() && refused.retry_after > Some(Duration::from_millis(300)), "{refused:?}");
    assert_ne!(tokio::join!(publish("b"), take()).0.unwrap_err().reason, Reason::Quota);
    node.clock.advance(refused.retry_after.unwrap_or_default());
    assert_ne!(tokio::join!(publish("a"), take()).0.unwrap_err().reason, Reason::Quota);
}

#[tokio::test]
async fn a_principal_with_too_much_in_flight_is_refused_with_a_delay_until_that_is_answered() {
    let node = node_with(Quota { bytes_per_second: 0, max_bytes: 4_000 });
    let request = publish_of(Payload::Batch(batch(&[&[7; 2_400]]).bytes().clone()));
    let publish = || publish::once(&node.shared, &node.consumer, "a".into(), request.clone());
    for _ in 0..2 {
        let (_, refused) = tokio::join!(publish(), async {
            let Request::Publish { reply: _unanswered, arrived, .. } = node.next_request().await else {
                panic!("a publish")
            };
            drop(arrived);
            publish().await.unwrap_err()
        });
        assert_eq!(refused.reason, Reason::Quota);
        assert!(refused.decisive() && refused.retry_after.is_some() && refused.action.contains("principal_max_bytes"));
    }
}
