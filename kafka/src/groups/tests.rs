//! The rebalance protocol. `kafka/clients/test_groups.py` runs it with real consumers.

use std::net::Ipv4Addr;
use std::time::Instant;

use ResponseError::{FencedInstanceId, IllegalGeneration, NotCoordinator, RebalanceInProgress, UnknownMemberId};

use super::*;
use crate::wire::consumer::EMPTY_ASSIGNMENT;

const SESSION: Duration = Duration::from_secs(10);
const REBALANCE: Duration = Duration::from_secs(60);

struct Fixture {
    group: Membership,
    now: Instant,
    /// What members send when they join.
    subscription: Bytes,
}

fn dynamic(member_id: &str) -> Sender<'_> {
    Sender { member_id, instance_id: None }
}

fn ready<T>(mut answer: Answer<T>) -> Result<T, ResponseError> {
    answer.try_recv().expect("the answer is ready")
}

impl Fixture {
    fn new(initial_delay: Duration) -> Self {
        Self { group: Membership::new(initial_delay), now: Instant::now(), subscription: Bytes::new() }
    }

    /// A stable group in generation 2, with the leader `a` and the member `b`.
    fn with_two(instance_of_b: Option<&str>) -> Self {
        let mut fixture = Self::new(Duration::ZERO);
        ready(fixture.join("", "a", None)).expect("a joins alone");
        let (b, a) = (fixture.join("", "b", instance_of_b), fixture.join("a", "", None));
        assert_eq!(
            [a, b].map(|joined| ready(joined).map(|j| (j.generation, j.members.len()))),
            [Ok((2, 2)), Ok((2, 0))]
        );
        let b = fixture.sync(Sender { member_id: "b", instance_id: instance_of_b }, 2);
        assert_eq!(ready(fixture.sync(dynamic("a"), 2)), Ok("for a".into()));
        assert_eq!(ready(b), Ok("for b".into()));
        fixture
    }

    fn join(&mut self, member_id: &str, new_id: &str, instance_id: Option<&str>) -> Answer<Joined> {
        self.join_with(member_id, new_id, instance_id, &["range"]).expect("it may join")
    }

    fn join_with(
        &mut self,
        id: &str,
        new_id: &str,
        instance_id: Option<&str>,
        protocols: &[&str],
    ) -> Result<Answer<Joined>, ResponseError> {
        let profile = Profile {
            instance_id: instance_id.map(str::to_owned),
            client_id: String::new(),
            host: Ipv4Addr::LOCALHOST.into(),
            principal: String::new(),
            joined_at: SystemTime::UNIX_EPOCH,
            session_timeout: SESSION,
            rebalance_timeout: REBALANCE,
            protocols: protocols.iter().map(|name| ((*name).to_owned(), self.subscription.clone())).collect(),
            topics: BTreeSet::new(),
            bytes: if new_id == "huge" { 8 << 20 } else { 1 },
            _memory: None,
        };
        self.group.join(id, new_id.to_owned(), profile, false, self.now)
    }

    fn sync(&mut self, sender: Sender<'_>, generation: i32) -> Answer<Bytes> {
        let assignments = ["a", "b"].map(|id| (id.to_owned(), format!("for {id}").into())).into();
        self.group.sync(sender, generation, (assignments, None), self.now).expect("it may sync")
    }

    /// Lets time pass, while the named members send heartbeats.
    fn pass(&mut self, duration: Duration, alive: &[&str], generation: i32) {
        for _ in 0..duration.as_secs() {
            self.now += Duration::from_secs(1);
            for id in alive {
                let _ = self.group.heartbeat(dynamic(id), generation, self.now);
            }
            self.group.tick(self.now);
        }
    }

    fn commit(&mut self, sender: Sender<'_>, generation: i32) -> Result<(), ResponseError> {
        self.group.check_commit(sender, generation, self.now)
    }
}

#[test]
fn members_that_arrive_within_the_initial_delay_share_the_first_generation() {
    let mut fixture = Fixture::new(Duration::from_secs(3));
    let mut a = fixture.join("", "a", None);
    fixture.pass(Duration::from_secs(2), &[], 0);
    let b = fixture.join("", "b", None);
    fixture.pass(Duration::from_secs(2), &[], 0);
    assert!(a.try_recv().is_err());
    fixture.pass(Duration::from_secs(1), &[], 0);
    assert_eq!([a, b].map(|joined| ready(joined).map(|joined| joined.generation)), [Ok(1), Ok(1)]);
}

#[test]
fn a_silent_member_is_removed_and_cannot_commit() {
    let mut fixture = Fixture::with_two(None);
    fixture.pass(SESSION, &["a"], 2);
    assert_eq!(fixture.commit(dynamic("b"), 2), Err(UnknownMemberId));
    assert_eq!(fixture.group.heartbeat(dynamic("a"), 2, fixture.now), Err(RebalanceInProgress));
    assert_eq!(fixture.commit(dynamic("a"), 2), Ok(()), "it commits before it joins again");
    assert_eq!(ready(fixture.join("a", "", None)).map(|joined| joined.generation), Ok(3));
    assert_eq!(fixture.commit(dynamic("a"), 2), Err(IllegalGeneration));
    assert_eq!(fixture.commit(dynamic("a"), 3), Err(RebalanceInProgress));
}

