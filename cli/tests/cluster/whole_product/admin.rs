//! Settings, the topic's re-creation, access rules, and the audit log.

use quorate_client::{Reason, Refusal};
use quorate_proto::access::{AclRule, ResourcePattern, Right};
use quorate_proto::status::refusal;
use quorate_proto::v1;
use quorate_proto::v1::security_client::SecurityClient;
use rand::Rng;

use super::records;
use super::world::{World, CREATE_TOPIC, TOPIC};
use crate::common::{eventually, until};
use crate::security::fixture::User;

const PARTNER: &str = "partner";

/// No record is that old, so none may disappear.
pub fn change_retention(world: &mut World) {
    let hours: u64 = world.rng.random_range(1..=20);
    world.confirm(&format!("topic alter {TOPIC} --retention-age {hours}h"));
    let expected = format!("\"retention_age_ms\":{}", hours * 3_600_000);
    until("the new limit", || world.run(&format!("topic describe {TOPIC}")).text().contains(&expected).then_some(()));
    records::read(world);
}

pub fn recreate_topic(world: &mut World) {
    world.confirm(&format!("topic delete {TOPIC}"));
    *world.ledger.audited.entry("topic delete").or_default() += 1;
    world.json(CREATE_TOPIC);
    world.ledger.recreated();
    // The old client's routes may still name the deleted topic.
    world.client = world.runtime.block_on(world.cluster.client()).unwrap_or_else(|e| panic!("{e}"));
    records::publish(world);
}

/// Grants or revokes a right. Each call first tries an operation ID that an earlier one may have used.
pub fn change_access(world: &mut World) {
    let is_grant = !world.ledger.partner_may_publish;
    let reused = vec![7; 16];
    let audited = |operation| world.ledger.audited.get(operation).copied().unwrap_or_default();
    // The same request with the same ID is a retry, so only the first grant and the revocations use it.
    let tries_reused = !is_grant || audited("acl grant") == 0;
    if !(tries_reused && change_rule(world, is_grant, reused).is_ok()) {
        change_rule(world, is_grant, rand::random::<[u8; 16]>().into()).expect("a new ID is accepted");
    }
    world.ledger.partner_may_publish = is_grant;
    *world.ledger.audited.entry(if is_grant { "acl grant" } else { "acl revoke" }).or_default() += 1;
    let partner = User::new(&world.cluster, PARTNER);
    until("the change has its effect", || {
        let answer = partner.quorate(&["outcome", TOPIC, "any", "--output", "json"]).json();
        (answer["outcome"].is_string() == is_grant).then_some(()).ok_or(answer)
    });
}

fn change_rule(world: &World, is_grant: bool, operation_id: Vec<u8>) -> Result<(), Refusal> {
    let topic = ResourcePattern::topic(TOPIC).expect("valid");
    let rule = AclRule::new(PARTNER.parse().expect("valid"), Right::Publish, topic).expect("valid");
    let rules = vec![(&rule).into()];
    let grant = v1::GrantRequest { rules: rules.clone(), operation_id: operation_id.clone().into() };
    let revoke = v1::RevokeRequest { rules, operation_id: operation_id.into() };
    let admin = User::existing(&world.cluster, "admin").security();
    world.runtime.block_on(eventually("the observer leader answers", async || {
        for address in world.cluster.observers() {
            let mut client = SecurityClient::new(admin.channel(&address).expect("an address"));
            let answer = if is_grant { client.grant(grant.clone()).await } else { client.revoke(revoke.clone()).await };
            match answer.map_err(|status| refusal(&status)) {
                Ok(_) => return Some(Ok(())),
                Err(Some(refused)) if refused.reason == Reason::InvalidArgument => return Some(Err(refused)),
                Err(_) => {}
            }
        }
        None
    }))
}

pub fn audit(world: &mut World) {
    let log = world.json("audit show --limit 10000");
    for (operation, expected) in &world.ledger.audited {
        let records = log["records"].as_array().into_iter().flatten();
        let by_admin = records.filter(|record| record["operation"] == *operation && record["principal"] == "admin");
        assert!(by_admin.count() >= *expected, "there were {expected} of `{operation}`, but the audit log is {log}");
    }
}
