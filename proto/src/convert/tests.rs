//! Conversions round-trip, and invalid messages are rejected.

use proptest::prelude::*;

use super::*;
use crate::control::*;
use crate::ids::*;
use crate::internal as wire;
use crate::time::{BootTime, LogTime};
use bytes::Bytes;

fn any_duration() -> impl Strategy<Value = Duration> {
    (0u64..1 << 50).prop_map(Duration::from_micros)
}

fn ended() -> impl Strategy<Value = LeadershipEnd> {
    (any::<bool>(), 1u64.., any::<u64>()).prop_map(|(released, replica, number)| {
        let replica = ReplicaId(replica);
        if released {
            LeadershipEnd::Released { replica, term: Term(number) }
        } else {
            LeadershipEnd::Dead { replica, incarnation: Incarnation(number) }
        }
    })
}

fn permit() -> impl Strategy<Value = Permit> {
    let kinds = [PermitKind::Normal, PermitKind::AllReplicaRecovery, PermitKind::BreakGlass, PermitKind::SoleSurvivor];
    let kind = prop::sample::select(kinds.to_vec());
    let ids = (1u64.., 1u64.., 1u64.., any::<u64>(), any::<u64>());
    let planned = prop::option::of((1u64.., any::<u64>(), any::<u64>()).prop_map(|(from, term, lease)| {
        PlannedHandoff { forced: term % 2 == 0, from: ReplicaId(from), term: Term(term), lease_start: BootTime(lease) }
    }));
    let open = prop::collection::vec((1u64.., any::<u64>()), 0..3);
    let parts = (ids, prop::collection::vec(ended(), 0..4), any::<bool>(), open, kind, planned);
    parts.prop_map(|(ids, basis, clear, open, kind, planned)| Permit {
        group: RaftGroupId(ids.0),
        epoch: PermitEpoch(ids.1),
        candidate: ReplicaId(ids.2),
        candidate_incarnation: Incarnation(ids.3),
        config_version: ConfigVersion(ids.4),
        evidence: basis,
        predecessors_ended: clear,
        open_holders: open
            .into_iter()
            .map(|(replica, incarnation)| (ReplicaId(replica), Incarnation(incarnation)))
            .collect(),
        kind,
        handoff: planned,
        flushed: vec![FlushedPosition { replica: ReplicaId(ids.2), term: Term(ids.3), index: LogIndex(ids.4) }],
    })
}

fn report() -> impl Strategy<Value = ReplicaReport> {
    let role = prop_oneof![Just(Role::Follower), Just(Role::Candidate), Just(Role::Leader), Just(Role::Quarantined)];
    let ids = (1u64.., 1u64.., any::<u64>(), any::<u64>(), any::<u64>(), any::<u64>(), any::<u64>());
    let flags = prop::array::uniform7(any::<bool>());
    let matched = prop::collection::vec((1u64.., any::<u64>()), 0..3);
    (ids, role, flags, any_duration(), any::<[u8; 4]>(), matched).prop_map(
        |(ids, role, flags, duration, digest, matched)| ReplicaReport {
            group: RaftGroupId(ids.0),
            replica: ReplicaId(ids.1),
            term: Term(ids.2),
            role,
            leader: ReplicaId(ids.3).non_zero(),
            won_epoch: PermitEpoch(ids.4),
            last_term: Term(ids.5),
            last_index: LogIndex(ids.6),
            committed: LogIndex(ids.2),
            applied: LogIndex(ids.3),
            hears_quorum: flags[0],
            fence_lost: flags[1],
            leader_silent: flags[2],
            suspect_log: flags[3],
            resigned_for_fence: flags[4],
            seen_epoch: PermitEpoch(ids.5),
            refused_epoch: PermitEpoch(ids.6),
            serving: flags[5],
            lease_remaining: duration,
            high_watermark: Offset(ids.6),
            digest: Bytes::copy_from_slice(&digest),
            wants_permit: flags[6],
            matched: matched.into_iter().map(|(r, i)| (ReplicaId(r), LogIndex(i))).collect(),
            config_version: ConfigVersion(ids.4),
            learner: flags[0],
            change: flags[1].then(|| ChangeReport {
                task: TaskId(ids.0),
                phase: ChangePhase::Promote,
                voters: vec![ReplicaId(ids.0), ReplicaId(ids.1)],
                outgoing: vec![ReplicaId(ids.1)],
                learners: vec![ReplicaId(ids.0)],
                caught_up: flags[2],
            }),
            low_watermark: Offset(ids.5),
            gap_offsets: ids.4,
            stored_bytes: ids.4 / 2,
            oldest_record_time: LogTime(i64::from(digest[0])),
            tiering: Some(Box::new(crate::v1::TieringStatus { remote_end: digest[0].into(), ..Default::default() })),
            keys: KeyHorizon { since: LogTime(i64::from(digest[0])), shortened: digest[0] & 1 == 1 },
            overload: OverloadLevel::ALL[usize::from(digest[1] & 3)],
            expiry_paused: true,
            stall: flags[3].then(|| crate::control::Stall {
                term: Term(ids.2),
                since: BootTime(ids.3),
                until: flags[4].then_some(BootTime(ids.4)),
                interrupted: flags[5],
                cause: crate::control::StallCause::ALL[usize::from(digest[2] & 3)],
            }),
            shedding: flags[6],
        },
    )
}

