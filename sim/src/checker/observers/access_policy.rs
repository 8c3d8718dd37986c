//! Invariants of the access policy (protocol A1, A2): an admin always remains, a replaced initial admin does not
//! return, and each node's policy never goes back and ends as the observers' policy.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::access::{AccessPolicy, Principal, Resource, Right};
use quorate_proto::ids::{DirectoryVersion, NodeId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "access policy";
/// The observers' `initial_admin`. The workload may remove it, but never grants it anything.
pub const INITIAL_ADMIN: &str = "root";

/// The policies that the observers have applied and that the nodes enforce.
#[derive(Debug, Default)]
pub struct Policies {
    /// The policies of the current directory.
    applied: BTreeMap<DirectoryVersion, Arc<AccessPolicy>>,
    /// The newest policy of each node, across its restarts.
    newest: BTreeMap<NodeId, DirectoryVersion>,
    /// The policy of each node's current process.
    enforced: BTreeMap<NodeId, Arc<AccessPolicy>>,
}

fn admins(policy: &AccessPolicy) -> Vec<Principal> {
    policy.principals().into_iter().filter(|who| policy.allows(who, Right::Admin, Resource::Cluster)).collect()
}

impl Policies {
    /// The observers have lost their directory, and with it the changes that reached no node.
    pub fn directory_lost(&mut self) {
        self.applied.clear();
    }

    /// A node starts a new process.
    pub fn node_started(&mut self, node: NodeId) {
        self.enforced.remove(&node);
    }

    /// Records an observer's policy.
    ///
    /// # Errors
    /// Compared with the preceding policy, it has lost all admins, or has regained the initial one.
    pub fn applied(&mut self, now: Instant, policy: &Arc<AccessPolicy>) -> Result<(), Violation> {
        let version = policy.version();
        self.applied.insert(version, Arc::clone(policy));
        let Some((_, earlier)) = self.applied.range(..version).next_back() else { return Ok(()) };
        let (before, after) = (admins(earlier), admins(policy));
        let has_initial = |admins: &[Principal]| admins.iter().any(|admin| admin.as_str() == INITIAL_ADMIN);
        // A rebuild replaces the policy of the empty directory as a whole.
        let is_rebuilt = version.get() - earlier.version().get() > 1 << 32;
        let what = match () {
            () if before.is_empty() => return Ok(()),
            () if after.is_empty() => "has no admin",
            () if has_initial(&after) && !has_initial(&before) && !is_rebuilt => "has the initial admin again",
            () => return Ok(()),
        };
        Err(Violation::new(NAME, now, format!("the policy of {version} {what}")))
    }

    /// Records the policy that a node begins to enforce.
    ///
    /// # Errors
    /// The node has enforced a newer one, or the observers have another policy under this version.
    pub fn enforces(&mut self, now: Instant, node: NodeId, policy: Arc<AccessPolicy>) -> Result<(), Violation> {
        let version = policy.version();
        if let Some(newer) = self.newest.insert(node, version).filter(|newest| *newest > version) {
            return Err(Violation::new(NAME, now, format!("{node} goes back from {newer} to {version}")));
        }
        if self.applied.get(&version).is_some_and(|applied| *applied != policy) {
            return Err(Violation::new(NAME, now, format!("{node} and the observers differ at {version}")));
        }
        self.enforced.insert(node, policy);
        Ok(())
    }

    /// Checks a running node at the end of a run.
    ///
    /// # Errors
    /// It does not enforce the observers' newest policy, or that has no admin.
    pub fn converged(&self, now: Instant, node: NodeId) -> Result<(), Violation> {
        let (newest, enforced) = (self.applied.values().next_back(), self.enforced.get(&node));
        if newest == enforced && newest.is_some_and(|policy| !admins(policy).is_empty()) {
            return Ok(());
        }
        let [newest, enforced] = [newest, enforced].map(|policy| policy.map(|it| (it.version(), admins(it))));
        Err(Violation::new(NAME, now, format!("{node} ends with {enforced:?}, and the observers with {newest:?}")))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::access::PolicyChange;

    use super::*;

    fn policy(version: u64, admin: Option<&str>) -> Arc<AccessPolicy> {
        let empty = AccessPolicy::default().with_version(DirectoryVersion(version));
        let grant = |name: &str| empty.changed(&PolicyChange::InitialAdmin(name.parse().unwrap()), empty.version());
        Arc::new(admin.map_or_else(|| empty.clone(), |name| grant(name).unwrap()))
    }

    #[test]
    fn losing_all_admins_or_regaining_the_initial_one_is_a_violation() {
        for (next, is_ok) in [(None, false), (Some(INITIAL_ADMIN), false), (Some("lee"), true)] {
            let mut policies = Policies::default();
            policies.applied(Instant(1), &policy(1, Some("kim"))).unwrap();
            assert_eq!(policies.applied(Instant(2), &policy(2, next)).is_ok(), is_ok, "{next:?}");
        }
    }

    #[test]
    fn a_node_that_goes_back_differs_or_stays_behind_is_a_violation() {
        let (mut policies, now, node) = (Policies::default(), Instant(1), NodeId(1));
        policies.applied(now, &policy(2, Some("kim"))).unwrap();
        assert!(policies.enforces(now, node, policy(2, Some("lee"))).is_err());
        policies.enforces(now, node, policy(2, Some("kim"))).unwrap();
        assert_eq!(policies.converged(now, node), Ok(()));
        policies.node_started(node);
        assert!(policies.converged(now, node).is_err());
        assert!(policies.enforces(now, node, policy(1, Some("kim"))).is_err());
    }
}
