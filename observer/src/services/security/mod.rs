//! The `Security` service: users, roles and access rules.
//!
//! - `queries`: answers from this observer's copy of the policy.
//! - `password_quota`: how often users may change their own passwords.
//!
//! Changes go to the core. No password gets that far: it is replaced by its verifiers here.

mod password_quota;
mod queries;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_host::security::{derive_verifiers, Access};
use quorate_observer_core::observer::event::AdminRequest;
use quorate_proto::access::{
    check_password, AccessPolicy, AclRule, PasswordVerifiers, PolicyChange, Principal, Resource, Right, RoleName,
    Subject, UserName,
};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::status::status;
use quorate_proto::v1::security_server::{Security, SecurityServer};
use quorate_proto::v1::{self, PolicyChangeResponse};
use tonic::{Request as Call, Response, Status};

use super::directory::parse_operation_id;
use super::{split, CoreHandle};
use password_quota::PasswordQuota;

/// The largest request has 100 rules of about 550 bytes.
const MAX_REQUEST_BYTES: usize = 128 << 10;
const SUBJECT: &str = "access control";

type Reply<T> = Result<Response<T>, Status>;

/// The `Security` service.
pub struct SecurityService {
    core: CoreHandle,
    own_passwords: PasswordQuota,
}

impl SecurityService {
    /// Creates the server, for a tonic router.
    #[must_use]
    pub fn server(core: CoreHandle) -> SecurityServer<Self> {
        SecurityServer::new(Self { core, own_passwords: PasswordQuota::default() })
            .max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    /// Makes a change that only an admin may make. `change` does not run for anyone else.
    async fn as_admin<T, F>(&self, call: Call<T>, change: impl FnOnce(T) -> F) -> Reply<PolicyChangeResponse>
    where
        F: std::future::Future<Output = Result<(PolicyChange, Bytes), Refusal>>,
    {
        let (access, request) = split(call)?;
        let changed = async {
            policy_of(&access)?;
            require_admin(&access)?;
            let (change, operation) = change(request).await?;
            self.change(&access, change, &operation).await
        };
        reply(changed.await)
    }

    async fn change(&self, access: &Access, change: PolicyChange, id: &Bytes) -> Result<PolicyChangeResponse, Refusal> {
        let operation = parse_operation_id(SUBJECT, id)?;
        self.core
            .admin(access, AdminRequest::Idempotent { operation, request: Box::new(AdminRequest::Access(change)) })
            .await?;
        // The shell publishes a policy before it answers the request that changed it.
        Ok(PolicyChangeResponse { directory_version: policy_of(access)?.version().get() })
    }

    /// A retry must derive the same verifiers, because they show whether it has the same password.
    fn salt(&self, change: &str, operation_id: &[u8]) -> [u8; 32] {
        if operation_id.iter().all(|byte| *byte == 0) {
            return rand::random();
        }
        let mut hasher = blake3::Hasher::new_derive_key("quorate password salt");
        hasher.update(format!("{} {change} ", self.core.config.cluster()).as_bytes()).update(operation_id);
        hasher.finalize().into()
    }

    async fn password(
        &self,
        access: &Access,
        request: v1::SetPasswordRequest,
    ) -> Result<PolicyChangeResponse, Refusal> {
        policy_of(access)?;
        let caller = access.principal();
        let user: UserName = if request.user.is_empty() { caller.as_str() } else { &request.user }.parse()?;
        let is_own = user.principal() == *caller;
        let invalid = |what, action| Err(Refusal::new(Reason::InvalidArgument, what, user.as_str(), action));
        check_password(&request.password)?;
        let replaces = match (is_own, request.old_password.is_empty()) {
            (true, false) => {
                self.own_passwords.check(&user, Instant::now())?;
                Some(access.check_own_password(&request.old_password).await?.sha256.salt)
            }
            (true, true) if !access.allows(Right::Admin, Resource::Cluster) => {
                return invalid("the old password is missing", "give it, or ask an admin to set a new one");
            }
            (_, true) => require_admin(access).map(|()| None)?,
            (false, false) => {
                require_admin(access)?;
                return invalid("only your own old password can be checked", "leave the old password out");
            }
        };
        let is_charged = replaces.is_some();
        let salt = self.salt(&format!("{caller} sets {user}"), &request.operation_id);
        let verifiers = derive(request.password, salt).await?;
        let change = PolicyChange::SetPassword { user: user.clone(), verifiers, replaces };
        let changed = self.change(access, change, &request.operation_id).await;
        if is_charged && changed.is_ok() {
            self.own_passwords.charge(user, Instant::now());
        }
        changed
    }
}

fn reply<T>(result: Result<T, Refusal>) -> Reply<T> {
    result.map(Response::new).map_err(status)
}

fn require_admin(access: &Access) -> Result<(), Refusal> {
    access.require(Right::Admin, Resource::Cluster)
}

/// This observer's policy. Before the first one, only a recovery certificate gets this far.
///
/// # Errors
/// The cluster has no TLS. Its callers are unknown, so they must not prepare rights for the time when it has.
fn policy_of(access: &Access) -> Result<Arc<AccessPolicy>, Refusal> {
    let policy = access.watch_policy().ok_or_else(|| {
        let what = "this cluster has no TLS, so it has no users, roles or access rules";
        Refusal::new(Reason::RefusedUnsafe, what, SUBJECT, "configure [tls] on all observers and nodes")
    })?;
    let current = policy.borrow().clone();
    Ok(current.unwrap_or_default())
}

/// Answers a query. An admin may see everything, and any other caller what concerns itself.
fn query<T, R>(call: Call<T>, answer: impl FnOnce(&Access, &AccessPolicy, T) -> Result<R, Refusal>) -> Reply<R> {
    let (access, request) = split(call)?;
    reply(policy_of(&access).and_then(|policy| answer(&access, &policy, request)))
}

/// Key derivation is slow by design, so it must not run on the threads that serve the nodes' sessions.
async fn derive(password: String, salt: [u8; 32]) -> Result<PasswordVerifiers, Refusal> {
    check_password(&password)?;
    let derived = tokio::task::spawn_blocking(move || derive_verifiers(&password, salt)).await;
    derived.map_err(|_| Refusal::new(Reason::Busy, "the observer is shutting down", SUBJECT, "repeat the call"))
}

fn parse_rules(rules: Vec<v1::AclRule>) -> Result<Vec<AclRule>, Refusal> {
    Ok(rules.into_iter().map(AclRule::try_from).collect::<Result<_, _>>()?)
}

fn parse_members(request: &v1::RoleMembersRequest) -> Result<(RoleName, Vec<Principal>), Refusal> {
    Ok((request.role.parse()?, request.principals.iter().map(|text| text.parse()).collect::<Result<_, _>>()?))
}

#[tonic::async_trait]
impl Security for SecurityService {
    async fn who_am_i(&self, call: Call<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIResponse> {
        let (access, _) = split(call)?;
        let policy = policy_of(&access).unwrap_or_default();
        Ok(Response::new(queries::who_am_i(&policy, access.principal(), access.method())))
    }

    async fn create_user(&self, call: Call<v1::CreateUserRequest>) -> Reply<PolicyChangeResponse> {
        let change = |request: v1::CreateUserRequest| async move {
            let user: UserName = request.user.parse()?;
            let salt = self.salt(&format!("creates {user}"), &request.operation_id);
            let verifiers = derive(request.password, salt).await?;
            Ok((PolicyChange::CreateUser { user, verifiers }, request.operation_id))
        };
        self.as_admin(call, change).await
    }

    async fn set_password(&self, call: Call<v1::SetPasswordRequest>) -> Reply<PolicyChangeResponse> {
        let (access, request) = split(call)?;
        reply(self.password(&access, request).await)
    }

    async fn delete_user(&self, call: Call<v1::DeleteUserRequest>) -> Reply<PolicyChangeResponse> {
        let change = |request: v1::DeleteUserRequest| async move {
            Ok((PolicyChange::DeleteUser(request.user.parse()?), request.operation_id))
        };
        self.as_admin(call, change).await
    }

    async fn list_users(&self, call: Call<v1::ListUsersRequest>) -> Reply<v1::ListUsersResponse> {
        query(call, |access, policy, _| require_admin(access).map(|()| queries::users(policy)))
    }

    async fn grant(&self, call: Call<v1::GrantRequest>) -> Reply<PolicyChangeResponse> {
        let change = |request: v1::GrantRequest| async move {
            let rules = parse_rules(request.rules)?;
            for rule in &rules {
                if let Subject::Principal(principal) = rule.subject() {
                    self.core.config.jwt.check_can_authenticate(principal)?;
                }
            }
            Ok((PolicyChange::Grant(rules), request.operation_id))
        };
        self.as_admin(call, change).await
    }

    async fn revoke(&self, call: Call<v1::RevokeRequest>) -> Reply<PolicyChangeResponse> {
        let change = |request: v1::RevokeRequest| async move {
            Ok((PolicyChange::Revoke(parse_rules(request.rules)?), request.operation_id))
        };
        self.as_admin(call, change).await
    }

    async fn list_acls(&self, call: Call<v1::ListAclsRequest>) -> Reply<v1::ListAclsResponse> {
        query(call, |access, policy, request| queries::rules(policy, access.principal(), &request))
    }

    async fn check_access(&self, call: Call<v1::CheckAccessRequest>) -> Reply<v1::CheckAccessResponse> {
        query(call, |access, policy, request| {
            if request.principal.is_empty() || request.principal == access.principal().as_str() {
                return queries::check(policy, access.principal(), &request);
            }
            require_admin(access)?;
            queries::check(policy, &request.principal.parse()?, &request)
        })
    }

    async fn add_to_role(&self, call: Call<v1::RoleMembersRequest>) -> Reply<PolicyChangeResponse> {
        let change = |request: v1::RoleMembersRequest| async move {
            let (role, principals) = parse_members(&request)?;
            principals.iter().try_for_each(|principal| self.core.config.jwt.check_can_authenticate(principal))?;
            Ok((PolicyChange::AddToRole { role, principals }, request.operation_id))
        };
        self.as_admin(call, change).await
    }

    async fn remove_from_role(&self, call: Call<v1::RoleMembersRequest>) -> Reply<PolicyChangeResponse> {
        let change = |request: v1::RoleMembersRequest| async move {
            let (role, principals) = parse_members(&request)?;
            Ok((PolicyChange::RemoveFromRole { role, principals }, request.operation_id))
        };
        self.as_admin(call, change).await
    }

    async fn list_roles(&self, call: Call<v1::ListRolesRequest>) -> Reply<v1::ListRolesResponse> {
        query(call, |access, policy, _| Ok(queries::roles(policy, access.principal())))
    }
}
