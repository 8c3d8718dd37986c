//! The answers to queries about the policy. None contains a verifier.

use quorate_host::security::Method;
use quorate_proto::access::{forbidden, AccessPolicy, AclRule, Principal, Resource, ResourcePattern, Right, Subject};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;

use super::SUBJECT;

fn is_admin(policy: &AccessPolicy, principal: &Principal) -> bool {
    policy.allows(principal, Right::Admin, Resource::Cluster)
}

fn role_names(policy: &AccessPolicy, principal: &Principal) -> Vec<String> {
    policy.roles_of(principal).map(ToString::to_string).collect()
}

fn count_rules(policy: &AccessPolicy, subject: &Subject) -> u32 {
    policy.rules_of(subject).count() as u32
}

/// Whether a rule names the principal or one of its roles.
fn applies_to(policy: &AccessPolicy, rule: &AclRule, principal: &Principal) -> bool {
    match rule.subject() {
        Subject::Principal(holder) => holder == principal,
        Subject::Role(role) => policy.roles_of(principal).any(|own| own == role),
    }
}

pub(super) fn who_am_i(policy: &AccessPolicy, caller: &Principal, method: Method) -> v1::WhoAmIResponse {
    let reported = match method {
        Method::Anonymous => v1::AuthMethod::None,
        Method::Certificate => v1::AuthMethod::Certificate,
        Method::Password => v1::AuthMethod::Password,
        Method::Jwt => v1::AuthMethod::Jwt,
        Method::DataNode | Method::Forwarded => v1::AuthMethod::Forwarded,
    };
    v1::WhoAmIResponse {
        principal: caller.to_string(),
        method: reported.into(),
        roles: role_names(policy, caller),
        rules: policy.rules_for(caller).map(Into::into).collect(),
        unrestricted: method == Method::Anonymous || caller.is_recovery(),
    }
}

pub(super) fn users(policy: &AccessPolicy) -> v1::ListUsersResponse {
    let user = |principal: Principal| v1::User {
        name: principal.to_string(),
        has_password: policy.verifiers(principal.as_str()).is_some(),
        roles: role_names(policy, &principal),
        admin: is_admin(policy, &principal),
        rules: count_rules(policy, &Subject::Principal(principal)),
    };
    v1::ListUsersResponse { users: policy.principals().into_iter().map(user).collect() }
}

pub(super) fn roles(policy: &AccessPolicy, caller: &Principal) -> v1::ListRolesResponse {
    let sees_all = is_admin(policy, caller);
    let visible = policy.roles().into_iter().filter_map(|(role, mut members)| {
        members.retain(|member| sees_all || *member == caller);
        (sees_all || !members.is_empty()).then(|| v1::RoleDescription {
            name: role.to_string(),
            members: members.into_iter().map(ToString::to_string).collect(),
            rules: count_rules(policy, &Subject::Role(role.clone())),
        })
    });
    v1::ListRolesResponse { roles: visible.collect() }
}

pub(super) fn rules(
    policy: &AccessPolicy,
    caller: &Principal,
    request: &v1::ListAclsRequest,
) -> Result<v1::ListAclsResponse, Refusal> {
    let sees_all = is_admin(policy, caller);
    let mut rules: Vec<_> = policy.rules().filter(|rule| sees_all || applies_to(policy, rule, caller)).collect();
    if !request.subject.is_empty() {
        match request.subject.parse()? {
            // For another principal, this would reveal which of the caller's roles it has.
            Subject::Principal(principal) if sees_all || principal == *caller => {
                rules.retain(|rule| applies_to(policy, rule, &principal));
            }
            subject => rules.retain(|rule| *rule.subject() == subject),
        }
    }
    if let Some(raw) = &request.resource {
        let resource = Resource::try_from(raw)?;
        rules.retain(|rule| rule.resource().kind() == resource.kind());
        if !raw.name.is_empty() {
            let pattern = ResourcePattern::try_from(raw)?;
            let matches = |own: &ResourcePattern| *own == pattern || (!pattern.is_prefix() && own.matches(resource));
            rules.retain(|rule| matches(rule.resource()));
        }
    }
    let rules = rules.into_iter().map(Into::into).collect();
    Ok(v1::ListAclsResponse { rules, policy_version: policy.version().get() })
}