fn hello() -> impl Strategy<Value = Hello> {
    (any::<(u128, u128)>(), 1u64.., 1u64.., "[a-z0-9.:-]{0,20}", any::<(u64, u64, u32)>()).prop_map(
        |(wide, node, incarnation, text, numbers)| Hello {
            cluster: ClusterId(wide.0),
            node: NodeId(node),
            name: text.clone(),
            incarnation: Incarnation(incarnation),
            disk: DiskId(wide.1),
            address: text.clone(),
            peer_address: text.clone(),
            kafka_address: String::new(),
            fault_domain: text.clone(),
            lock: LockProof { boot_id: text.clone(), dev: numbers.0, ino: numbers.1 },
            supervisor_hash: text.clone(),
            version: text,
            pid: numbers.2,
            fresh: numbers.2 % 2 == 0,
            cached_directory_version: DirectoryVersion(u64::from(numbers.2)),
            cached_directory_created_at: LogTime(i64::from(numbers.2) + 7),
            feature_level: FeatureLevel(numbers.2),
        },
    )
}

fn lease_request() -> impl Strategy<Value = LeaseRequest> {
    let item = (1u64.., 1u64.., 1u64.., any::<u64>()).prop_map(|(g, r, t, e)| LeaseItem {
        group: RaftGroupId(g),
        replica: ReplicaId(r),
        term: Term(t),
        permit_epoch: PermitEpoch(e),
    });
    (any::<u64>(), any::<bool>(), prop::collection::vec(item, 0..4))
        .prop_map(|(sent, write_proof, items)| LeaseRequest { sent: BootTime(sent), write_proof, items })
}

fn up() -> impl Strategy<Value = SessionUp> {
    let heartbeat = (any::<(u64, u64, bool, bool, bool)>(), any_duration(), prop::collection::vec(report(), 0..3))
        .prop_map(|(n, wal_age, reports)| Heartbeat {
            seq: n.0,
            sent: BootTime(n.1),
            wal_age,
            disk_ok: n.2,
            draining: n.3,
            reports,
            partial: n.4,
            delta: n.0 % 2 == 0,
            disk_space: DiskSpace::from_number(u32::try_from(n.0 % 3).expect("small")),
            free_bytes: n.0,
            key_capacity: n.0 / 2,
            degraded_peers: vec![NodeId(n.1)],
            connection_limit_reached: n.2.then_some(n.0),
            object_store: crate::control::ObjectStoreId::from_wire(n.3.then_some(n.0 % 3)),
            min_free_bytes: n.0 / 5,
            shard: crate::control::Shard::of(RaftGroupId(n.0), 5),
            guaranteed_keys_stored: n.0 / 3,
            incoming_snapshots: vec![(RaftGroupId(n.1), n.0)],
        });
    let timings =
        (1u64.., any::<(u64, u64)>(), any_duration(), any_duration()).prop_map(|(g, n, a, b)| FailoverTimings {
            group: RaftGroupId(g),
            term: Term(n.0),
            permit_epoch: PermitEpoch(n.1),
            elected: a,
            noop_committed: b,
            lease: a,
            first_ack: b,
            last_served: (n.0 % 3 > 0)
                .then_some(LastServed { last_us: 7 - i64::try_from(n.0 % 99).expect("small"), waited: n.1 % 2 > 0 }),
        });
    prop_oneof![
        hello().prop_map(SessionUp::Hello),
        heartbeat.prop_map(SessionUp::Heartbeat),
        lease_request().prop_map(SessionUp::Lease),
        (1u64.., 1u64.., any::<u64>(), any::<bool>(), any::<u32>()).prop_map(|(g, r, t, for_fence, us)| {
            SessionUp::Release {
                group: RaftGroupId(g),
                replica: ReplicaId(r),
                term: Term(t),
                for_fence,
                flush_stall: Duration::from_micros(us.into()),
            }
        }),
        (1u64.., 1u64..).prop_map(|(g, r)| SessionUp::RequestPermit { group: RaftGroupId(g), replica: ReplicaId(r) }),
        timings.prop_map(SessionUp::FailoverTimings),
    ]
}

