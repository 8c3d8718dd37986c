//! Access control: who may do what. Observers, data nodes and clients share these types.
//!
//! - `name`: principals, users, roles and subjects.
//! - `resource`, `rule`: resources and their patterns; rights, rules and what they imply.
//! - `password`: SCRAM verifiers, as plain data.
//! - `policy`, `change`: the replicated [`AccessPolicy`], and the changes that it accepts.
//! - `wire`: their protobuf mapping.
//!
//! `docs/guides/access-control.md` describes the model.

mod change;
mod name;
mod password;
mod policy;
mod resource;
mod rule;
mod wire;

pub use change::PolicyChange;
pub use name::{is_anonymous, Principal, RoleName, Subject, UserName};
pub use password::{check_password, PasswordVerifiers, ScramVerifier};
pub use policy::{forbidden, AccessPolicy};
pub use resource::{dead_letter_group, OwnedResource, Resource, ResourceKind, ResourcePattern};
pub use rule::{AclRule, Right};

use crate::refusal::{Reason, Refusal};

/// Maximum length of a user or role name, in bytes.
pub const USER_NAME_MAX: usize = 64;
/// Maximum length of a principal, in bytes. An entry stores it without truncation.
pub const PRINCIPAL_MAX: usize = 128;
/// Minimum length of a password, in bytes.
pub const PASSWORD_MIN: usize = 8;
/// Maximum length of a password, in bytes.
pub const PASSWORD_MAX: usize = 1_024;
/// Maximum number of users with a password.
pub const USERS_MAX: usize = 2_000;
/// Maximum number of rules. A list of all of them fits within the 4 MiB receive limit of gRPC clients.
pub const RULES_MAX: usize = 5_000;
/// Maximum number of (role, member) pairs.
pub const MEMBERSHIPS_MAX: usize = 10_000;
/// Maximum number of rules or principals in one change.
pub const CHANGE_ITEMS_MAX: usize = 100;

const _: () = assert!(PRINCIPAL_MAX < crate::limits::NAME_MAX);

/// A name, pattern, right or password is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}; {action}")]
pub struct BadAccessInput {
    problem: String,
    action: &'static str,
}

impl BadAccessInput {
    fn new(problem: impl Into<String>, action: &'static str) -> Self {
        Self { problem: problem.into(), action }
    }

    /// The text is untrusted, so the error quotes a bounded part of it, with escapes.
    fn invalid(what: &str, text: &str, action: &'static str) -> Self {
        Self::new(format!("{:?} is not a valid {what}", crate::groups::truncate(text, PRINCIPAL_MAX + 1)), action)
    }
}

impl From<BadAccessInput> for Refusal {
    fn from(bad: BadAccessInput) -> Self {
        Self::new(Reason::InvalidArgument, bad.problem, "access control", bad.action)
    }
}

#[cfg(test)]
mod tests;