pub(super) fn check(
    policy: &AccessPolicy,
    principal: &Principal,
    request: &v1::CheckAccessRequest,
) -> Result<v1::CheckAccessResponse, Refusal> {
    let raw = request.resource.clone().unwrap_or_default();
    let (right, resource) = (Right::try_from(request.right())?, Resource::try_from(&raw)?);
    right.check_applies_to(resource.kind())?;
    if ResourcePattern::try_from(&raw)?.is_prefix() {
        return Err(Refusal::new(Reason::InvalidArgument, "a pattern cannot be checked", SUBJECT, "give one name"));
    }
    let rule = policy.explain(principal, right, resource);
    let explanation = match rule {
        Some(rule) => format!("{principal} has `{right}` on {resource} through the rule `{rule}`"),
        None if principal.is_recovery() => format!("{principal} has a recovery certificate, which allows everything"),
        None => {
            let refusal = forbidden(principal, right, resource);
            format!("{}; {}", refusal.message, refusal.action)
        }
    };
    Ok(v1::CheckAccessResponse {
        allowed: policy.allows(principal, right, resource),
        rule: rule.map(Into::into),
        explanation,
        principal: principal.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::access::PolicyChange;

    use super::*;

    fn who(name: &str) -> Principal {
        name.parse().unwrap()
    }

    fn policy() -> AccessPolicy {
        let rule = |(subject, right, topic): (&str, _, _)| {
            AclRule::new(subject.parse().unwrap(), right, ResourcePattern::topic(topic).unwrap()).unwrap()
        };
        let rules =
            [("alice", Right::Publish, "orders"), ("bob", Right::Consume, "pay"), ("role:ops", Right::Manage, "ord*")];
        let mut policy = AccessPolicy::default();
        for change in [
            PolicyChange::InitialAdmin(who("root")),
            PolicyChange::Grant(rules.map(rule).to_vec()),
            PolicyChange::AddToRole { role: "ops".parse().unwrap(), principals: vec![who("alice"), who("bob")] },
            PolicyChange::AddToRole { role: "audit".parse().unwrap(), principals: vec![who("bob")] },
        ] {
            policy.apply(&change, policy.version().next()).unwrap();
        }
        policy
    }

    fn listed(caller: &str, subject: &str, resource: Option<Resource<'_>>) -> Vec<String> {
        let request = v1::ListAclsRequest { subject: subject.to_owned(), resource: resource.map(Into::into) };
        rules(&policy(), &who(caller), &request).unwrap().rules.into_iter().map(|rule| rule.subject).collect()
    }

    #[test]
    fn only_an_admin_sees_the_rules_and_roles_of_others() {
        assert_eq!(listed("root", "", None), ["alice", "bob", "root", "role:ops"]);
        assert_eq!(listed("root", "bob", None), ["bob", "role:ops"]);
        assert_eq!(listed("alice", "", None), ["alice", "role:ops"]);
        assert!(listed("alice", "bob", None).is_empty() && listed("eve", "role:ops", None).is_empty());
        let own = v1::RoleDescription { name: "ops".into(), members: vec!["alice".into()], rules: 1 };
        assert_eq!(roles(&policy(), &who("alice")).roles, [own]);
        assert_eq!(roles(&policy(), &who("root")).roles[1].members, ["alice", "bob"]);
    }

    #[test]
    fn rules_are_selected_by_a_name_that_they_match_or_by_their_exact_pattern() {
        assert_eq!(listed("root", "", Some(Resource::Topic("orders"))), ["alice", "role:ops"]);
        assert_eq!(listed("root", "", Some(Resource::Topic("default/ord*"))), ["role:ops"]);
        assert_eq!(listed("root", "", Some(Resource::Topic(""))), ["alice", "bob", "role:ops"]);
        assert_eq!(listed("root", "", Some(Resource::Cluster)), ["root"]);
    }

    #[test]
    fn a_check_names_the_rule_that_allows_or_the_command_that_would() {
        let ask = |right: v1::Right, topic| {
            let resource = Some(Resource::Topic(topic).into());
            let request = v1::CheckAccessRequest { principal: String::new(), right: right.into(), resource };
            check(&policy(), &who("bob"), &request)
        };
        let allowed = ask(v1::Right::Describe, "orders").unwrap();
        assert_eq!((allowed.allowed, allowed.rule.unwrap().subject.as_str()), (true, "role:ops"));
        let denied = ask(v1::Right::Publish, "orders").unwrap();
        assert!(!denied.allowed && denied.explanation.ends_with("acl grant bob publish --topic orders"));
        assert!(ask(v1::Right::Describe, "orders*").is_err() && ask(v1::Right::Admin, "orders").is_err());
    }
}
