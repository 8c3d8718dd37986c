//! The access policy: passwords, role members and rules. Whatever no rule allows is denied.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    AclRule, PasswordVerifiers, PolicyChange, Principal, Resource, ResourcePattern, Right, RoleName, Subject, UserName,
    MEMBERSHIPS_MAX, RULES_MAX, USERS_MAX,
};
use crate::ids::DirectoryVersion;
use crate::refusal::{Reason, Refusal};

/// Who may do what. The default is the empty policy of a new directory.
///
/// A check reads only the rules of the principal and of its roles, and allocates nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessPolicy {
    version: DirectoryVersion,
    passwords: BTreeMap<UserName, PasswordVerifiers>,
    /// The roles of each principal. No set is empty.
    roles: BTreeMap<Principal, BTreeSet<RoleName>>,
    /// The rules of each subject. No set is empty.
    rules: BTreeMap<Subject, BTreeSet<AclRule>>,
}

impl AccessPolicy {
    /// Assembles a stored policy.
    pub(super) fn from_parts(
        version: DirectoryVersion,
        passwords: BTreeMap<UserName, PasswordVerifiers>,
        memberships: Vec<(Principal, RoleName)>,
        rules: Vec<AclRule>,
    ) -> Self {
        let mut policy = Self { version, passwords, ..Self::default() };
        for (principal, role) in memberships {
            policy.roles.entry(principal).or_default().insert(role);
        }
        rules.into_iter().for_each(|rule| policy.insert(rule));
        policy
    }

    /// The directory version of the last change. Zero means that there is no policy yet.
    #[must_use]
    pub fn version(&self) -> DirectoryVersion {
        self.version
    }

    /// The same policy under another version.
    #[must_use]
    pub fn with_version(&self, version: DirectoryVersion) -> Self {
        Self { version, ..self.clone() }
    }

    /// Whether the principal has `right` on `resource`. A recovery principal always has, and an anonymous one never.
    #[must_use]
    pub fn allows(&self, principal: &Principal, right: Right, resource: Resource<'_>) -> bool {
        principal.is_recovery() || self.explain(principal, right, resource).is_some()
    }

    /// Like [`Self::allows`].
    ///
    /// # Errors
    /// The refusal of [`forbidden`].
    pub fn require(&self, principal: &Principal, right: Right, resource: Resource<'_>) -> Result<(), Refusal> {
        self.allows(principal, right, resource).then_some(()).ok_or_else(|| forbidden(principal, right, resource))
    }

    /// The first rule that gives the principal `right` on `resource`.
    #[must_use]
    pub fn explain(&self, principal: &Principal, right: Right, resource: Resource<'_>) -> Option<&AclRule> {
        self.rules_for(principal).find(|rule| rule.allows(right, resource))
    }

    /// The verifiers of a user's password, if it has one.
    #[must_use]
    pub fn verifiers(&self, user: &str) -> Option<&PasswordVerifiers> {
        self.passwords.get(user)
    }

