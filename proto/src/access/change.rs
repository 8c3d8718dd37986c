//! The changes of an access policy.

use std::fmt::Display;

use bytes::Bytes;

use super::{AclRule, BadAccessInput, PasswordVerifiers, Principal, RoleName, Subject, UserName, CHANGE_ITEMS_MAX};

/// One atomic change. See [`AccessPolicy::apply`](super::AccessPolicy::apply).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyChange {
    /// Grants `admin`, unless the policy has an admin. The last admin cannot be removed, so this succeeds only once.
    InitialAdmin(Principal),
    /// Gives a password to a user that has none.
    CreateUser {
        /// The user.
        user: UserName,
        /// The password's verifiers.
        verifiers: PasswordVerifiers,
    },
    /// Replaces a password.
    SetPassword {
        /// The user.
        user: UserName,
        /// The new password's verifiers.
        verifiers: PasswordVerifiers,
        /// The salt of the SHA-256 verifier against which the old password was checked, if it was. The change is
        /// refused if that password has been replaced since, so that it cannot undo an admin's reset.
        replaces: Option<Bytes>,
    },
    /// Removes a principal's password, rules and role memberships.
    DeleteUser(Principal),
    /// Adds rules. Those that exist are left as they are.
    Grant(Vec<AclRule>),
    /// Removes rules, all of which must exist.
    Revoke(Vec<AclRule>),
    /// Adds members to a role.
    AddToRole {
        /// The role.
        role: RoleName,
        /// The new members.
        principals: Vec<Principal>,
    },
    /// Removes members from a role, all of which must be members.
    RemoveFromRole {
        /// The role.
        role: RoleName,
        /// The members.
        principals: Vec<Principal>,
    },
}

impl PolicyChange {
    /// Checks what does not depend on the policy. A change that passes can be decoded again after it was encoded.
    ///
    /// # Errors
    /// It names a reserved principal, has a malformed verifier, or has no items or more than [`CHANGE_ITEMS_MAX`].
    pub fn validate(&self) -> Result<(), BadAccessInput> {
        match self {
            Self::InitialAdmin(principal) | Self::DeleteUser(principal) => principal.check(),
            Self::CreateUser { verifiers, .. } | Self::SetPassword { verifiers, .. } => verifiers.check(),
            Self::Grant(rules) | Self::Revoke(rules) => check_count(rules.len(), "rules"),
            Self::AddToRole { principals, .. } | Self::RemoveFromRole { principals, .. } => {
                check_count(principals.len(), "principals")?;
                principals.iter().try_for_each(Principal::check)
            }
        }
    }

    /// The operation's name in the audit log, which is that of its command.
    #[must_use]
    pub fn operation(&self) -> &'static str {
        match self {
            Self::InitialAdmin(_) => "initial admin",
            Self::CreateUser { .. } => "user create",
            Self::SetPassword { .. } => "user passwd",
            Self::DeleteUser(_) => "user delete",
            Self::Grant(_) => "acl grant",
            Self::Revoke(_) => "acl revoke",
            Self::AddToRole { .. } => "role add",
            Self::RemoveFromRole { .. } => "role remove",
        }
    }

    /// The users or roles that it concerns.
    #[must_use]
    pub fn subject(&self) -> String {
        match self {
            Self::InitialAdmin(principal) | Self::DeleteUser(principal) => principal.to_string(),
            Self::CreateUser { user, .. } | Self::SetPassword { user, .. } => user.to_string(),
            Self::Grant(rules) | Self::Revoke(rules) => {
                join(rules.iter().map(AclRule::subject).collect::<std::collections::BTreeSet<_>>())
            }
            Self::AddToRole { role, .. } | Self::RemoveFromRole { role, .. } => Subject::Role(role.clone()).to_string(),
        }
    }

    /// Its rules or members, as text. It contains nothing about a password.
    #[must_use]
    pub fn arguments(&self) -> String {
        match self {
            Self::InitialAdmin(_) | Self::CreateUser { .. } | Self::SetPassword { .. } | Self::DeleteUser(_) => {
                String::new()
            }
            Self::Grant(rules) | Self::Revoke(rules) => join(rules),
            Self::AddToRole { principals, .. } | Self::RemoveFromRole { principals, .. } => join(principals),
        }
    }
}

fn check_count(count: usize, items: &str) -> Result<(), BadAccessInput> {
    if (1..=CHANGE_ITEMS_MAX).contains(&count) {
        return Ok(());
    }
    Err(BadAccessInput::new(format!("the change has {count} {items}"), "give 1 to 100 in one call"))
}

fn join(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
