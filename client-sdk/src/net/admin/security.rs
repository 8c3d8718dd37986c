//! [`Admin`] calls that manage users, roles and ACLs. A change reaches the other observers and the data nodes shortly
//! after it has returned.

use quorate_proto::access::{AclRule, ResourcePattern, Right};
use quorate_proto::enums::AuthMethod;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use quorate_proto::v1::security_client::SecurityClient;

use super::handle::Admin;
use crate::net::observer_client::{new_operation_id, rpc};
use crate::net::wire::{fields, from_wire};

/// Who the cluster takes this client for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The principal. On a cluster without TLS it is `anonymous@<ip>`.
    pub principal: String,
    /// How it was authenticated.
    pub method: AuthMethod,
    /// Its roles, sorted, without the prefix `role:`.
    pub roles: Vec<String>,
    /// Its own rules, then those of its roles.
    pub rules: Vec<AclRule>,
    /// No rule is checked: the cluster has no TLS, or the client has a recovery certificate.
    pub unrestricted: bool,
}

/// A principal that has a password, a rule or a role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserDescription {
    /// The principal.
    pub name: String,
    /// It can log in with a password.
    pub has_password: bool,
    /// Its roles, sorted, without the prefix `role:`.
    pub roles: Vec<String>,
    /// The number of rules that name it directly.
    pub rules: u32,
    /// It has `admin`, directly or through a role.
    pub admin: bool,
}

fields!(v1::User => UserDescription { name, has_password, roles, rules, admin });

/// A named set of principals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoleDescription {
    /// The name, without the prefix `role:`.
    pub name: String,
    /// The principals, sorted.
    pub members: Vec<String>,
    /// The number of rules that name the role.
    pub rules: u32,
}

fields!(v1::RoleDescription => RoleDescription { name, members, rules });

/// Whether a principal has a right.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessDecision {
    /// It has the right.
    pub allowed: bool,
    /// A rule that allows it. A recovery certificate needs none.
    pub rule: Option<AclRule>,
    /// The decision and its cause, for humans.
    pub explanation: String,
}

/// Selects rules for [`Admin::list_acls`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclFilter {
    subject: String,
    resource: Option<ResourcePattern>,
}

impl AclFilter {
    /// Selects all rules.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Keeps the rules that apply to this principal, directly or through a role, or to this `role:<name>`.
    #[must_use]
    pub fn subject(mut self, subject: impl Into<String>) -> Self {
        self.subject = subject.into();
        self
    }

    /// Keeps the rules that match this name, or that have exactly this pattern.
    #[must_use]
    pub fn resource(mut self, resource: ResourcePattern) -> Self {
        self.resource = Some(resource);
        self
    }
}

impl Admin {
    /// Returns this client's principal, roles and rules.
    pub async fn who_am_i(&self) -> Result<Caller, Refusal> {
        let response = self.observers().call(v1::WhoAmIRequest {}, rpc!(SecurityClient::who_am_i)).await?;
        Ok(Caller {
            principal: response.principal,
            method: from_wire(response.method),
            roles: response.roles,
            rules: response.rules.into_iter().map(parse_rule).collect::<Result<_, _>>()?,
            unrestricted: response.unrestricted,
        })
    }

    /// Creates a user with a password of 8 to 1 024 bytes, and without rights. Needs `admin`.
    ///
    /// # Errors
    /// `ALREADY_EXISTS`; `LIMIT_EXCEEDED`; `REFUSED_UNSAFE` if this client does not use TLS, in which case the password
    /// is not sent.
    pub async fn create_user(&self, user: &str, password: &str) -> Result<(), Refusal> {
        self.context.require_tls()?;
        let request = v1::CreateUserRequest {
            user: user.to_owned(),
            password: password.to_owned(),
            operation_id: new_operation_id(),
        };
        self.observers().call(request, rpc!(SecurityClient::create_user)).await.map(drop)
    }

    /// Replaces a user's password, and ends the calls that use the old one. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::create_user`].
    pub async fn set_password(&self, user: &str, password: &str) -> Result<(), Refusal> {
        self.replace_password(user, "", password).await
    }

    /// Replaces this client's own password, and ends the calls that use the old one. Needs no right.
    ///
    /// # Errors
    /// As [`Self::create_user`]; `UNAUTHENTICATED` if the old password is wrong.
    pub async fn change_own_password(&self, old_password: &str, password: &str) -> Result<(), Refusal> {
        self.replace_password("", old_password, password).await
    }

    async fn replace_password(&self, user: &str, old_password: &str, password: &str) -> Result<(), Refusal> {
        self.context.require_tls()?;
        let request = v1::SetPasswordRequest {
            user: user.to_owned(),
            password: password.to_owned(),
            old_password: old_password.to_owned(),
            operation_id: new_operation_id(),
        };
        self.observers().call(request, rpc!(SecurityClient::set_password)).await.map(drop)
    }

