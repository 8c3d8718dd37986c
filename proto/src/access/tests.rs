use bytes::Bytes;
use prost::Message;

use super::Resource::{Cluster, Group, NewTopic, Topic};
use super::Right::{Admin, Consume, Describe, Manage, Operate, Publish};
use super::*;
use crate::ids::DirectoryVersion;
use crate::{internal, v1};

fn who(text: &str) -> Principal {
    text.parse().unwrap()
}

/// `alice publish topic orders*`, or `alice admin cluster`.
fn rule(text: &str) -> AclRule {
    let words: Vec<&str> = text.split(' ').collect();
    let pattern = match words[2] {
        "topic" => ResourcePattern::topic(words[3]).unwrap(),
        "group" => ResourcePattern::group(words[3]).unwrap(),
        _ => ResourcePattern::cluster(),
    };
    AclRule::new(words[0].parse().unwrap(), words[1].parse().unwrap(), pattern).unwrap()
}

fn grant(rules: &[&str]) -> PolicyChange {
    PolicyChange::Grant(rules.iter().copied().map(rule).collect())
}

fn revoke(rules: &[&str]) -> PolicyChange {
    PolicyChange::Revoke(rules.iter().copied().map(rule).collect())
}

fn join(role: &str, member: &str) -> PolicyChange {
    PolicyChange::AddToRole { role: role.parse().unwrap(), principals: vec![who(member)] }
}

fn leave(role: &str, member: &str) -> PolicyChange {
    PolicyChange::RemoveFromRole { role: role.parse().unwrap(), principals: vec![who(member)] }
}

fn verifiers(fill: u8) -> PasswordVerifiers {
    let bytes = |len| Bytes::from(vec![fill; len]);
    // A salt is no secret, so it gets other bytes than the keys.
    let salt = Bytes::from(vec![!fill; 16]);
    let of =
        |len| ScramVerifier { iterations: 4_096, salt: salt.clone(), stored_key: bytes(len), server_key: bytes(len) };
    PasswordVerifiers { sha256: of(32), sha512: of(64) }
}

fn create(user: &str) -> PolicyChange {
    PolicyChange::CreateUser { user: user.parse().unwrap(), verifiers: verifiers(b'Z') }
}

fn passwd(user: &str, fill: u8, replaces: Option<u8>) -> PolicyChange {
    let replaces = replaces.map(|old| verifiers(old).sha256.salt);
    PolicyChange::SetPassword { user: user.parse().unwrap(), verifiers: verifiers(fill), replaces }
}

fn policy(changes: &[PolicyChange]) -> AccessPolicy {
    let mut policy = AccessPolicy::default();
    for change in changes {
        policy.apply(change, policy.version().next()).unwrap();
    }
    policy
}

/// Checks that the change is refused and leaves no trace.
fn refusal(policy: &AccessPolicy, change: &PolicyChange) -> Reason {
    let mut copy = policy.clone();
    let refusal = copy.apply(change, DirectoryVersion(999)).unwrap_err();
    assert_eq!(copy, *policy);
    refusal.reason
}

#[test]
fn no_text_parses_as_a_reserved_principal() {
    for text in ["alice", "jwt:auth0|5f7c", "a@example.com", &"p".repeat(128)] {
        assert!(text.parse::<Principal>().is_ok(), "{text}");
    }
    let long = "p".repeat(129);
    for text in ["", "*", "a*", "a b", "é", "a\n", "role:ops", "recovery:x", "Recovery:x", "anonymous@::1", &long] {
        assert!(text.parse::<Principal>().is_err(), "{text}");
    }
    for text in ["", "-a", "jwt:a", "anonymous1", &"u".repeat(65)] {
        assert!(text.parse::<UserName>().is_err(), "{text}");
    }
    assert_eq!("role:ops".parse(), Ok(Subject::Role("ops".parse().unwrap())));
    assert!("role:".parse::<Subject>().is_err() && "role:role:a".parse::<Subject>().is_err());
}

#[test]
fn patterns_are_normalised_and_match_within_their_namespace() {
    let topic = |text| ResourcePattern::topic(text).unwrap();
    assert_eq!(topic("orders*").pattern(), "default/orders*");
    assert_eq!(topic("orders"), topic("default/orders"));
    for (pattern, name, matches) in [
        ("orders", "default/orders", true),
        ("orders", "orders2", false),
        ("orders*", "orders", true),
        ("orders*", "orders.eu", true),
        ("orders*", "eu/orders", false),
        ("orders*", "orders/eu", false),
        ("eu/*", "eu/orders", true),
        ("eu/*", "eu2/orders", false),
        ("default/*", "eu/orders", false),
        ("*", "eu/orders", true),
    ] {
        assert_eq!(topic(pattern).matches(Topic(name)), matches, "{pattern} {name}");
        assert!(!topic(pattern).matches(Group(name)));
    }
    for text in ["", "**", "a*b", "*/a", "/*", "a/b/*", "eu/", "a b*"] {
        assert!(ResourcePattern::topic(text).is_err(), "{text}");
    }
    assert!(ResourcePattern::group("a/*").is_err() && ResourcePattern::group("_dlq").is_err());
}

