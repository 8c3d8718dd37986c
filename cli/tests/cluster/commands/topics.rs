//! `quorate topic`, and how commands name topics.

use std::time::{Duration, Instant};

use quorate_client::admin::TopicOptions;

use super::{assert_fails, create, feed, numbers, run, shared};
use crate::common::{runtime, until};

#[test]
fn a_retention_change_that_deletes_records_needs_a_plan() {
    create("aged", 2);
    run("topic alter aged --retention-age 5min").ok();
    run("topic alter aged --retention-age forever").ok();
    feed("produce aged --format csv --key-field 1", numbers(0..1_000)).ok();
    let harmless = run("topic alter aged --retention-age 1w --retention-bytes 10GB --output json").ok().json();
    assert_eq!(harmless["retention_bytes"], 10_000_000_000_u64);
    let preview = run("topic alter aged --retention-age 1min");
    assert_fails(&preview, 1, "--plan");
    let text = preview.text();
    assert!(text.contains("1000 records"), "{text}");
    let age = || run("topic describe aged --output json").ok().json()["retention_age_ms"].clone();
    assert_eq!(age(), 7 * 86_400_000);
    let suggested = text.lines().last().and_then(|line| line.trim().strip_prefix("quorate ")).expect("a command");
    assert_fails(&run(&suggested.replace("60s", "61s")), 1, "PLAN_STALE");
    run(suggested).ok();
    assert_eq!(age(), 60_000);
}

#[test]
fn a_change_without_a_plan_waits_unless_the_topic_is_unused() {
    create("deferred", 1);
    let limit = |bytes| {
        runtime().block_on(async {
            let admin = shared().client().await.expect("connects").admin();
            admin.alter_topic("deferred", TopicOptions::new().retention_bytes(Some(bytes))).await.expect("alters")
        })
    };
    assert_eq!(limit(9 << 20).enforced_settings, None);
    feed("produce deferred", format!("{}\n", "x".repeat(10_000)).repeat(400)).ok();
    let pending = limit(1 << 20);
    assert_eq!(pending.settings.retention_bytes, Some(1 << 20));
    assert_eq!(pending.enforced_settings.expect("a grace period").retention_bytes, Some(9 << 20));
    assert!(run("topic describe deferred").ok().text().contains("For up to 72 h"));
    assert_fails(&run("topic alter deferred --retention-bytes 1MiB"), 1, "--plan");
    assert_eq!(limit(9 << 20).enforced_settings, None, "the old value undoes it");
}

#[test]
fn a_purged_topic_cannot_be_restored() {
    create("purged", 1);
    assert_fails(&run("topic purge purged"), 1, "UNKNOWN_TOPIC");
    for command in ["topic delete purged", "topic purge purged"] {
        let text = run(command).ok().text();
        run(text.lines().last().and_then(|line| line.trim().strip_prefix("quorate ")).expect("a command")).ok();
    }
    assert_fails(&run("topic restore purged"), 1, "UNKNOWN_TOPIC");
}

#[test]
fn a_size_limit_below_the_stored_size_needs_a_plan() {
    create("sized", 1);
    feed("produce sized", format!("{}\n", "x".repeat(10_000)).repeat(400)).ok();
    run("topic alter sized --retention-bytes 5MB").ok();
    let preview = run("topic alter sized --retention-bytes 2MB --output json");
    let deleted = preview.json()["records_deleted"].as_u64().expect("a count");
    assert!(preview.code() == 1 && (190..=210).contains(&deleted), "{}", preview.text());
}

#[test]
fn creating_an_existing_topic_succeeds_only_on_request() {
    let create = "topic create twice --keys 10000 --if-not-exists";
    run(create).ok();
    assert_eq!(run(create).ok().stderr, "");
    assert!(run(&format!("{create} --partitions 2")).ok().stderr.contains("other settings"));
    assert_fails(&run("topic create twice"), 1, "ALREADY_EXISTS");
}

#[test]
fn a_mistyped_topic_fails_without_waiting_for_routes() {
    const ROUTES_WAIT: Duration = Duration::from_secs(5);
    for line in ["produce ordres --allow-empty", "consume ordres", "outcome ordres k", "resolve ordres k"] {
        until("a prompt failure", || {
            let started = Instant::now();
            assert_fails(&run(line), 1, "UNKNOWN_TOPIC");
            (started.elapsed() < ROUTES_WAIT).then_some(())
        });
    }
}

#[test]
fn a_numeric_topic_name_is_not_confused_with_a_partition() {
    let verified = |name: &str| run(&format!("verify {name} --output json")).json()["partitions"][0]["topic"].clone();
    create("bank/0", 1);
    until("the topic to be served", || (run("why bank/0").code() == 0).then_some(()));
    create("bank", 1);
    until("both topics to be known", || (run("why bank/0").code() == 2).then_some(()));
    assert_fails(&run("verify bank/0"), 2, "both a topic and a partition");
    assert_eq!((verified("bank/0/"), verified("default/bank/0")), ("bank/0".into(), "default/bank".into()));
}