    /// The principal's roles, sorted.
    pub fn roles_of<'a>(&'a self, principal: &Principal) -> impl Iterator<Item = &'a RoleName> + 'a {
        self.roles.get(principal).into_iter().flatten()
    }

    /// The rules that name this subject, sorted.
    pub fn rules_of<'a>(&'a self, subject: &Subject) -> impl Iterator<Item = &'a AclRule> + 'a {
        self.rules.get(subject).into_iter().flatten()
    }

    /// The principal's own rules, then those of its roles.
    pub fn rules_for<'a>(&'a self, principal: &Principal) -> impl Iterator<Item = &'a AclRule> + 'a {
        let of_roles = self.roles_of(principal).flat_map(|role| self.rules_of(&Subject::Role(role.clone())));
        self.rules_of(&Subject::Principal(principal.clone())).chain(of_roles)
    }

    /// All rules, sorted.
    pub fn rules(&self) -> impl Iterator<Item = &AclRule> {
        self.rules.values().flatten()
    }

    /// Every principal that has a password, a role or a rule.
    #[must_use]
    pub fn principals(&self) -> BTreeSet<Principal> {
        let with_rules = self.rules.keys().filter_map(|subject| match subject {
            Subject::Principal(principal) => Some(principal),
            Subject::Role(_) => None,
        });
        with_rules.chain(self.roles.keys()).cloned().chain(self.passwords.keys().map(UserName::principal)).collect()
    }

    /// Every role that has a member or a rule, with its sorted members.
    #[must_use]
    pub fn roles(&self) -> BTreeMap<&RoleName, Vec<&Principal>> {
        let with_rules = self.rules.keys().filter_map(|subject| match subject {
            Subject::Principal(_) => None,
            Subject::Role(role) => Some((role, Vec::new())),
        });
        let mut members: BTreeMap<_, _> = with_rules.collect();
        for (principal, roles) in &self.roles {
            for role in roles {
                members.entry(role).or_default().push(principal);
            }
        }
        members
    }

    /// Whether some principal has `admin`. A role without members does not count.
    #[must_use]
    pub fn has_admin(&self) -> bool {
        self.rules().filter(|rule| rule.right() == Right::Admin).any(|rule| match rule.subject() {
            Subject::Principal(_) => true,
            Subject::Role(role) => self.roles.values().any(|roles| roles.contains(role)),
        })
    }

    pub(super) fn passwords(&self) -> &BTreeMap<UserName, PasswordVerifiers> {
        &self.passwords
    }

    /// Applies a change entirely and takes `version`, or changes nothing.
    ///
    /// # Errors
    /// See [`Self::changed`].
    pub fn apply(&mut self, change: &PolicyChange, version: DirectoryVersion) -> Result<(), Refusal> {
        *self = self.changed(change, version)?;
        Ok(())
    }

    /// The policy after a change, under `version`.
    ///
    /// # Errors
    /// - `INVALID_ARGUMENT`: the change is invalid, or what it replaces or removes does not exist.
    /// - `ALREADY_EXISTS`: the user has a password, or the policy has had its initial admin.
    /// - `FORBIDDEN`: the old password that authorised the change has been replaced.
    /// - `LIMIT_EXCEEDED`: the policy would exceed [`USERS_MAX`], [`RULES_MAX`] or [`MEMBERSHIPS_MAX`].
    /// - `REFUSED_UNSAFE`: the change would remove the last admin.
    pub fn changed(&self, change: &PolicyChange, version: DirectoryVersion) -> Result<Self, Refusal> {
        change.validate()?;
        let mut next = self.with_version(version);
        next.edit(change)?;
        // Checking the result, and not each kind of change, covers every way to lose the right.
        if self.has_admin() && !next.has_admin() {
            let (what, action) = ("this would remove the last admin", "grant `admin` to another principal first");
            return Err(Refusal::new(Reason::RefusedUnsafe, what, change.subject(), action));
        }
        let sizes = [
            (next.passwords.len(), USERS_MAX, "users with a password"),
            (next.rules.values().map(BTreeSet::len).sum(), RULES_MAX, "rules"),
            (next.roles.values().map(BTreeSet::len).sum(), MEMBERSHIPS_MAX, "role memberships"),
        ];
        if let Some((_, max, items)) = sizes.into_iter().find(|(size, max, _)| size > max) {
            let (what, action) = (format!("a cluster has at most {max} {items}"), "remove some that are unused");
            return Err(Refusal::new(Reason::LimitExceeded, what, change.subject(), action));
        }
        Ok(next)
    }

    /// An error may leave a part of the change behind.
    fn edit(&mut self, change: &PolicyChange) -> Result<(), Refusal> {
        let refuse = |reason, what: String, action: &str| Err(Refusal::new(reason, what, change.subject(), action));
        match change {
            PolicyChange::InitialAdmin(principal) => {
                if self.has_admin() {
                    return refuse(Reason::AlreadyExists, "the cluster has an admin".into(), "use `quorate acl grant`");
                }
                let subject = Subject::Principal(principal.clone());
                self.insert(AclRule::new(subject, Right::Admin, ResourcePattern::cluster())?);
            }
            PolicyChange::CreateUser { user, verifiers } => {
                if self.passwords.insert(user.clone(), verifiers.clone()).is_some() {
                    let action = "change its password with `quorate user passwd`";
                    return refuse(Reason::AlreadyExists, format!("user {user} exists"), action);
                }
            }
            PolicyChange::SetPassword { user, verifiers, replaces } => {
                let Some(old) = self.passwords.insert(user.clone(), verifiers.clone()) else {
                    let action = "give it one with `quorate user create`";
                    return refuse(Reason::InvalidArgument, format!("user {user} has no password"), action);
                };
                if replaces.as_ref().is_some_and(|salt| *salt != old.sha256.salt) {
                    let what = format!("the password of {user} has just been changed");
                    return refuse(Reason::Forbidden, what, "repeat the call with the current password");
                }
            }
            PolicyChange::DeleteUser(principal) => {
                let had_password = self.passwords.remove(principal.as_str()).is_some();
                let had_roles = self.roles.remove(principal).is_some();
                let had_rules = self.rules.remove(&Subject::Principal(principal.clone())).is_some();
                if !(had_password || had_roles || had_rules) {
                    let what = format!("{principal} has no password, role or rule");
                    return refuse(Reason::InvalidArgument, what, "check the name with `quorate user list`");
                }
            }
            PolicyChange::Grant(rules) => rules.iter().for_each(|rule| self.insert(rule.clone())),
            // A mistyped revocation must not look like a successful one.
            PolicyChange::Revoke(rules) => {
                for rule in rules.iter().collect::<BTreeSet<_>>() {
                    if !remove_from(&mut self.rules, rule.subject(), rule) {
                        let action = "give the rule exactly as `quorate acl list` shows it";
                        return refuse(Reason::InvalidArgument, format!("there is no rule `{rule}`"), action);
                    }
                }
            }
            PolicyChange::AddToRole { role, principals } => {
                for principal in principals {
                    self.roles.entry(principal.clone()).or_default().insert(role.clone());
                }
            }
            PolicyChange::RemoveFromRole { role, principals } => {
                for principal in principals.iter().collect::<BTreeSet<_>>() {
                    if !remove_from(&mut self.roles, principal, role) {
                        let what = format!("{principal} is not a member of role {role}");
                        return refuse(Reason::InvalidArgument, what, "check the names with `quorate role list`");
                    }
                }
            }
        }
        Ok(())
    }

    fn insert(&mut self, rule: AclRule) {
        self.rules.entry(rule.subject().clone()).or_default().insert(rule);
    }
}

/// Removes an item, and its set if that becomes empty. Returns whether the item was there.
fn remove_from<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: &K, item: &V) -> bool {
    let Some(set) = sets.get_mut(key) else { return false };
    let was_there = set.remove(item);
    if set.is_empty() {
        sets.remove(key);
    }
    was_there
}

/// The `FORBIDDEN` refusal for a missing right. It names the command that grants the right, and does not depend on
/// whether the resource exists.
#[must_use]
pub fn forbidden(principal: &Principal, right: Right, resource: Resource<'_>) -> Refusal {
    let flag = match resource {
        Resource::Cluster => "--cluster".to_owned(),
        _ => format!("--{} {}", resource.kind(), shell_word(&resource.printable_name())),
    };
    Refusal::new(
        Reason::Forbidden,
        format!("{principal} lacks the right `{right}` on {resource}"),
        resource.to_string(),
        format!("ask an admin to run: quorate acl grant {} {right} {flag}", shell_word(principal.as_str())),
    )
}

/// Quotes a word that a caller chose, because an admin may paste it into a shell.
fn shell_word(word: &str) -> String {
    if word.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-/@:".contains(&b)) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
