//! Tests of a named producer that is killed and resumes.

use super::*;
use crate::core::config::OnGap;
use crate::net::SendError;

/// Publishes the source from where the previous session stopped, and awaits the outcomes.
async fn publish(client: &Client, numbers: std::ops::Range<u64>) -> Vec<Result<u64, SendError>> {
    let producer = client.producer("orders").name("gw-3").expect("a name").build().await.expect("taken over");
    let before = producer.resume().await.expect("read");
    let mut pending = Vec::new();
    for n in numbers {
        let record = record(n).position(n);
        if !before.contains(&record).expect("the same source") {
            pending.push((n, producer.send(record).await.expect("admitted")));
        }
    }
    let mut outcomes = Vec::new();
    for (n, pending) in pending {
        outcomes.push(pending.await.map(|_| n));
    }
    outcomes
}

#[tokio::test]
async fn a_new_session_resumes_where_the_killed_one_stopped() {
    let fake = FakeCluster::start(1).await;
    let first = client(&fake).await;
    let nothing = first.producer("orders").name("gw-3").expect("a name").build().await.expect("taken over");
    let resumed = nothing.resume().await.expect("read");
    assert_eq!((resumed.position(), resumed.last(PartitionNo(0)).is_none()), (None, true));
    assert_eq!(publish(&first, 1..101).await.len(), 100);
    // The killed session's in-flight records get no response, whether or not they commit.
    for silence in [fake_cluster::DroppedResponse::Committed, fake_cluster::DroppedResponse::Lost] {
        fake.state().dropped_responses = Some(silence);
        let end = fake.state().partition.log.len() as u64 + 50;
        let killed = client(&fake).await;
        let run = tokio::time::timeout(Duration::from_millis(400), publish(&killed, 1..end + 1));
        assert!(run.await.is_err(), "it waits for answers");
        fake.state().dropped_responses = None;
    }
    let next = client(&fake).await;
    let sent = publish(&next, 1..301).await;
    assert!((150..200).contains(&sent.len()), "{} were sent again or anew", sent.len());
    assert_eq!(fake.state().partition.log, (1..301).collect::<Vec<_>>(), "once each, in order, without a gap");
    assert!(publish(&next, 1..301).await.is_empty(), "all of it is there");
}

#[tokio::test]
async fn the_older_of_two_processes_with_the_same_name_is_fenced() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    let build = || async { client.producer("orders").name("gw-3").expect("a name").build().await.expect("taken over") };
    let older = build().await;
    older.send(record(1)).await.expect("admitted").await.expect("committed");
    let newer = build().await;
    let last = newer.resume().await.expect("read");
    assert_eq!(last.last(PartitionNo(0)).expect("one record").record.as_ref().map(|r| r.offset), Some(Offset(0)));
    for n in 2..4 {
        let error = older.send(record(n)).await.expect("admitted").await.expect_err("fenced");
        assert_eq!((error.reason(), error.is_definite()), (Reason::ProducerFenced, true), "{error}");
    }
    newer.send(record(4)).await.expect("admitted").await.expect("committed");
    assert_eq!(fake.state().partition.log, [1, 4]);
    assert!(client.producer("orders").name("").is_err());
    let named = || client.producer("orders").name("gw-3").expect("a name");
    let refused = named().on_gap(OnGap::Continue).build().await.expect_err("a record would be lost at resume");
    assert_eq!(refused.reason, Reason::InvalidArgument);
    let unnamed = client.producer("orders").build().await.expect("known");
    assert_eq!(unnamed.resume().await.expect_err("no name").reason, Reason::InvalidArgument);
}