fn down() -> impl Strategy<Value = SessionDown> {
    let verdict =
        prop_oneof![Just(LeaseVerdict::Granted), Just(LeaseVerdict::Superseded), Just(LeaseVerdict::RetryLater)];
    let answer =
        (any::<(u64, i64)>(), prop::collection::vec((1u64.., any::<u64>(), verdict), 0..4)).prop_map(|(n, results)| {
            LeaseResponse {
                sent: BootTime(n.0),
                cluster_time: LogTime(n.1),
                steady_time: LogTime(n.1 / 2),
                forward_jump_accepted: LogTime(n.1 / 3),
                results: results.into_iter().map(|(g, t, v)| (RaftGroupId(g), Term(t), v)).collect(),
            }
        });
    let assignments = (any::<(u64, u128, u32)>(), 1u64.., 1u64.., "[a-z/]{1,9}").prop_map(|(n, g, r, text)| {
        let peer = PeerInfo {
            node: NodeId(r),
            name: text.clone(),
            peer_address: text.clone(),
            address: text.clone(),
            incarnation: Incarnation(g),
        };
        let one = Assignment {
            partition_count: 3,
            partitioner: crate::slot::Partitioner::Murmur2,
            recovered_from: Some(TopicId(77)),
            lost_through: LogTime(78),
            group: RaftGroupId(g),
            replica: ReplicaId(r),
            topic: text,
            topic_id: TopicId(n.1),
            partition: PartitionNo(n.2),
            members: vec![(ReplicaId(r), NodeId(g))],
            config_version: ConfigVersion(n.0),
            change: (n.2 % 2 == 0).then_some(MembershipChange {
                task: TaskId(g),
                add: ReplicaId(r),
                node: NodeId(g),
                remove: ReplicaId(g),
                phase: ChangePhase::Cancel,
            }),
            // The wire has limits up to `i64::MAX`.
            retention: Retention {
                age: Some(std::time::Duration::from_millis(g.div_ceil(4))),
                bytes: Some(r.div_ceil(4)),
                keys: Some(n.2),
                until_consumed: n.2 % 5 == 0,
                trace_bytes: Some(n.0),
                tiered: n.2 % 2 == 0,
                local_age: Some(std::time::Duration::from_millis(r.div_ceil(4))),
                local_bytes: Some(g.div_ceil(4)),
            },
            deleted: n.2 % 3 == 0,
            consumer_groups: vec![crate::groups::GroupDirective::new("settlement".parse().unwrap())],
        };
        let retired = vec![(RaftGroupId(g), ReplicaId(r))];
        let level = FeatureLevel(7);
        Assignments {
            version: DirectoryVersion(n.0),
            peers: vec![peer],
            replicas: vec![one],
            retired,
            feature_level: level,
        }
    });
    prop_oneof![
        (1u64.., any::<u64>(), any::<i64>()).prop_map(|(o, l, t)| SessionDown::Welcome {
            observer: NodeId(o),
            observer_leader: NodeId(l).non_zero(),
            cluster_time: LogTime(t)
        }),
        ("[a-z ]{0,20}", any::<bool>(), any::<u64>()).prop_map(|(reason, fatal, above)| SessionDown::Refused {
            reason,
            fatal,
            raise_above: Incarnation(above).non_zero(),
        }),
        prop::collection::vec(permit(), 0..3).prop_map(SessionDown::Permits),
        answer.prop_map(SessionDown::Lease),
        assignments.prop_map(SessionDown::Assignments),
        any::<(u64, u64, i64, u64, bool, i64)>().prop_map(|(seq, sent, time, leader, no_drain_target, accepted)| {
            SessionDown::HeartbeatAck {
                seq,
                sent: BootTime(sent),
                cluster_time: LogTime(time),
                observer_leader: NodeId(leader).non_zero(),
                no_drain_target,
                time_accepted: LogTime(accepted),
                forward_jump_accepted: LogTime(accepted / 2),
                accepts_deltas: seq % 2 == 0,
            }
        }),
    ]
}