#[test]
fn a_member_that_does_not_join_again_delays_a_rebalance_only_until_its_timeout() {
    let mut fixture = Fixture::with_two(None);
    let a = fixture.join("a", "", None);
    fixture.pass(REBALANCE, &["b"], 2);
    assert_eq!(ready(a).map(|joined| (joined.generation, joined.members.len())), Ok((3, 1)));
}

#[test]
fn a_leader_that_never_sends_the_assignment_is_replaced() {
    let mut fixture = Fixture::with_two(None);
    let _joined = (fixture.join("a", "", None), fixture.join("b", "", None));
    let b = fixture.sync(dynamic("b"), 3);
    fixture.pass(REBALANCE, &["a"], 3);
    assert_eq!(ready(b), Err(RebalanceInProgress));
    assert_eq!(ready(fixture.join("b", "", None)).map(|joined| joined.leader), Ok("b".to_owned()));
}

#[test]
fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    let mut fixture = Fixture::with_two(Some("pod-1"));
    assert_eq!(ready(fixture.join("", "b2", Some("pod-1"))).map(|joined| joined.generation), Ok(2));
    assert_eq!(ready(fixture.sync(Sender { member_id: "b2", instance_id: Some("pod-1") }, 2)), Ok("for b".into()));
    assert_eq!(fixture.commit(Sender { member_id: "b", instance_id: Some("pod-1") }, 2), Err(FencedInstanceId));
    assert_eq!(fixture.group.heartbeat(dynamic("a"), 2, fixture.now), Ok(()));
}

#[test]
fn a_client_that_disconnects_during_its_first_join_leaves_no_member() {
    let mut fixture = Fixture::with_two(None);
    drop(fixture.join("", "c", None));
    let (a, _b) = (fixture.join("a", "", None), fixture.join("b", "", None));
    assert_eq!(ready(a).map(|joined| joined.members.len()), Ok(2));
}

#[test]
fn the_assignor_is_one_that_every_member_supports() {
    let mut fixture = Fixture::with_two(None);
    assert_eq!(fixture.join_with("", "c", None, &["sticky"]).err(), Some(ResponseError::InconsistentGroupProtocol));
    let a = fixture.join_with("a", "", None, &["sticky", "range"]).expect("b supports range");
    let _b = fixture.join("b", "", None);
    assert_eq!(ready(a).map(|joined| joined.protocol), Ok("range".to_owned()));
}

#[test]
fn a_client_outside_the_group_may_commit_only_while_it_is_empty() {
    let mut fixture = Fixture::with_two(None);
    assert_eq!(fixture.commit(dynamic(""), -1), Err(UnknownMemberId));
    fixture.group.dissolve();
    assert_eq!((fixture.commit(dynamic(""), -1), fixture.commit(dynamic("a"), 2)), (Ok(()), Err(UnknownMemberId)));
}

#[test]
fn one_group_cannot_take_all_of_the_coordinators_memory() {
    let refused = Fixture::with_two(None).join_with("", "huge", None, &["range"]).err();
    assert_eq!(refused, Some(ResponseError::GroupMaxSizeReached));
}

#[test]
fn an_evacuation_lets_every_member_commit_before_it_sends_them_away() {
    let mut fixture = Fixture::with_two(None);
    fixture.group.evacuate();
    fixture.pass(Duration::from_secs(1), &[], 2);
    assert_eq!(fixture.group.heartbeat(dynamic("a"), 2, fixture.now), Err(RebalanceInProgress));
    let a = fixture.join("a", "", None);
    assert_eq!(fixture.commit(dynamic("b"), 2), Ok(()), "b has not joined yet");
    let b = fixture.join("b", "", None);
    assert_eq!([a, b].map(ready), [Err(NotCoordinator), Err(NotCoordinator)]);
    assert_eq!(fixture.commit(dynamic("b"), 2), Err(UnknownMemberId));
    assert_eq!(fixture.join_with("", "c", None, &["range"]).err(), Some(NotCoordinator));
}

#[test]
fn an_evacuation_first_takes_the_partitions_from_cooperative_members() {
    let mut fixture = Fixture::with_two(None);
    fixture.group.evacuate();
    // Version 1: the topic `t`, no user data, and the owned partition 7 of `t`.
    let owner = b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x07";
    fixture.subscription = Bytes::from_static(owner);
    let joined = [fixture.join("a", "", None), fixture.join("b", "", None)];
    assert_eq!(joined.map(|joined| ready(joined).map(|joined| joined.generation)), [Ok(2), Ok(2)]);
    assert_eq!(fixture.commit(dynamic("b"), 2), Ok(()), "it was sent during the join");
    let assigned = [fixture.sync(dynamic("b"), 2), fixture.sync(dynamic("a"), 2)];
    assert_eq!(assigned.map(ready), [Ok(EMPTY_ASSIGNMENT), Ok(EMPTY_ASSIGNMENT)]);
    assert_eq!(fixture.commit(dynamic("b"), 2), Ok(()));
    fixture.subscription = Bytes::from_static(b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff\0\0\0\0");
    let joined = [fixture.join("a", "", None), fixture.join("b", "", None)];
    assert_eq!(joined.map(ready), [Err(NotCoordinator), Err(NotCoordinator)]);
}
