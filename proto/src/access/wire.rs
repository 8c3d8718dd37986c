//! The protobuf mapping of the access types. Decoding validates everything, because the bytes may be hostile.

use std::fmt;

use super::{
    AccessPolicy, AclRule, BadAccessInput, PasswordVerifiers, PolicyChange, Principal, Resource, ResourceKind,
    ResourcePattern, Right, RoleName, ScramVerifier, UserName,
};
use crate::ids::DirectoryVersion;
use crate::internal::policy_change::Kind;
use crate::{internal, v1};

fn missing(field: &str) -> BadAccessInput {
    BadAccessInput::new(format!("the {field} is missing or unknown"), "set it as security.proto describes")
}

// The generated `Debug` of these messages would print a secret, so build.rs omits it.
macro_rules! redacted_debug {
    ($message:ty $(, $shown:ident)*) => {
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))$(.field(stringify!($shown), &self.$shown))*.finish_non_exhaustive()
            }
        }
    };
}
redacted_debug!(v1::CreateUserRequest, user);
redacted_debug!(v1::SetPasswordRequest, user);
redacted_debug!(internal::ScramVerifier);

#[doc(hidden)]
impl From<Right> for v1::Right {
    fn from(right: Right) -> Self {
        match right {
            Right::Describe => Self::Describe,
            Right::Publish => Self::Publish,
            Right::Consume => Self::Consume,
            Right::Manage => Self::Manage,
            Right::Operate => Self::Operate,
            Right::Admin => Self::Admin,
        }
    }
}

#[doc(hidden)]
impl TryFrom<v1::Right> for Right {
    type Error = BadAccessInput;

    fn try_from(raw: v1::Right) -> Result<Self, BadAccessInput> {
        Self::ALL.into_iter().find(|right| v1::Right::from(*right) == raw).ok_or_else(|| missing("right"))
    }
}

#[doc(hidden)]
impl From<ResourceKind> for v1::ResourceKind {
    fn from(kind: ResourceKind) -> Self {
        match kind {
            ResourceKind::Cluster => Self::Cluster,
            ResourceKind::Topic => Self::Topic,
            ResourceKind::Group => Self::Group,
        }
    }
}

impl From<Resource<'_>> for v1::Resource {
    fn from(resource: Resource<'_>) -> Self {
        Self { kind: v1::ResourceKind::from(resource.kind()).into(), name: resource.name().to_owned() }
    }
}

/// Checks the kind, but not the name.
impl<'a> TryFrom<&'a v1::Resource> for Resource<'a> {
    type Error = BadAccessInput;

    fn try_from(raw: &'a v1::Resource) -> Result<Self, BadAccessInput> {
        match raw.kind() {
            v1::ResourceKind::Unspecified => Err(missing("kind of resource")),
            v1::ResourceKind::Cluster if raw.name.is_empty() => Ok(Self::Cluster),
            v1::ResourceKind::Cluster => Err(BadAccessInput::new("the cluster has no name", "leave the name empty")),
            v1::ResourceKind::Topic => Ok(Self::Topic(&raw.name)),
            v1::ResourceKind::Group => Ok(Self::Group(&raw.name)),
        }
    }
}

#[doc(hidden)]
impl From<&ResourcePattern> for v1::Resource {
    fn from(pattern: &ResourcePattern) -> Self {
        Self { kind: v1::ResourceKind::from(pattern.kind()).into(), name: pattern.pattern() }
    }
}

#[doc(hidden)]
impl TryFrom<&v1::Resource> for ResourcePattern {
    type Error = BadAccessInput;

    fn try_from(raw: &v1::Resource) -> Result<Self, BadAccessInput> {
        match Resource::try_from(raw)? {
            Resource::Cluster => Ok(Self::cluster()),
            Resource::Topic(text) | Resource::NewTopic(text) => Self::topic(text),
            Resource::Group(text) => Self::group(text),
        }
    }
}

#[doc(hidden)]
impl From<&AclRule> for v1::AclRule {
    fn from(rule: &AclRule) -> Self {
        let (subject, right) = (rule.subject().to_string(), v1::Right::from(rule.right()).into());
        Self { subject, right, resource: Some(rule.resource().into()) }
    }
}

#[doc(hidden)]
impl TryFrom<v1::AclRule> for AclRule {
    type Error = BadAccessInput;

    fn try_from(raw: v1::AclRule) -> Result<Self, BadAccessInput> {
        let resource = raw.resource.as_ref().ok_or_else(|| missing("resource"))?;
        Self::new(raw.subject.parse()?, raw.right().try_into()?, resource.try_into()?)
    }
}

fn encode_password(user: &UserName, verifiers: &PasswordVerifiers) -> internal::Password {
    let encode = |verifier: &ScramVerifier| {
        let ScramVerifier { iterations, salt, stored_key, server_key } = verifier.clone();
        Some(internal::ScramVerifier { iterations, salt, stored_key, server_key })
    };
    internal::Password { user: user.to_string(), sha256: encode(&verifiers.sha256), sha512: encode(&verifiers.sha512) }
}

