//! A node with too many idempotency keys shrinks its key windows, equally on every replica (protocol I7).

use quorate_proto::control::{Assignment, Assignments, Retention, SessionDown};
use quorate_proto::entry::{BatchMeta, KeyToResolve};
use quorate_proto::ids::Ticket;
use quorate_proto::time::BootTime;
use quorate_proto::time::LogTime;

use super::harness::{assignment, assignments, Cluster, GROUP};
use super::keys::{key_to_resolve, keyed_batch};
use crate::node::event::Resolve;
use crate::node::{NodeEvent, NodeLimits};
use crate::partition::KeyStatus;

const GUARANTEED_KEYS: u32 = 10;

fn send_assignments(cluster: &mut Cluster, version: u64) {
    let retention = Retention { keys: Some(GUARANTEED_KEYS), ..Retention::default() };
    for id in 1..=3 {
        let replicas = vec![Assignment { retention, ..assignment(id) }];
        cluster.observer_sends(id, SessionDown::Assignments(Assignments { replicas, ..assignments(id, version) }));
    }
    cluster.advance(1_500);
}

/// Publishes a record with `key`. Returns whether the key was new.
fn publish(cluster: &mut Cluster, leader: u64, producer: u128, key: u128) -> bool {
    let ticket = cluster.publish(leader, keyed_batch(producer, key.to_string().leak()));
    cluster.settle();
    cluster.receipt(leader, ticket).exceptions.is_empty()
}

/// Publishes 50 keys, and then limits node `small` to `max` keys.
fn fill(cluster: &mut Cluster, small: u64, max: u64) {
    assert!((1..=50).all(|key| publish(cluster, 1, key, key)));
    cluster.nodes.get_mut(&small).expect("a node").core.config_mut().limits.node_keys_max = max;
    cluster.advance(1_500);
}

fn keys(cluster: &Cluster) -> [usize; 3] {
    [1, 2, 3].map(|id| cluster.nodes[&id].core.state_machine(GROUP).expect("hosted").key_count())
}

#[test]
fn the_short_window_alarm_ends_after_a_day_without_publishes() {
    let mut cluster = Cluster::with_leader();
    send_assignments(&mut cluster, 2);
    fill(&mut cluster, 1, 32);
    let short = |hours: u64| {
        let later = cluster.now + std::time::Duration::from_secs(hours * 3_600);
        [1, 2, 3].map(|id| cluster.nodes[&id].core.partition(GROUP, later).expect("hosted").report.keys.shortened)
    };
    assert_eq!([0, 23, 25].map(short), [[true; 3], [true; 3], [false; 3]]);
}

#[test]
fn an_evicted_key_with_a_future_creation_time_is_not_voided() {
    let mut cluster = Cluster::with_leader();
    send_assignments(&mut cluster, 2);
    fill(&mut cluster, 1, 32);
    let mut ask = |ticket: u64, key, ahead: u64| {
        let created_at = cluster.cluster_time().after(std::time::Duration::from_secs(ahead));
        let (asked, meta) = (KeyToResolve { created_at, ..key_to_resolve(key) }, BatchMeta::default());
        cluster.event(1, NodeEvent::ReadKeyOutcome { ticket: Ticket(ticket), group: GROUP, key: asked });
        cluster.settle();
        let resolve = Resolve { ticket: Ticket(ticket + 1), group: GROUP, key: asked, meta, deadline: BootTime::MAX };
        cluster.event(1, NodeEvent::Resolve(resolve));
        cluster.settle();
        [ticket, ticket + 1].map(|ticket| cluster.key_status(1, ticket).expect("answered").expect("not refused"))
    };
    assert_eq!(ask(900, "1", 8 * 3_600), [KeyStatus::Evicted; 2]);
    assert_eq!(ask(902, "never sent", 1), [KeyStatus::Unseen, KeyStatus::Void]);
}

#[test]
fn a_key_from_before_a_loss_is_neither_unseen_nor_voided() {
    let lost_through = LogTime(5);
    let mut cluster = Cluster::hosting(&NodeLimits::default(), |id| Assignment { lost_through, ..assignment(id) });
    cluster.elect(1);
    let future = cluster.cluster_time().after(std::time::Duration::from_secs(3_600));
    let mut ask = |ticket: u64, created_at| {
        let key = KeyToResolve { created_at, ..key_to_resolve("k") };
        let meta = BatchMeta::default();
        let resolve = Resolve { ticket: Ticket(ticket), group: GROUP, key, meta, deadline: BootTime::MAX };
        cluster.event(1, NodeEvent::Resolve(resolve));
        cluster.settle();
        cluster.event(1, NodeEvent::ReadKeyOutcome { ticket: Ticket(ticket + 1), group: GROUP, key });
        cluster.settle();
        [ticket, ticket + 1].map(|ticket| cluster.key_status(1, ticket).expect("answered").expect("not refused"))
    };
    for (ticket, created_at) in [(900, LogTime::ZERO), (902, lost_through), (904, future)] {
        assert_eq!(ask(ticket, created_at), [KeyStatus::MayBeLost; 2]);
    }
    assert_eq!(ask(906, LogTime(6)), [KeyStatus::Void; 2]);
}

#[test]
fn all_replicas_evict_the_same_keys_when_one_lacks_capacity() {
    for (small, partition_keys_in_memory) in [(1, 1_000), (3, 1_000), (3, 8)] {
        let mut cluster =
            Cluster::with_leader_and_limits(&NodeLimits { partition_keys_in_memory, ..NodeLimits::default() });
        send_assignments(&mut cluster, 2);
        fill(&mut cluster, small, 32);
        assert_eq!(keys(&cluster), [30; 3]);
        assert!(cluster.report(1).keys.shortened);

        cluster.kill(1);
        cluster.restart(1);
        cluster.advance(1_600);
        cluster.elect(2);
        cluster.advance(500);
        assert!(!publish(&mut cluster, 2, 100, 21), "the oldest remaining key");
        assert!(publish(&mut cluster, 2, 101, 20), "the newest evicted key");
        cluster.advance(1_500);
        assert_eq!(keys(&cluster), [31; 3], "shrinking sets no new limit");
        assert!((2..=3).all(|id| cluster.digest(id) == cluster.digest(1)));
    }
}

#[test]
fn a_window_never_shrinks_below_its_guaranteed_keys() {
    let mut cluster = Cluster::with_leader();
    send_assignments(&mut cluster, 2);
    fill(&mut cluster, 2, 1);
    cluster.advance(1_500);
    assert_eq!(keys(&cluster), [GUARANTEED_KEYS as usize; 3]);
    let last = cluster.report(1).last_index;
    cluster.advance(3_000);
    assert_eq!(cluster.report(1).last_index, last, "no further shrink is proposed");
    let heartbeat = cluster.heartbeats(2).pop().expect("a heartbeat");
    assert_eq!((heartbeat.key_capacity, heartbeat.guaranteed_keys_stored), (1, GUARANTEED_KEYS.into()));
}
