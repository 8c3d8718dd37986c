//! The observer leader's decisions on lease requests (L1–L5).

use quorate_consensus::directory::{CommandKind, Death, DirectoryCommand};
use quorate_proto::control::{Permit, PermitKind};
use quorate_proto::ids::OperationId;
use quorate_proto::ids::{ConfigVersion, PermitEpoch, ReplicaId, Term};
use quorate_proto::time::LogTime;

use super::*;

const LEASE: Duration = Duration::from_secs(8);
const GROUP: RaftGroupId = RaftGroupId(2);

fn apply(directory: &mut Directory, kind: CommandKind) {
    let index = directory.applied().0.next();
    let command = DirectoryCommand { at: LogTime(1), call: None, operation: OperationId::NONE, kind };
    directory.apply(index, Term(1), command).result.expect("the command is accepted");
}

fn permit(directory: &mut Directory, epoch: u64, node: u64) {
    let candidate = directory.partition(GROUP).and_then(|p| p.replica_on(NodeId(node))).expect("member");
    let permit = Permit {
        group: GROUP,
        epoch: PermitEpoch(epoch),
        candidate,
        candidate_incarnation: Incarnation(1),
        config_version: ConfigVersion(1),
        evidence: Vec::new(),
        predecessors_ended: false,
        open_holders: Vec::new(),
        flushed: Vec::new(),
        kind: PermitKind::Normal,
        handoff: None,
    };
    apply(directory, CommandKind::IssuePermits { death: None, permits: vec![permit] });
}

fn item(directory: &Directory, node: u64, term: u64, epoch: u64) -> LeaseItem {
    let replica = directory.partition(GROUP).and_then(|p| p.replica_on(NodeId(node))).expect("member");
    LeaseItem { group: GROUP, replica, term: Term(term), permit_epoch: PermitEpoch(epoch) }
}

fn requester(node: u64) -> LeaseRequester {
    LeaseRequester { node: NodeId(node), incarnation: Incarnation(1), write_proof: true, permit_pending: false }
}

/// Node 1 leads term 4 by epoch 1, with a full lease.
fn leased_partition() -> (Directory, LeaseTable, BootTime) {
    let mut directory = crate::fixtures::directory_with_one_partition();
    permit(&mut directory, 1, 1);
    let mut table = LeaseTable::default();
    let now = BootTime(1_000_000_000_000);
    let first = item(&directory, 1, 4, 1);
    let LeaseDecision::Grant(lease) = table.decide(&directory, requester(1), &first, now) else {
        panic!("L1: at once")
    };
    apply(&mut directory, CommandKind::GrantLease { group: GROUP, lease });
    table.extend(GROUP, now, LEASE);
    (directory, table, now)
}

#[test]
fn an_unexpired_lease_is_renewed_despite_later_permits() {
    let (mut directory, table, now) = leased_partition();
    permit(&mut directory, 2, 2);
    let renewal = item(&directory, 1, 4, 1);
    assert_eq!(table.decide(&directory, requester(1), &renewal, now + LEASE / 2), LeaseDecision::Renew);
}

#[test]
fn an_expired_lease_is_renewed_only_until_a_later_permit_commits() {
    let (mut directory, table, now) = leased_partition();
    let late = now + LEASE;
    let renewal = item(&directory, 1, 4, 1);
    assert!(table.is_expired(GROUP, late));
    assert_eq!(table.decide(&directory, requester(1), &renewal, late), LeaseDecision::Renew);
    let pending = LeaseRequester { permit_pending: true, ..requester(1) };
    assert_eq!(table.decide(&directory, pending, &renewal, late), LeaseDecision::Retry, "a permit is in flight");
    permit(&mut directory, 2, 2);
    assert_eq!(table.decide(&directory, requester(1), &renewal, late), LeaseDecision::Superseded);
}

#[test]
fn an_older_or_released_term_is_superseded_for_good() {
    let (mut directory, table, now) = leased_partition();
    permit(&mut directory, 2, 2);
    let winner = item(&directory, 2, 5, 2);
    let LeaseDecision::Grant(lease) = table.decide(&directory, requester(2), &winner, now) else {
        panic!("greater term")
    };
    apply(&mut directory, CommandKind::GrantLease { group: GROUP, lease });
    let old = item(&directory, 1, 4, 1);
    assert_eq!(table.decide(&directory, requester(1), &old, now), LeaseDecision::Superseded);
    let replica = winner.replica;
    apply(&mut directory, CommandKind::Release { group: GROUP, replica, term: Term(5), fenced: false });
    assert_eq!(table.decide(&directory, requester(2), &winner, now), LeaseDecision::Superseded);
}

#[test]
fn a_lease_requires_a_recent_flush() {
    let (mut directory, table, now) = leased_partition();
    let without = LeaseRequester { write_proof: false, ..requester(1) };
    let renewal = item(&directory, 1, 4, 1);
    assert_eq!(table.decide(&directory, without, &renewal, now), LeaseDecision::Retry);
    permit(&mut directory, 2, 2);
    let first = item(&directory, 2, 5, 2);
    assert_eq!(
        table.decide(&directory, LeaseRequester { node: NodeId(2), ..without }, &first, now),
        LeaseDecision::Retry
    );
}

#[test]
fn dead_unknown_and_non_member_nodes_get_no_lease() {
    let (mut directory, table, now) = leased_partition();
    let renewal = item(&directory, 1, 4, 1);
    assert_eq!(table.decide(&directory, requester(2), &renewal, now), LeaseDecision::Retry, "not its replica");
    assert_eq!(table.decide(&directory, requester(9), &renewal, now), LeaseDecision::Retry);
    let foreign = LeaseItem { replica: ReplicaId(99), ..renewal };
    assert_eq!(table.decide(&directory, requester(1), &foreign, now), LeaseDecision::Retry);
    let death = Death { node: NodeId(1), incarnation: Incarnation(1), cause: String::new() };
    apply(&mut directory, CommandKind::Death(death));
    assert_eq!(table.decide(&directory, requester(1), &renewal, now), LeaseDecision::Retry);
}

#[test]
fn a_new_observer_leader_treats_all_leases_as_just_renewed() {
    let (directory, _, now) = leased_partition();
    let mut table = LeaseTable::default();
    assert_eq!(table.remaining(GROUP, now), None);
    table.renew_all(&directory, now, LEASE);
    assert_eq!(table.remaining(GROUP, now), Some(LEASE));
    assert!(!table.is_expired(GROUP, now + LEASE / 2));
}
