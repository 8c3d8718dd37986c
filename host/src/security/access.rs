//! The rights of one call.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::access::{forbidden, AccessPolicy, OwnedResource, PasswordVerifiers, Principal, Resource, Right};
use quorate_proto::groups::truncate;
use quorate_proto::refusal::{Reason, Refusal};
use tokio::sync::watch;

use super::login::{not_ready, Login, Method};
use super::Enforcer;

/// A call remembers this many granted rights. Beyond that, any change of the policy ends it, and the client retries.
const GRANTS_MAX: usize = 256;
/// A call's name is truncated to this many bytes.
const OPERATION_MAX: usize = 100;
/// A token is checked at least this often, because its key can be withdrawn and the wall clock can jump.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Who makes a call, and what it may do. Every request that has passed the layer has one in its extensions. Clones are
/// cheap, and share what has been granted.
#[derive(Clone, Debug)]
pub struct Access(Arc<Call>);

#[derive(Debug)]
struct Call {
    /// `None` in a plaintext cluster.
    enforcer: Option<Arc<Enforcer>>,
    login: Login,
    address: SocketAddr,
    operation: String,
    granted: Mutex<Vec<(Right, OwnedResource)>>,
}

impl Access {
    pub(super) fn new(enforcer: Arc<Enforcer>, login: Login, address: SocketAddr, operation: &str) -> Self {
        let operation = truncate(operation, OPERATION_MAX).to_owned();
        Self(Arc::new(Call { enforcer: Some(enforcer), login, address, operation, granted: Mutex::default() }))
    }

    /// A caller in a plaintext cluster. It may do anything.
    #[must_use]
    pub fn anonymous(address: SocketAddr) -> Self {
        let login = Login::anonymous(address.ip());
        Self(Arc::new(Call { enforcer: None, login, address, operation: String::new(), granted: Mutex::default() }))
    }

    /// A data node that acts for itself. It may do anything that can be forwarded.
    pub(super) fn data_node(address: SocketAddr) -> Self {
        let login = Login::new(Principal::data_node(), Method::DataNode);
        Self(Arc::new(Call { enforcer: None, login, address, operation: String::new(), granted: Mutex::default() }))
    }

    /// The same caller in another call of a connection that authenticates only once. Nothing has been granted to it.
    #[must_use]
    pub fn for_call(&self, operation: &str) -> Self {
        match &self.0.enforcer {
            Some(enforcer) => Self::new(Arc::clone(enforcer), self.0.login.clone(), self.0.address, operation),
            None => self.clone(),
        }
    }

    /// Whether the caller is a data node that acts for itself.
    #[must_use]
    pub fn is_data_node(&self) -> bool {
        self.method() == Method::DataNode
    }

    /// The caller.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        self.0.login.principal()
    }

    /// How the caller has authenticated.
    #[must_use]
    pub fn method(&self) -> Method {
        self.0.login.method()
    }

    /// The caller's IP address and port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// The caller's address for the audit log. For a forwarded call, it also names the data node.
    #[must_use]
    pub fn origin(&self) -> String {
        self.0.login.via().map_or_else(|| self.address().to_string(), |via| format!("{} via {via}", self.address()))
    }

    /// Whether the caller has a right now. Use it to filter lists: a denial is not reported, and a right is not
    /// remembered.
    #[must_use]
    pub fn allows(&self, right: Right, resource: Resource<'_>) -> bool {
        self.check(right, resource).is_ok()
    }

    /// Checks a right, and remembers it for [`Self::revoked`]. Validate the resource's name first.
    ///
    /// # Errors
    /// `FORBIDDEN`; or `UNAUTHENTICATED` if the credentials are no longer valid. The refusal is reported for the audit
    /// log.
    pub fn require(&self, right: Right, resource: Resource<'_>) -> Result<(), Refusal> {
        if self.0.enforcer.is_none() {
            return Ok(());
        }
        // Hold the lock during the check, so that `revoked` sees every right that an older policy has granted.
        let mut granted = self.granted();
        self.check(right, resource).inspect_err(|refusal| self.report(refusal))?;
        let is_known = granted.iter().any(|(known, on)| *known == right && on.as_ref() == resource);
        if !is_known && granted.len() <= GRANTS_MAX {
            granted.push((right, resource.to_owned()));
        }
        Ok(())
    }

    /// Reports a refusal that a handler has decided by itself, for the audit log.
    pub fn report(&self, refusal: &Refusal) {
        if let Some(enforcer) = &self.0.enforcer {
            enforcer.denials.report(self.principal().as_str(), self.0.address, &self.0.operation, refusal);
        }
    }

    /// Checks the caller's own password, under the same rate limit as a login. Returns its verifiers.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if it is wrong, or the caller has none.
    pub async fn check_own_password(&self, password: &str) -> Result<PasswordVerifiers, Refusal> {
        let enforcer = self.0.enforcer.as_ref().ok_or_else(not_ready)?;
        let policy = self.policy().ok_or_else(not_ready)?;
        let checked = enforcer.logins.check_password(self.0.address.ip(), self.principal().as_str(), password, &policy);
        checked.await.inspect_err(|refusal| self.report(refusal))
    }

    /// Follows the policy, for a stream whose content is filtered by it. `None` in a plaintext cluster.
    #[must_use]
    pub fn watch_policy(&self) -> Option<watch::Receiver<Option<Arc<AccessPolicy>>>> {
        self.0.enforcer.as_ref().map(|enforcer| enforcer.policy.subscribe())
    }

    /// Completes once the credentials have become invalid, or the caller has lost a right that [`Self::require`] has
    /// granted. Never completes in a plaintext cluster.
    pub async fn revoked(&self) -> Refusal {
        let Some(mut policy) = self.watch_policy() else { return std::future::pending().await };
        let mut has_changed = false;
        loop {
            if let Err(refusal) = self.check_again(has_changed) {
                return refusal;
            }
            let until_expiry =
                self.0.login.expires().map(|at| at.duration_since(SystemTime::now()).unwrap_or_default());
            // `changed` cannot fail, because `self` keeps the sender alive.
            has_changed = match until_expiry {
                Some(left) => tokio::time::timeout(left.min(EXPIRY_CHECK_INTERVAL), policy.changed()).await.is_ok(),
                None => policy.changed().await.is_ok(),
            };
        }
    }

    fn check_again(&self, policy_has_changed: bool) -> Result<(), Refusal> {
        let granted = self.granted();
        self.0.login.check_valid(self.policy().as_deref())?;
        if policy_has_changed && granted.len() > GRANTS_MAX {
            let what = "access rights have changed, and must be checked again";
            return Err(Refusal::new(Reason::Busy, what, self.principal().as_str(), "open the stream again"));
        }
        granted.iter().try_for_each(|(right, resource)| self.check(*right, resource.as_ref()))
    }

    fn check(&self, right: Right, resource: Resource<'_>) -> Result<(), Refusal> {
        let Some(enforcer) = &self.0.enforcer else { return Ok(()) };
        let policy = enforcer.policy.borrow();
        self.0.login.check_valid(policy.as_deref())?;
        match policy.as_deref() {
            Some(policy) => policy.require(self.principal(), right, resource),
            None if self.principal().is_recovery() => Ok(()),
            None => Err(forbidden(self.principal(), right, resource)),
        }
    }

    fn policy(&self) -> Option<Arc<AccessPolicy>> {
        self.0.enforcer.as_ref()?.policy.borrow().clone()
    }

    fn granted(&self) -> MutexGuard<'_, Vec<(Right, OwnedResource)>> {
        self.0.granted.lock()
    }
}
