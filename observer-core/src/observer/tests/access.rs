//! Tests of the access policy in the directory, and of its way to the data nodes (protocol A1, A2).

use std::time::Duration;

use quorate_consensus::directory::{CommandKind, Directory, DirectoryCommand};
use quorate_proto::access::{AccessPolicy, AclRule, PolicyChange, Principal, Resource, ResourcePattern, Right};
use quorate_proto::control::SessionDown;
use quorate_proto::ids::{LogIndex, NodeId, OperationId, Term};
use quorate_proto::refusal::Reason;
use quorate_proto::time::LogTime;

use super::harness::TestCluster;
use super::rebuild::{plan, rebuild, wiped};
use super::MS;
use crate::observer::event::AdminRequest;

fn who(name: &str) -> Principal {
    name.parse().expect("a principal")
}

fn admin_rule(name: &str) -> Vec<AclRule> {
    vec![AclRule::new(name.parse().expect("a subject"), Right::Admin, ResourcePattern::cluster()).expect("a rule")]
}

fn admins(policy: &AccessPolicy) -> Vec<String> {
    let is_admin = |principal: &Principal| policy.allows(principal, Right::Admin, Resource::Cluster);
    policy.principals().into_iter().filter(is_admin).map(|principal| principal.to_string()).collect()
}

impl TestCluster {
    fn set_initial_admin(&mut self) {
        self.cores.values_mut().for_each(|core| core.config_mut().initial_admin = Some(who("root")));
    }

    fn secure() -> Self {
        let mut cluster = Self::new();
        cluster.set_initial_admin();
        cluster.start(1);
        cluster.run_until("the initial admin", |w| w.directory().access_policy().has_admin());
        cluster
    }

    fn change_access(&mut self, change: PolicyChange) -> Result<(), Reason> {
        let ticket = self.send_admin(&AdminRequest::Access(change));
        self.admin[&ticket].clone().map(|_| ()).map_err(|refusal| refusal.reason)
    }

    fn replace_root_with_kim(&mut self) {
        assert_eq!(self.change_access(PolicyChange::Grant(admin_rule("kim"))), Ok(()));
        assert_eq!(self.change_access(PolicyChange::DeleteUser(who("root"))), Ok(()));
    }

    fn cached_policy(&self, node: u64) -> AccessPolicy {
        let cached = Directory::decode(&self.nodes[&NodeId(node)].cached_directory).expect("a directory");
        AccessPolicy::clone(cached.access_policy())
    }
}

#[test]
fn a_change_reaches_every_node_without_a_timer_and_without_new_assignments() {
    let mut cluster = TestCluster::secure();
    cluster.sent.clear();
    cluster.replace_root_with_kim();
    for node in 1..=3 {
        assert_eq!(admins(&cluster.cached_policy(node)), ["kim"]);
    }
    assert!(!cluster.sent.iter().any(|(.., message)| matches!(message, SessionDown::Assignments(_))));
}

#[test]
fn a_replaced_initial_admin_does_not_return_with_a_new_observer_leader() {
    let mut cluster = TestCluster::secure();
    assert_eq!(admins(cluster.directory().access_policy()), ["root"]);
    cluster.replace_root_with_kim();
    cluster.kill(cluster.leader().expect("leads").get());
    cluster.run(Duration::from_secs(8));
    assert!(cluster.leader().is_some());
    assert_eq!(admins(cluster.directory().access_policy()), ["kim"]);
}

#[test]
fn observers_without_data_nodes_grant_the_initial_admin_after_a_wait() {
    let mut cluster = TestCluster::new();
    cluster.set_initial_admin();
    cluster.run_until("a leader", |w| w.leader().is_some());
    cluster.run(MS(2_000));
    assert!(!cluster.directory().access_policy().has_admin());
    cluster.run_until("the initial admin", |w| w.directory().access_policy().has_admin());
}

#[test]
fn a_lost_directory_has_no_admin_until_the_rebuild_restores_the_policy() {
    let mut cluster = TestCluster::secure();
    cluster.replace_root_with_kim();
    let before = cluster.cached_policy(1).version();
    wiped(&mut cluster);
    cluster.set_initial_admin();
    cluster.run(Duration::from_secs(14));
    assert_eq!(**cluster.directory().access_policy(), AccessPolicy::default());
    assert_eq!(cluster.change_access(PolicyChange::Grant(admin_rule("lee"))), Err(Reason::NeedsOperator));
    let shown = plan(&cluster).expect("a plan");
    assert!(shown.effect.iter().any(|line| line.contains("access policy")), "{:?}", shown.effect);
    assert_eq!(rebuild(&mut cluster, &shown.token), Ok(()));
    cluster.run(MS(2_000));
    assert_eq!(admins(cluster.directory().access_policy()), ["kim"]);
    assert_eq!(cluster.cached_policy(1), **cluster.directory().access_policy());
    assert!(cluster.cached_policy(1).version() > before);
}

#[test]
fn an_invalid_change_is_refused_before_it_is_proposed() {
    let mut cluster = TestCluster::secure();
    let change = PolicyChange::DeleteUser(Principal::anonymous(None));
    assert_eq!(cluster.change_access(change), Err(Reason::InvalidArgument));
    assert!(cluster.fatal.is_empty(), "{:?}", cluster.fatal);
}

/// Applies commands that were all proposed before the first was applied.
fn apply_all(commands: Vec<(u128, PolicyChange)>) -> (Directory, Vec<Option<Reason>>) {
    let mut directory = Directory::default();
    let apply = |(index, (operation, change))| {
        let (operation, kind) = (OperationId(operation), CommandKind::Access(change));
        let command = DirectoryCommand { at: LogTime(1), call: None, operation, kind };
        let command = DirectoryCommand::decode(command.encode()).expect("decodes");
        directory.apply(LogIndex(index), Term(1), command).result.err().map(|refusal| refusal.reason)
    };
    let reasons = (1..).zip(commands).map(apply).collect();
    assert_eq!(Directory::decode(&directory.encode()).as_ref(), Ok(&directory));
    (directory, reasons)
}

#[test]
fn two_admins_cannot_remove_each_other_concurrently() {
    let (directory, reasons) = apply_all(vec![
        (1, PolicyChange::Grant([admin_rule("kim"), admin_rule("lee")].concat())),
        (2, PolicyChange::Revoke(admin_rule("kim"))),
        (3, PolicyChange::DeleteUser(who("lee"))),
    ]);
    assert_eq!(reasons, [None, None, Some(Reason::RefusedUnsafe)]);
    assert_eq!(admins(directory.access_policy()), ["lee"]);
}

#[test]
fn a_late_duplicate_of_a_grant_does_not_undo_its_revocation() {
    let (directory, reasons) = apply_all(vec![
        (0, PolicyChange::InitialAdmin(who("root"))),
        (1, PolicyChange::Grant(admin_rule("kim"))),
        (2, PolicyChange::Revoke(admin_rule("kim"))),
        (1, PolicyChange::Grant(admin_rule("kim"))),
    ]);
    assert_eq!(reasons, [None; 4]);
    assert_eq!(admins(directory.access_policy()), ["root"]);
}