#[test]
fn each_right_allows_exactly_what_it_implies() {
    let resources =
        [Cluster, Topic("t"), NewTopic("t"), Group("g"), Topic("dlq/g"), NewTopic("dlq/g"), Topic("dlq/h"), Group("t")];
    // One string per resource, with the initials of the allowed rights.
    for (text, expected) in [
        ("a describe topic t", ["", "d", "d", "", "", "", "", ""]),
        ("a publish topic t", ["", "dp", "dp", "", "", "", "", ""]),
        ("a consume topic t", ["", "dc", "dc", "", "", "", "", ""]),
        ("a manage topic t", ["", "dm", "dm", "", "", "", "", ""]),
        ("a describe group g", ["", "", "", "d", "", "", "", ""]),
        ("a consume group g", ["", "", "", "dc", "dpc", "dpcm", "", ""]),
        ("a manage group g", ["", "", "", "dm", "dc", "dc", "", ""]),
        ("a consume group *", ["", "", "", "dc", "dpc", "dpcm", "dpc", "dc"]),
        ("a describe cluster", ["d"; 8]),
        ("a operate cluster", ["do", "d", "d", "d", "d", "d", "d", "d"]),
        ("a admin cluster", ["dpcmoa"; 8]),
    ] {
        let policy = policy(&[grant(&[text])]);
        let allowed = |principal: &str, resource| -> String {
            let rights = Right::ALL.into_iter().filter(|right| policy.allows(&who(principal), *right, resource));
            rights.map(|right| &right.as_str()[..1]).collect()
        };
        assert_eq!(resources.map(|resource| allowed("a", resource)), expected, "{text}");
        assert_eq!(resources.map(|resource| allowed("b", resource)), [""; 8], "{text}");
    }
}

#[test]
fn a_right_must_exist_on_its_resource() {
    let (topic, group) = (ResourcePattern::topic("t").unwrap(), ResourcePattern::group("g").unwrap());
    for (right, on) in [(Admin, &topic), (Operate, &group), (Publish, &group), (Manage, &ResourcePattern::cluster())] {
        assert!(AclRule::new("a".parse().unwrap(), right, on.clone()).is_err(), "{right} {on}");
    }
}

#[test]
fn a_member_has_the_rights_of_its_role_until_it_leaves() {
    let mut policy = policy(&[grant(&["role:ops consume topic t"]), join("ops", "alice")]);
    assert_eq!(policy.explain(&who("alice"), Describe, Topic("t")), Some(&rule("role:ops consume topic t")));
    assert!(!policy.allows(&who("ops"), Consume, Topic("t")), "a user is not the role of the same name");
    policy.apply(&leave("ops", "alice"), DirectoryVersion(9)).unwrap();
    assert!(!policy.allows(&who("alice"), Consume, Topic("t")));
    assert_eq!(policy.version(), DirectoryVersion(9));
}

#[test]
fn recovery_has_every_right_and_neither_it_nor_anonymous_can_enter_the_policy() {
    let (empty, recovery) = (AccessPolicy::default(), Principal::recovery(&"kim".parse().unwrap()));
    assert!(empty.allows(&recovery, Admin, Cluster));
    assert!(!empty.allows(&Principal::anonymous(None), Describe, Cluster));
    for principal in [recovery, Principal::anonymous(None)] {
        assert!(AclRule::new(Subject::Principal(principal.clone()), Admin, ResourcePattern::cluster()).is_err());
        let change = PolicyChange::AddToRole { role: "ops".parse().unwrap(), principals: vec![principal] };
        assert_eq!(refusal(&empty, &change), Reason::InvalidArgument);
    }
}

#[test]
fn no_change_removes_the_last_admin() {
    let direct = policy(&[PolicyChange::InitialAdmin(who("root")), grant(&["role:empty admin cluster"])]);
    for change in [revoke(&["root admin cluster"]), PolicyChange::DeleteUser(who("root"))] {
        assert_eq!(refusal(&direct, &change), Reason::RefusedUnsafe);
    }
    let by_role = policy(&[grant(&["role:ops admin cluster"]), join("ops", "kim")]);
    for change in [revoke(&["role:ops admin cluster"]), leave("ops", "kim"), PolicyChange::DeleteUser(who("kim"))] {
        assert_eq!(refusal(&by_role, &change), Reason::RefusedUnsafe);
    }
    let two = policy(&[grant(&["a admin cluster", "b admin cluster"])]);
    assert_eq!(refusal(&two, &revoke(&["a admin cluster", "b admin cluster"])), Reason::RefusedUnsafe);
}

#[test]
fn a_replaced_initial_admin_is_not_granted_again() {
    let initial = PolicyChange::InitialAdmin(who("root"));
    let replaced = policy(&[initial.clone(), grant(&["kim admin cluster"]), PolicyChange::DeleteUser(who("root"))]);
    assert_eq!(refusal(&replaced, &initial), Reason::AlreadyExists);
}

