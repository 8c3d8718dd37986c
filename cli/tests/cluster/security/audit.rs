//! The audit log of a secure cluster.

use std::fs;
use std::net::SocketAddr;

use quorate_chaos::cluster::ClusterView;
use quorate_client::admin::{AuditChain, NodeRole, NodeStatus, TopicOptions, TopicSpec};
use quorate_client::{Credentials, PartitionNo, Reason, SecurityConfig, TlsConnector};
use quorate_proto::access::{AclRule, ResourcePattern, Right};
use quorate_proto::v1;
use quorate_proto::v1::log_client::LogClient;
use quorate_proto::v1::security_client::SecurityClient;

use super::fixture::{separate, User};
use crate::common::{eventually, quorate, runtime};

const PASSWORDS: [&str; 3] = ["the first secret", "the second secret", "a wrong secret"];

#[test]
fn calls_and_denials_are_recorded_and_survive_the_leader_and_tampering_is_detected() {
    let cluster = separate();
    let run = |line: &str| quorate(&cluster, &line.split(' ').collect::<Vec<_>>());
    let execute = |line: &str| {
        let preview = run(&format!("{line} --output json")).ok().json();
        run(&format!("{line} --plan {}", preview["plan"].as_str().expect("a token"))).ok();
    };
    let (runtime, alice, zero) = (runtime(), User::new(&cluster, "alice"), PartitionNo(0));
    let client = runtime.block_on(cluster.client()).expect("connects");
    let (admin, view) = (client.admin(), ClusterView::new(&client));
    let (changes, denials, observer_leader) = runtime.block_on(async {
        let manage = ResourcePattern::topic("ledger").expect("valid");
        let manage = [AclRule::new("alice".parse().expect("valid"), Right::Manage, manage).expect("valid")];
        admin.grant(&manage).await.expect("grants");
        let own = alice.client().await.admin();
        own.create_topic(TopicSpec::new("ledger")).await.expect("creates");
        assert_eq!(own.create_topic(TopicSpec::new("ledger")).await.expect_err("exists").reason, Reason::AlreadyExists);
        own.alter_topic("ledger", TopicOptions::new().retain_until_consumed(true)).await.expect("alters");
        assert_eq!(own.list_audit(AuditChain::Admin, 0).await.expect_err("no admin").reason, Reason::Forbidden);
        admin.create_user("bob", PASSWORDS[0]).await.expect("creates");
        admin.set_password("bob", PASSWORDS[1]).await.expect("sets");

        // A missing right at a data node, and a failed login at an observer that does not lead.
        let leader = view.wait_healthy("ledger", 0).await.expect("healthy").leader_id();
        let channel = alice.security().channel(&cluster.ports().node(leader).to_string()).expect("an address");
        let partition = Some(v1::Partition { topic: "ledger".into(), ..Default::default() });
        LogClient::new(channel).fetch(v1::FetchRequest { partition, ..Default::default() }).await.expect_err("refused");
        let nodes = admin.list_nodes().await.expect("lists").nodes;
        let observer =
            |state| nodes.iter().find(|node| node.role == NodeRole::Observer && node.state == state).expect("one");
        let connector = TlsConnector::from_files(&cluster.files().ca().join("ca.pem"), None).expect("a CA");
        let wrong = SecurityConfig::new(connector, Credentials::password("bob", PASSWORDS[2]));
        let channel = wrong.channel(&observer(NodeStatus::Follower).address).expect("an address");
        SecurityClient::new(channel).who_am_i(v1::WhoAmIRequest {}).await.expect_err("refused");

        admin.add_to_role("ops", &["bob"]).await.expect("adds");
        admin.remove_from_role("ops", &["bob"]).await.expect("removes");
        admin.delete_user("bob").await.expect("deletes");
        admin.revoke(&manage).await.expect("revokes");
        execute("group reset books --topic ledger --to earliest");
        run("group delete books").ok();
        let next = (leader % 3 + 1).to_string();
        eventually("a handoff", async || admin.pin_leader("ledger", zero, &next).await.ok()).await;
        admin.unpin_leader("ledger", zero).await.expect("unpins");
        admin.undrain_node("1").await.expect("undrains");
        admin.finalize().await.expect("finalizes");
        execute("cluster accept-time");
        execute("topic delete ledger");
        admin.restore_topic("ledger").await.expect("restores");
        let other = ((leader + 1) % 3 + 1).to_string();
        eventually("a task", async || admin.replace_replica("ledger", zero, &other, &other).await.ok()).await;

        let at_leader = observer(NodeStatus::Leader).id.get();
        let at_follower = observer(NodeStatus::Follower).id.get();
        let expected = [
            ("alice", "topic create", "ALREADY_EXISTS", format!("observer {at_leader}")),
            ("alice", "/quorate.v1.Directory/ListAudit", "FORBIDDEN", format!("observer {at_leader}")),
            ("alice", "/quorate.v1.Log/Fetch", "FORBIDDEN", format!("node {leader}")),
            ("bob", "/quorate.v1.Security/WhoAmI", "UNAUTHENTICATED", format!("observer {at_follower}")),
        ];
        let denials = eventually("each denial, once", async || {
            let all = admin.unstable().list_audit(AuditChain::Denials, 0).await.ok()?;
            let count = |wanted| {
                all.iter().filter(|r| (&*r.principal, &*r.operation, &*r.result, r.node.clone()) == wanted).count()
            };
            expected.clone().into_iter().all(|wanted| count(wanted) == 1).then(|| all.clone())
        })
        .await;
        (admin.unstable().list_audit(AuditChain::Admin, 0).await.expect("lists"), denials, at_leader)
    });
    let mut calls: Vec<String> = changes.iter().map(|r| format!("{}: {}", r.principal, r.operation)).collect();
    assert!(calls.remove(0).ends_with(": initial admin"), "{calls:?}");
    // `quorate dev` creates a topic, and each attempt of the handoff has its own record.
    calls.retain(|call| call != "admin: topic create");
    calls.dedup();
    let expected =
        "admin: acl grant, alice: topic create, alice: topic alter, admin: user create, admin: user passwd, \
        admin: role add, admin: role remove, admin: user delete, admin: acl revoke, admin: group reset, \
        admin: group delete, admin: leader handoff, admin: leader unpin, admin: node undrain, admin: cluster finalize, \
        admin: cluster accept-time, admin: topic delete, admin: topic restore, admin: replica replace";
    assert_eq!(calls.join(", "), expected);
    for record in changes[1..].iter().chain(&denials) {
        assert!(record.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback()), "{record:?}");
    }

    let shown = run("audit show --principal alice --since 1h").ok().text();
    assert!(
        shown.contains("topic alter default/ledger (--retain-until-consumed=true)") && !shown.contains("acl"),
        "{shown}"
    );
    let shown = shown + &run("audit show").ok().text() + &run("audit show --denials").ok().text();
    assert!(shown.lines().all(|line| line.chars().count() <= 80), "{shown}");

    let file = cluster.files().root.join("audit.jsonl");
    let verify = |content: &str| {
        fs::write(&file, content).expect("writes");
        quorate(&cluster, &["audit", "verify", "--file", file.to_str().expect("UTF-8")])
    };
    let mut export = run("audit export").ok().text() + &run("audit export --denials").ok().text();
    assert!(PASSWORDS.iter().all(|password| !export.contains(password) && !cluster.logs().contains(password)));
    let head = changes.last().expect("records");
    assert!(verify(&export).ok().text().contains(&head.hash));

    runtime.block_on(async {
        view.pid("observer", observer_leader).await.expect("runs").kill().expect("a running process");
        admin.create_user("carol", PASSWORDS[0]).await.expect("creates");
        assert_eq!(admin.unstable().list_audit(AuditChain::Admin, 0).await.expect("lists")[..changes.len()], changes);
    });
    let newer = run(&format!("audit export --after {}", head.id)).ok().text();
    assert!(newer.lines().count() == 1 && newer.contains("carol"), "{newer}");
    export += &newer;
    let incomplete = verify(&export);
    assert!(incomplete.code() == 3 && incomplete.text().contains("did not answer"), "{}", incomplete.text());
    let tampered = verify(&export.replacen("\"alice\"", "\"bob\"", 1));
    assert!(tampered.code() == 12 && tampered.text().contains("was edited"), "{}", tampered.text());
}