fn decode_password(raw: internal::Password) -> Result<(UserName, PasswordVerifiers), BadAccessInput> {
    let decode = |raw: Option<internal::ScramVerifier>| {
        let internal::ScramVerifier { iterations, salt, stored_key, server_key } = raw.unwrap_or_default();
        ScramVerifier { iterations, salt, stored_key, server_key }
    };
    let verifiers = PasswordVerifiers { sha256: decode(raw.sha256), sha512: decode(raw.sha512) };
    verifiers.check()?;
    Ok((raw.user.parse()?, verifiers))
}

fn encode_members<'a>(role: &RoleName, members: impl IntoIterator<Item = &'a Principal>) -> internal::RoleMembers {
    internal::RoleMembers {
        role: role.to_string(),
        principals: members.into_iter().map(Principal::to_string).collect(),
    }
}

fn decode_members(raw: &internal::RoleMembers) -> Result<(RoleName, Vec<Principal>), BadAccessInput> {
    Ok((raw.role.parse()?, raw.principals.iter().map(|text| text.parse()).collect::<Result<_, _>>()?))
}

fn decode_rules(raw: Vec<v1::AclRule>) -> Result<Vec<AclRule>, BadAccessInput> {
    raw.into_iter().map(AclRule::try_from).collect()
}

impl From<&AccessPolicy> for internal::AccessPolicy {
    fn from(policy: &AccessPolicy) -> Self {
        Self {
            version: policy.version().get(),
            passwords: policy.passwords().iter().map(|(user, verifiers)| encode_password(user, verifiers)).collect(),
            roles: policy.roles().into_iter().map(|(role, members)| encode_members(role, members)).collect(),
            rules: policy.rules().map(Into::into).collect(),
        }
    }
}

impl TryFrom<internal::AccessPolicy> for AccessPolicy {
    type Error = BadAccessInput;

    fn try_from(raw: internal::AccessPolicy) -> Result<Self, BadAccessInput> {
        let passwords = raw.passwords.into_iter().map(decode_password).collect::<Result<_, _>>()?;
        let mut memberships = Vec::new();
        for members in &raw.roles {
            let (role, principals) = decode_members(members)?;
            memberships.extend(principals.into_iter().map(|principal| (principal, role.clone())));
        }
        Ok(Self::from_parts(DirectoryVersion(raw.version), passwords, memberships, decode_rules(raw.rules)?))
    }
}

impl From<&PolicyChange> for internal::PolicyChange {
    fn from(change: &PolicyChange) -> Self {
        let encode_rules = |rules: &[AclRule]| internal::AclRules { rules: rules.iter().map(Into::into).collect() };
        let kind = match change {
            PolicyChange::InitialAdmin(principal) => Kind::InitialAdmin(principal.to_string()),
            PolicyChange::CreateUser { user, verifiers } => Kind::CreateUser(encode_password(user, verifiers)),
            PolicyChange::SetPassword { user, verifiers, replaces } => Kind::SetPassword(internal::SetPassword {
                password: Some(encode_password(user, verifiers)),
                replaces: replaces.clone(),
            }),
            PolicyChange::DeleteUser(principal) => Kind::DeleteUser(principal.to_string()),
            PolicyChange::Grant(rules) => Kind::Grant(encode_rules(rules)),
            PolicyChange::Revoke(rules) => Kind::Revoke(encode_rules(rules)),
            PolicyChange::AddToRole { role, principals } => Kind::AddToRole(encode_members(role, principals)),
            PolicyChange::RemoveFromRole { role, principals } => Kind::RemoveFromRole(encode_members(role, principals)),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<internal::PolicyChange> for PolicyChange {
    type Error = BadAccessInput;

    fn try_from(raw: internal::PolicyChange) -> Result<Self, BadAccessInput> {
        Ok(match raw.kind.ok_or_else(|| missing("kind of change"))? {
            Kind::InitialAdmin(principal) => Self::InitialAdmin(principal.parse()?),
            Kind::CreateUser(password) => {
                let (user, verifiers) = decode_password(password)?;
                Self::CreateUser { user, verifiers }
            }
            Kind::SetPassword(set) => {
                let (user, verifiers) = decode_password(set.password.unwrap_or_default())?;
                Self::SetPassword { user, verifiers, replaces: set.replaces }
            }
            Kind::DeleteUser(principal) => Self::DeleteUser(principal.parse()?),
            Kind::Grant(all) => Self::Grant(decode_rules(all.rules)?),
            Kind::Revoke(all) => Self::Revoke(decode_rules(all.rules)?),
            Kind::AddToRole(members) => {
                let (role, principals) = decode_members(&members)?;
                Self::AddToRole { role, principals }
            }
            Kind::RemoveFromRole(members) => {
                let (role, principals) = decode_members(&members)?;
                Self::RemoveFromRole { role, principals }
            }
        })
    }
}
