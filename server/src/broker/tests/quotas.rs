//! The publish quota of a principal.

use super::*;

#[tokio::test]
async fn only_the_principal_over_its_rate_is_refused_with_a_delay() {
    let node = node();
    let publish = async |host| node.broker.publish(&node.principal(host), publish_of(batch(&[&[7; 2_400]]))).await;
    let take = || async { drop(node.next_request().await) };
    assert_ne!(tokio::join!(publish(1), take()).0.unwrap_err().reason, Reason::Quota);
    let refused = publish(1).await.unwrap_err();
    assert_eq!((refused.reason, refused.subject.as_str()), (Reason::Quota, "principal anonymous@10.0.0.1"));
    assert!(refused.is_definite() && refused.retry_after > Some(Duration::from_millis(300)), "{refused:?}");
    assert_ne!(tokio::join!(publish(2), take()).0.unwrap_err().reason, Reason::Quota);
    node.clock.advance(refused.retry_after.unwrap_or_default());
    assert_ne!(tokio::join!(publish(1), take()).0.unwrap_err().reason, Reason::Quota);
}

#[tokio::test]
async fn a_principal_over_its_in_flight_limit_is_refused_until_answered() {
    let node =
        node_with(ClientLimits { principal: Quota { bytes_per_second: 0, max_bytes: 4_000 }.into(), ..limits() });
    let publish = || node.broker.publish(&node.caller, publish_of(batch(&[&[7; 2_400]])));
    for _ in 0..2 {
        let (_, refused) = tokio::join!(publish(), async {
            let CoreRequest::Publish { reply: _unanswered, queued, .. } = node.next_request().await else {
                panic!("a publish")
            };
            drop(queued);
            publish().await.unwrap_err()
        });
        assert_eq!(refused.reason, Reason::Quota);
        assert!(
            refused.is_definite() && refused.retry_after.is_some() && refused.action.contains("principal_max_bytes")
        );
    }
}