    /// Removes a principal's password, rules and role memberships. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::revoke`].
    pub async fn delete_user(&self, user: &str) -> Result<(), Refusal> {
        let request = v1::DeleteUserRequest { user: user.to_owned(), operation_id: new_operation_id() };
        self.observers().call(request, rpc!(SecurityClient::delete_user)).await.map(drop)
    }

    /// Lists every principal that has a password, a rule or a role. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::who_am_i`]; `FORBIDDEN`; `REFUSED_UNSAFE` on a cluster without TLS.
    pub async fn list_users(&self) -> Result<Vec<UserDescription>, Refusal> {
        let response = self.observers().call(v1::ListUsersRequest {}, rpc!(SecurityClient::list_users)).await?;
        Ok(from_wire(response.users))
    }

    /// Adds 1 to 100 rules, atomically. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::list_users`]; `INVALID_ARGUMENT`; `LIMIT_EXCEEDED`.
    pub async fn grant(&self, rules: &[AclRule]) -> Result<(), Refusal> {
        let rules = rules.iter().map(Into::into).collect();
        let request = v1::GrantRequest { rules, operation_id: new_operation_id() };
        self.observers().call(request, rpc!(SecurityClient::grant)).await.map(drop)
    }

    /// Removes 1 to 100 rules, atomically, and ends the streams that depend on them. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::list_users`]; `INVALID_ARGUMENT` if one does not exist; `REFUSED_UNSAFE` if no admin would be left.
    pub async fn revoke(&self, rules: &[AclRule]) -> Result<(), Refusal> {
        let rules = rules.iter().map(Into::into).collect();
        let request = v1::RevokeRequest { rules, operation_id: new_operation_id() };
        self.observers().call(request, rpc!(SecurityClient::revoke)).await.map(drop)
    }

    /// Lists rules. A caller without `admin` sees only its own.
    ///
    /// # Errors
    /// As [`Self::list_users`]; `UNSUPPORTED_VERSION` if this version does not know a rule's right or resource.
    pub async fn list_acls(&self, filter: AclFilter) -> Result<Vec<AclRule>, Refusal> {
        let request =
            v1::ListAclsRequest { subject: filter.subject, resource: filter.resource.as_ref().map(Into::into) };
        let response = self.observers().call(request, rpc!(SecurityClient::list_acls)).await?;
        response.rules.into_iter().map(parse_rule).collect()
    }

    /// Says whether a principal has a right on one resource, and through which rule. Asking about another principal
    /// than the caller needs `admin`.
    ///
    /// # Errors
    /// As [`Self::list_users`]; `INVALID_ARGUMENT` if `principal` is empty or `resource` is a prefix.
    pub async fn check_access(
        &self,
        principal: &str,
        right: Right,
        resource: &ResourcePattern,
    ) -> Result<AccessDecision, Refusal> {
        if principal.is_empty() {
            // On the wire, that would ask about the caller.
            return Err(Refusal::new(Reason::InvalidArgument, "the principal is empty", "access check", "name one"));
        }
        let request = v1::CheckAccessRequest {
            principal: principal.to_owned(),
            right: v1::Right::from(right).into(),
            resource: Some(resource.into()),
        };
        let response = self.observers().call(request, rpc!(SecurityClient::check_access)).await?;
        let rule = response.rule.map(parse_rule).transpose()?;
        Ok(AccessDecision { allowed: response.allowed, rule, explanation: response.explanation })
    }

    /// Adds 1 to 100 principals to a role, which need not exist. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::grant`].
    pub async fn add_to_role(&self, role: &str, principals: &[impl AsRef<str>]) -> Result<(), Refusal> {
        self.observers().call(members(role, principals), rpc!(SecurityClient::add_to_role)).await.map(drop)
    }

    /// Removes 1 to 100 members from a role. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::revoke`].
    pub async fn remove_from_role(&self, role: &str, principals: &[impl AsRef<str>]) -> Result<(), Refusal> {
        self.observers().call(members(role, principals), rpc!(SecurityClient::remove_from_role)).await.map(drop)
    }

    /// Lists the roles. A caller without `admin` sees only its own.
    ///
    /// # Errors
    /// As [`Self::list_users`].
    pub async fn list_roles(&self) -> Result<Vec<RoleDescription>, Refusal> {
        let response = self.observers().call(v1::ListRolesRequest {}, rpc!(SecurityClient::list_roles)).await?;
        Ok(from_wire(response.roles))
    }
}

fn members(role: &str, principals: &[impl AsRef<str>]) -> v1::RoleMembersRequest {
    let principals = principals.iter().map(|principal| principal.as_ref().to_owned()).collect();
    v1::RoleMembersRequest { role: role.to_owned(), principals, operation_id: new_operation_id() }
}

/// Fails for a rule that this version cannot represent. Leaving it out would hide a right that a principal has.
fn parse_rule(wire: v1::AclRule) -> Result<AclRule, Refusal> {
    let unknown =
        |bad| Refusal::new(Reason::UnsupportedVersion, format!("{bad}"), "an access rule", "upgrade the client");
    AclRule::try_from(wire).map_err(unknown)
}