proptest! {
    #[test]
    fn permits_round_trip(permit in permit()) {
        prop_assert_eq!(Permit::try_from(wire::Permit::from(permit.clone())), Ok(permit));
    }

    #[test]
    fn node_messages_round_trip(message in up()) {
        prop_assert_eq!(SessionUp::try_from(wire::SessionUp::from(message.clone())), Ok(message));
    }

    #[test]
    fn observer_messages_round_trip(message in down()) {
        prop_assert_eq!(SessionDown::try_from(wire::SessionDown::from(message.clone())), Ok(message));
    }

    #[test]
    fn last_heard_tables_round_trip(
        observer in 1u64.., wall in any::<i64>(), nodes in prop::collection::vec((1u64.., any::<u64>(), any_duration()), 0..4),
        (disk, term, memory) in (any::<u128>(), any::<u64>(), 0u32..4)
    ) {
        let nodes = nodes.into_iter().map(|(n, i, age)| (NodeId(n), Incarnation(i), age)).collect();
        let memory = LogIntegrity::from_number(memory);
        let observer =
            ObserverInfo { node: NodeId(observer), pid: 7, disk_space: DiskSpace::Low, log_integrity: memory, ..Default::default() };
        let observer = ObserverInfo { stalled: true, log_damaged: true, ..observer };
        let life = ObserverIncarnation { node: NodeId(9), incarnation: Incarnation(term), disk: DiskId(disk) };
        let last = (Term(term), LogIndex(7));
        let rejoin = RejoinInfo { disk: DiskId(disk), term: Term(term), last, heard: vec![life] };
        let table = LastHeard { observer, wall: LogTime(wall), steady_time: LogTime(wall / 2), nodes, rejoin, denials: vec![crate::v1::AuditRecord::default()] };
        prop_assert_eq!(LastHeard::try_from(wire::LastHeard::from(table.clone())), Ok(table));
    }
}

#[test]
fn errors_name_the_invalid_field() {
    let empty = Permit::try_from(wire::Permit::default()).expect_err("no ids");
    assert_eq!((empty.message, empty.field), ("Permit", "raft_group_id"));
    assert!(SessionUp::try_from(wire::SessionUp::default()).is_err());
    assert!(LeadershipEnd::try_from(wire::LeadershipEnd::default()).is_err());
    let report = wire::ReplicaReport { raft_group_id: 1, replica: 1, role: 9, ..Default::default() };
    assert_eq!(ReplicaReport::try_from(report).expect_err("role").field, "role");
    let hello = wire::Hello { protocol_version: PROTOCOL_VERSION + 1, ..Default::default() };
    assert_eq!(Hello::try_from(hello).expect_err("newer").field, "protocol_version");
}

#[test]
fn exit_notices_round_trip_and_a_keep_alive_decodes_to_none() {
    let notice = ExitNotice { node: NodeId(2), incarnation: Incarnation(7), secret: "s".to_owned(), status: -9 };
    let raw = exit_notice_to_wire(ClusterId(5), notice.clone());
    assert_eq!(exit_notice_from_wire(raw.clone()), Ok((ClusterId(5), Some(notice))));
    assert_eq!(exit_notice_from_wire(wire::ExitNoticeRequest { keep_alive: true, ..raw }), Ok((ClusterId(5), None)));
}