#[test]
fn deleting_a_user_leaves_nothing_for_a_later_user_of_that_name() {
    let delete = PolicyChange::DeleteUser(who("alice"));
    let after = policy(&[create("alice"), grant(&["alice publish topic t"]), join("ops", "alice"), delete.clone()]);
    assert_eq!(after, AccessPolicy::default().with_version(after.version()));
    assert_eq!(refusal(&after, &delete), Reason::InvalidArgument);
}

#[test]
fn removing_what_does_not_exist_is_refused_and_removes_nothing() {
    let policy = policy(&[grant(&["a publish topic t*"]), join("ops", "a")]);
    assert_eq!(refusal(&policy, &revoke(&["a publish topic t*", "a publish topic tx"])), Reason::InvalidArgument);
    assert_eq!(refusal(&policy, &leave("ops", "b")), Reason::InvalidArgument);
    assert_eq!(refusal(&policy, &revoke(&[])), Reason::InvalidArgument);
}

#[test]
fn an_old_password_cannot_undo_a_reset() {
    let reset = policy(&[create("alice"), passwd("alice", 2, None)]);
    assert_eq!(refusal(&reset, &passwd("alice", 3, Some(b'Z'))), Reason::Forbidden);
    assert_eq!(refusal(&reset, &create("alice")), Reason::AlreadyExists);
    assert_eq!(refusal(&reset, &passwd("bob", 3, None)), Reason::InvalidArgument);
    let changed = reset.changed(&passwd("alice", 3, Some(2)), DirectoryVersion(9)).unwrap();
    assert_eq!(changed.verifiers("alice"), Some(&verifiers(3)));
}

#[test]
fn a_full_policy_refuses_more_rules_and_can_still_be_listed() {
    let longest = |n: usize| rule(&format!("{n:0128} consume topic {0}/{0}", "t".repeat(200)));
    let rules: Vec<AclRule> = (0..RULES_MAX).map(longest).collect();
    let full =
        policy(&rules.chunks(CHANGE_ITEMS_MAX).map(|some| PolicyChange::Grant(some.to_vec())).collect::<Vec<_>>());
    assert_eq!(refusal(&full, &grant(&["a describe cluster"])), Reason::LimitExceeded);
    let list = v1::ListAclsResponse { rules: full.rules().map(Into::into).collect(), policy_version: 1 };
    assert!(list.encoded_len() < 4 << 20);
}

#[test]
fn a_refusal_names_the_principal_the_right_and_a_command_that_is_safe_to_paste() {
    let refusal = forbidden(&who("alice"), Publish, Topic("default/orders"));
    assert_eq!(refusal, forbidden(&who("alice"), Publish, Topic("orders")));
    assert_eq!(refusal.message, "alice lacks the right `publish` on topic orders");
    assert!(refusal.action.ends_with("quorate acl grant alice publish --topic orders"));
    let hostile = forbidden(&who("jwt:a';id"), Consume, Group("$(id)\n"));
    assert!(hostile.action.ends_with(r"grant 'jwt:a'\'';id' consume --group '$(id)\n'"), "{}", hostile.action);
    assert!(forbidden(&who("a"), Consume, Group(&"g".repeat(1 << 20))).message.len() < 500);
}

#[test]
fn policies_and_changes_survive_encoding_and_print_no_secret() {
    let changes = [
        PolicyChange::InitialAdmin(who("root")),
        create("alice"),
        create("bob"),
        passwd("alice", b'Z', Some(b'Z')),
        grant(&[
            "role:ops operate cluster",
            "role:none describe topic *",
            "jwt:a|b consume group g*",
            "a manage topic eu/*",
        ]),
        revoke(&["a manage topic eu/*"]),
        join("ops", "alice"),
        join("ops", "bob"),
        leave("ops", "bob"),
        PolicyChange::DeleteUser(who("bob")),
    ];
    let policy = policy(&changes);
    let stored = internal::AccessPolicy::from(&policy);
    let mut printed = format!("{policy:?} {stored:?}");
    assert_eq!(AccessPolicy::try_from(stored), Ok(policy));
    for change in changes {
        printed += &format!("{change:?} {} {}", change.subject(), change.arguments());
        assert_eq!(PolicyChange::try_from(internal::PolicyChange::from(&change)), Ok(change));
    }
    let secret = || "ZZZZZZZZ".to_owned();
    printed += &format!("{:?}", v1::CreateUserRequest { password: secret(), ..Default::default() });
    printed +=
        &format!("{:?}", v1::SetPasswordRequest { password: secret(), old_password: secret(), ..Default::default() });
    assert!(!printed.contains("ZZ"), "{printed}");
}

#[test]
fn a_password_has_8_to_1024_bytes() {
    let is_valid = |len: usize| check_password(&"p".repeat(len)).is_ok();
    assert_eq!([0, 7, 8, 1_024, 1_025].map(is_valid), [false, false, true, true, false]);
}
