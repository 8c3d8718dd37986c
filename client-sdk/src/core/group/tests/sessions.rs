//! Streams to the observers, revocation, fencing and leaving.

use super::*;

fn addresses(rig: &Rig) -> Vec<&str> {
    rig.streams.values().map(|(address, _)| address.as_str()).collect()
}

fn held(rig: &Rig) -> Vec<u32> {
    rig.heartbeat.held.iter().map(|grant| grant.partition).collect()
}

#[test]
fn a_frozen_observer_keeps_its_stream_until_another_has_answered() {
    let mut rig = Rig::new(config(), &["a"]);
    rig.take_events();
    rig.observer = "none";
    rig.pass(millis(1_500));
    assert_eq!(addresses(&rig), ["a", "b"]);
    rig.observer = "c";
    rig.core.on_observers("c", &["a", "b", "c"].map(str::to_owned));
    rig.poll();
    assert_eq!(addresses(&rig), ["a", "b", "c"]);
    assert_eq!((rig.take_events(), addresses(&rig)), (vec![], vec!["c"]));
}

#[test]
fn a_member_keeps_consuming_without_any_observer() {
    let mut rig = Rig::new(config(), &["a"]);
    rig.run();
    rig.observer = "none";
    rig.pass(60 * SECOND);
    assert_eq!(offsets(&rig.take_all()), [0]);
}

#[test]
fn a_member_that_was_frozen_delivers_nothing_on_the_strength_of_old_responses() {
    let mut rig = Rig::new(config(), &["abc"]);
    let first = rig.take();
    rig.ack(first);
    rig.now += millis(500);
    rig.poll();
    let commit = *rig.requests.iter().find(|(_, request)| is_commit(request)).unwrap().0;
    let response = rig.serve(commit).unwrap();
    rig.now += 3 * SECOND;
    rig.respond(commit, response);
    assert!(rig.answer_heartbeat());
    assert!(rig.core.next(rig.now).is_pending());
    assert_eq!(offsets(&rig.take_all()), [1, 2], "fresh responses confirm the member");
}

#[test]
fn an_expired_member_loses_its_partitions_and_rejoins() {
    let mut rig = Rig::new(config(), &["a"]);
    let old = rig.take();
    rig.events.clear();
    rig.end_streams(Reason::StaleMember);
    assert_eq!(rig.events, [GroupEvent::Lost { partition: P0 }]);
    rig.grant(P0);
    rig.pass(millis(100));
    let new = rig.take();
    assert!(new.epoch() > old.epoch());
    let stale = rig.ack(old);
    assert_eq!((rig.outcome(&stale), rig.progress().offset), (Some(Err(Reason::StaleMember)), Some(0)));
}

#[test]
fn a_fenced_grant_is_reported_as_lost_and_never_claimed_again() {
    let mut rig = Rig::new(config(), &["ab"]);
    let delivery = rig.take();
    rig.partitions[0].is_owned = false;
    let ack = rig.ack(delivery);
    assert_eq!(rig.outcome(&ack), Some(Err(Reason::StaleMember)));
    assert_eq!((&rig.heartbeat.lost, held(&rig), rig.requests.len()), (&rig.grants, vec![], 0));
    rig.grant(P0);
    rig.pass(SECOND);
    assert_eq!(offsets(&rig.take_all()), [0, 1]);
}

#[test]
fn a_revoked_partition_is_released_after_its_last_acknowledgement() {
    let mut rig = Rig::new(config(), &["ab", ""]);
    let outstanding = rig.take();
    rig.events.clear();
    rig.revoke(P0);
    rig.pass(SECOND);
    rig.partitions[1].append(["c"], 1);
    let others: Vec<_> = rig.take_all().iter().map(|delivery| delivery.record().partition).collect();
    assert_eq!((others, held(&rig)), (vec![P1], vec![0, 1]));
    rig.ack_all(vec![outstanding]);
    assert_eq!((held(&rig), rig.partitions[0].is_owned, rig.progress().offset), (vec![1], false, Some(1)));
    assert_eq!(rig.events, [GroupEvent::Revoking { partition: P0 }, GroupEvent::Revoked { partition: P0 }]);
}

#[test]
fn a_revoked_partition_is_released_before_the_timeout_even_with_outstanding_deliveries() {
    let mut rig = Rig::new(config(), &["a"]);
    let outstanding = rig.take();
    rig.revoke(P0);
    rig.pass(9 * SECOND);
    assert!(rig.partitions[0].is_owned);
    rig.pass(millis(500));
    assert!(!rig.partitions[0].is_owned);
    let late = rig.ack(outstanding);
    assert_eq!(rig.outcome(&late), Some(Err(Reason::StaleMember)));
}

#[test]
fn close_commits_and_releases_before_it_leaves() {
    for (is_reachable, outcome) in [(true, Ok(())), (false, Err(Reason::Deadline))] {
        let mut rig = Rig::new(config(), &["ab"]);
        let [acked, _outstanding] = [rig.take(), rig.take()];
        rig.stuck = is_commit;
        rig.ack(acked);
        rig.core.close(rig.now);
        rig.pass(CLOSE_TIMEOUT - SECOND);
        assert_eq!((rig.closed, rig.streams.len()), (None, 1));
        if is_reachable {
            rig.stuck = |_| false;
        }
        rig.pass(SECOND);
        assert_eq!((rig.closed, rig.streams.len(), rig.requests.len()), (Some(outcome), 0, 0));
        assert_eq!((rig.partitions[0].is_owned, rig.progress().needs_delivery(0)), (!is_reachable, !is_reachable));
    }
}

#[test]
fn abort_leaves_at_once_and_still_sends_the_acknowledgements() {
    let mut rig = Rig::new(config(), &["a"]);
    let delivery = rig.take();
    rig.ack(delivery);
    rig.core.abort(rig.now);
    rig.poll();
    assert!(rig.streams.is_empty());
    assert_eq!((rig.progress().offset, rig.closed), (Some(1), Some(Ok(()))));
}

#[test]
fn a_deleted_topic_ends_the_member() {
    for by_observer in [true, false] {
        let mut rig = Rig::new(config(), &["", ""]);
        rig.run();
        if by_observer {
            rig.end_streams(Reason::UnknownTopic);
        } else {
            rig.respond(*rig.requests.keys().next().unwrap(), Err(refusal(Reason::UnknownTopic)));
        }
        assert_eq!(rig.error(), Some(Reason::UnknownTopic));
        assert!(matches!(rig.core.next(rig.now), Poll::Ready(None)));
        rig.run();
        assert_eq!((rig.closed, rig.streams.len(), rig.requests.len()), (Some(Ok(())), 0, 0));
    }
}
