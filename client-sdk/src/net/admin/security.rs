//! [`Admin`] calls that manage users, roles and ACLs. A change reaches the other observers and the data nodes shortly
//! after it has returned.

use quorate_proto::access::{AclRule, ResourcePattern, Right};
use quorate_proto::refusal::Refusal;
use quorate_proto::v1;
use quorate_proto::v1::security_client::SecurityClient;

use super::cluster::{new_operation_id, Admin};
use crate::net::transport::channels::MESSAGE_MAX;

/// Calls a method of the `Security` service. All attempts send the same request.
macro_rules! call {
    ($admin:expr, $method:ident, $request:expr) => {{
        let request = $request;
        let send = |channel| {
            let request = Clone::clone(&request);
            async move { SecurityClient::new(channel).max_decoding_message_size(MESSAGE_MAX).$method(request).await }
        };
        $admin.call(send).await
    }};
}

impl Admin {
    /// Returns this client's principal, roles and rules.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, or `UNREACHABLE` with each address tried.
    pub async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, Refusal> {
        call!(self, who_am_i, v1::WhoAmIRequest {})
    }

    /// Creates a user with a password of 8 to 1 024 bytes, and without rights. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::who_am_i`]; `FORBIDDEN`; `ALREADY_EXISTS`; `INVALID_ARGUMENT`; `LIMIT_EXCEEDED`; `REFUSED_UNSAFE` if
    /// this client does not use TLS, in which case the password is not sent.
    pub async fn create_user(&self, user: &str, password: &str) -> Result<(), Refusal> {
        self.context.require_tls()?;
        let (user, password) = (user.to_owned(), password.to_owned());
        call!(self, create_user, v1::CreateUserRequest { user, password, operation_id: new_operation_id() }).map(drop)
    }

    /// Replaces a password, and ends the calls that use the old one. An empty `user` is the caller. Needs `admin`, or
    /// the caller's own `old_password`.
    ///
    /// # Errors
    /// As [`Self::create_user`]; `UNAUTHENTICATED` if the old password is wrong.
    pub async fn set_password(&self, user: &str, password: &str, old_password: Option<&str>) -> Result<(), Refusal> {
        self.context.require_tls()?;
        let request = v1::SetPasswordRequest {
            user: user.to_owned(),
            password: password.to_owned(),
            old_password: old_password.unwrap_or_default().to_owned(),
            operation_id: new_operation_id(),
        };
        call!(self, set_password, request).map(drop)
    }

    /// Removes a principal's password, rules and role memberships. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::revoke`].
    pub async fn delete_user(&self, user: &str) -> Result<(), Refusal> {
        let request = v1::DeleteUserRequest { user: user.to_owned(), operation_id: new_operation_id() };
        call!(self, delete_user, request).map(drop)
    }

    /// Lists every principal that has a password, a rule or a role. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::who_am_i`]; `FORBIDDEN`; `REFUSED_UNSAFE` on a cluster without TLS.
    pub async fn list_users(&self) -> Result<Vec<v1::User>, Refusal> {
        Ok(call!(self, list_users, v1::ListUsersRequest {})?.users)
    }

    /// Adds 1 to 100 rules, atomically. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::list_users`]; `INVALID_ARGUMENT`; `LIMIT_EXCEEDED`.
    pub async fn grant(&self, rules: &[AclRule]) -> Result<(), Refusal> {
        let rules = rules.iter().map(Into::into).collect();
        call!(self, grant, v1::GrantRequest { rules, operation_id: new_operation_id() }).map(drop)
    }

    /// Removes 1 to 100 rules, atomically, and ends the streams that depend on them. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::list_users`]; `INVALID_ARGUMENT` if one does not exist; `REFUSED_UNSAFE` if no admin would be left.
    pub async fn revoke(&self, rules: &[AclRule]) -> Result<(), Refusal> {
        let rules = rules.iter().map(Into::into).collect();
        call!(self, revoke, v1::RevokeRequest { rules, operation_id: new_operation_id() }).map(drop)
    }

    /// Lists the rules, optionally only those that apply to a principal or `role:<name>`, or to a resource. A caller
    /// without `admin` sees only its own.
    ///
    /// # Errors
    /// As [`Self::list_users`]; `INVALID_ARGUMENT`.
    pub async fn list_acls(
        &self,
        subject: Option<&str>,
        resource: Option<&ResourcePattern>,
    ) -> Result<Vec<v1::AclRule>, Refusal> {
        let (subject, resource) = (subject.unwrap_or_default().to_owned(), resource.map(Into::into));
        Ok(call!(self, list_acls, v1::ListAclsRequest { subject, resource })?.rules)
    }

    /// Says whether a principal has a right on one resource, and through which rule. An empty `principal` is the
    /// caller. Asking about another one needs `admin`.
    ///
    /// # Errors
    /// As [`Self::list_users`]; `INVALID_ARGUMENT` if `resource` is a prefix.
    pub async fn check_access(
        &self,
        principal: &str,
        right: Right,
        resource: &ResourcePattern,
    ) -> Result<v1::CheckAccessResponse, Refusal> {
        let (right, resource) = (v1::Right::from(right).into(), Some(resource.into()));
        call!(self, check_access, v1::CheckAccessRequest { principal: principal.to_owned(), right, resource })
    }

    /// Adds 1 to 100 principals to a role, which need not exist. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::grant`].
    pub async fn add_to_role(&self, role: &str, principals: &[impl AsRef<str>]) -> Result<(), Refusal> {
        call!(self, add_to_role, members(role, principals)).map(drop)
    }

    /// Removes 1 to 100 members from a role. Needs `admin`.
    ///
    /// # Errors
    /// As [`Self::revoke`].
    pub async fn remove_from_role(&self, role: &str, principals: &[impl AsRef<str>]) -> Result<(), Refusal> {
        call!(self, remove_from_role, members(role, principals)).map(drop)
    }

    /// Lists the roles. A caller without `admin` sees only its own.
    ///
    /// # Errors
    /// As [`Self::list_users`].
    pub async fn list_roles(&self) -> Result<Vec<v1::RoleDescription>, Refusal> {
        Ok(call!(self, list_roles, v1::ListRolesRequest {})?.roles)
    }
}

fn members(role: &str, principals: &[impl AsRef<str>]) -> v1::RoleMembersRequest {
    let principals = principals.iter().map(|principal| principal.as_ref().to_owned()).collect();
    v1::RoleMembersRequest { role: role.to_owned(), principals, operation_id: new_operation_id() }
}
