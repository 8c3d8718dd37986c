//! Drills, benchmarks and `verify` on clusters with TLS and ACLs.

use std::path::Path;
use std::process::Command;

use quorate_chaos::cluster::Cluster;

use super::{chaos, expect, offline, run, write};
use crate::common::{self, pipe, quorate, until};
use crate::security::fixture::{separate, User};

const PASSWORD: &str = "correct horse";

/// It has no objectives, because other tests share the machine.
const PLAN: &str = "name = \"secure\"\nload = { rate = 50, consumers = 2, warmup = \"1s\", cooldown = \"1s\" }\n\
                    [[faults]]\nkind = \"kill\"\ntargets = [\"consumer\", \"leader\"]\n";

/// A secure cluster that a drill's health guard accepts.
fn healthy_cluster(dir: &Path) -> Cluster {
    let cluster = separate();
    let dry_run = || run(chaos(cluster.command(), dir, &["weekly", "--now", "--dry-run"]));
    until("a healthy cluster", || (dry_run().code() == 0).then_some(()));
    cluster
}

/// Grants what `docs/operations/chaos.md` lists, on the topics and groups that match `pattern`.
fn grant_rights(cluster: &Cluster, user: &str, pattern: &str) {
    quorate(cluster, &["acl", "grant", user, "operate", "--cluster"]).ok();
    quorate(cluster, &["acl", "grant", user, "manage,publish,consume", "--topic", pattern]).ok();
    quorate(cluster, &["acl", "grant", user, "manage,consume", "--group", pattern]).ok();
}

/// Creates the user `chaos`. Returns a `quorate` command that logs in with a password that is in no file.
fn as_chaos_user(cluster: &Cluster) -> Command {
    grant_rights(cluster, "chaos", "chaos-*");
    pipe(cluster.command().args(["user", "create", "chaos", "--password-stdin"]), PASSWORD.as_bytes()).ok();
    let mut command = cluster.command();
    command.env("QUORATE_USER", "chaos").env("QUORATE_PASSWORD", PASSWORD);
    command
}

#[test]
#[ignore = "long: another drill"]
fn a_consumer_drill_needs_only_the_documented_rights_and_a_password() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = healthy_cluster(dir.path());
    write(dir.path(), "plan.toml", PLAN);
    let done = run(chaos(as_chaos_user(&cluster), dir.path(), &["run", "plan.toml", "--installed"]));
    let drill = expect(&done, 0, "pass");
    assert!(drill["secure"] == true && drill["group_audit"]["acked"].as_u64() > Some(0), "{drill}");

    assert_eq!(offline(dir.path(), &["weekly", "--now", "--secure"]).code(), 2);
}

#[test]
#[ignore = "long: a drill and five benchmarks"]
fn the_weekly_job_verify_and_the_benchmarks_work_with_a_profile() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = healthy_cluster(dir.path());
    let user = User::new(&cluster, "chaos");
    ["chaos-*", "bench-*"].into_iter().for_each(|pattern| grant_rights(&cluster, "chaos", pattern));
    write(dir.path(), "chaos.toml", "[weekly]\nload.consumers = 2\nobjectives.max_gap = \"20s\"\n");
    let profile = user.profile.to_str().unwrap();
    expect(&run(chaos(cluster.command(), dir.path(), &["weekly", "--now", "--profile", profile])), 0, "pass");
    user.quorate(&["verify", "orders"]).ok();
    for benchmark in [
        "publish --seconds 1",
        "steady --seconds 1",
        "consume --seconds 1 --rate 200 --groups 1",
        "catch-up --seconds 1 --backlog 4MiB",
        "failover --repeat 1",
    ] {
        let args: Vec<&str> = ["bench", "--profile", profile].into_iter().chain(benchmark.split(' ')).collect();
        let done = user.quorate(&args).ok();
        assert!(done.stderr.contains("deleted bench-"), "{benchmark}: {}", done.stderr);
    }
}

#[test]
#[ignore = "long: starts two clusters"]
fn private_drills_and_benchmarks_can_be_secure() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "plan.toml", PLAN);
    assert_eq!(expect(&offline(dir.path(), &["run", "plan.toml", "--secure"]), 0, "pass")["secure"], true);
    let args = ["bench", "failover", "--private", "--secure", "--repeat", "1", "--output", "json"];
    assert_eq!(common::quorate_offline(&args).ok().json()["settings"]["secure"], true);
}

#[test]
#[ignore = "long: needs kcat, and runs two drills"]
fn the_kafka_drill_accounts_for_every_record_with_a_certificate_or_a_password() {
    if let Some(reason) = quorate_chaos::kafka::unavailable() {
        return common::skip(&reason);
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = healthy_cluster(dir.path());
    // The objectives are for a quiet machine, and `timing` checks them.
    let plan = common::quorate_offline(&["chaos", "plans", "kafka-leader-killed"]).ok().text();
    write(dir.path(), "plan.toml", plan.split("[objectives]").next().unwrap());
    for command in [cluster.command(), as_chaos_user(&cluster)] {
        let done = run(chaos(command, dir.path(), &["run", "plan.toml", "--installed", "--short"]));
        let drill = expect(&done, 0, "pass");
        let audit = &drill["kafka_audit"];
        assert!(audit["log"]["sent"].as_u64() > Some(1_000) && drill["kafka_gap_ms"].is_number(), "{drill}");
        assert!(
            audit["log"]["read"] == audit["log"]["sent"] && audit["group"]["read"] == audit["log"]["sent"],
            "{drill}"
        );
        assert!(!quorate(&cluster, &["group", "list"]).ok().text().contains("chaos-kafka"));
    }
}
