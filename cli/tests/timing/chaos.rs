//! The weekly job and the built-in plans, with the objectives that they ship with.

use std::process::Command;

use jiff::{tz::TimeZone, Timestamp, ToSpan};
use quorate_chaos::cluster::{network, volume};
use serde_json::Value;

use crate::common::{self, cluster, CommandOutput};

fn chaos(mut quorate: Command, config: &str, args: &[&str]) -> (CommandOutput, Vec<Value>) {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("chaos.toml"), config).expect("writable");
    let output = quorate.current_dir(&dir).arg("chaos").args(args).args(["--output", "json"]).output();
    let done = CommandOutput::from(output.expect("the binary runs"));
    let drills = done.json()["drills"].as_array().cloned().unwrap_or_else(|| panic!("{done:?}"));
    for drill in &drills {
        assert!(dir.path().join(drill["report"].as_str().expect("a path")).is_file(), "{drill}");
    }
    (done, drills)
}

#[test]
#[ignore = "long: another drill"]
fn the_weekly_job_waits_for_its_window_and_passes() {
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    let opens = Timestamp::now() + 4.seconds();
    let [from, to] = [opens, opens + 2.seconds()].map(|at| at.to_zoned(TimeZone::UTC).time());
    let config = format!("[schedule]\ntimezone = \"UTC\"\nwindow = {{ from = \"{from}\", to = \"{to}\" }}\n");
    let (done, drills) = chaos(cluster.command(), &config, &["weekly"]);
    done.ok();
    let drill = &drills[0];
    assert!(drill["verdict"] == "pass" && drill["audit"]["acknowledged"].as_u64() > Some(1_000), "{drill}");
    assert!(drill["started_at"].as_str().unwrap().parse::<Timestamp>().unwrap() >= opens, "{drill}");
}

#[test]
fn a_paused_leader_and_a_storm_of_handoffs_pass() {
    let _exclusive = crate::exclusive();
    let (done, drills) =
        chaos(Command::new(common::binary()), "", &["run", "leader-paused", "handoff-storm", "--short"]);
    done.ok();
    assert_eq!(drills.iter().filter(|drill| drill["verdict"] == "pass").count(), 2);
}

/// The supervisor dies with its node, so nothing proves the exit and the voters wait for their timeout.
#[test]
#[ignore = "long: another drill"]
fn leader_killed_fails_without_an_exit_notice() {
    let _exclusive = crate::exclusive();
    let plan = tempfile::Builder::new().suffix(".toml").tempfile().expect("a file");
    let text = common::quorate_offline(&["chaos", "plans", "leader-killed"]).ok().text();
    std::fs::write(&plan, text.replace("\"kill\"", "\"kill-host\"\nduration = \"3s\"")).expect("writable");
    let args = ["run", plan.path().to_str().expect("UTF-8"), "--short"];
    let (_, drills) = chaos(Command::new(common::binary()), "", &args);
    assert!(drills[0]["reasons"].to_string().contains("Longest acknowledgement gap"), "{}", drills[0]);
}

#[test]
#[ignore = "long: over twenty drills, half of which need root"]
fn every_built_in_plan_passes() {
    let _exclusive = crate::exclusive();
    let (_, drills) = chaos(Command::new(common::binary()), "", &["run", "all", "--short"]);
    assert_eq!(drills.len(), quorate_chaos::drill::plan::builtin().count());
    // A drill may be skipped only for something that this machine lacks.
    let lacking = [network::unavailable(), volume::unavailable(), quorate_chaos::kafka::unavailable()];
    let cannot_run = |drill: &&Value| lacking.iter().flatten().any(|reason| drill["reasons"][0] == **reason);
    let not_passed = drills.iter().filter(|drill| drill["verdict"] != "pass");
    let (skipped, failed): (Vec<&Value>, Vec<&Value>) = not_passed.partition(cannot_run);
    assert!(failed.is_empty(), "{failed:#?}");
    for drill in skipped {
        common::skip(&format!("drill {}: {}", drill["name"], drill["reasons"][0]));
    }
}

#[test]
#[ignore = "long: three more drills"]
fn consumer_drills_pass_on_a_running_cluster_and_delete_their_group() {
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    let plans = ["run", "consumer-killed", "consumer-and-leader-killed", "--short", "--installed"];
    for args in [&plans[..], &["weekly", "--now"]] {
        let (done, drills) = chaos(cluster.command(), "[weekly.load]\nconsumers = 3\n", args);
        done.ok();
        for drill in drills {
            assert!(drill["takeover_ms"].is_number() && drill["effect_gap_ms"].is_number(), "{drill}");
            assert!(drill["group_audit"]["acked"].as_u64() > Some(500) && drill["group_audit"]["lag"] == 0, "{drill}");
        }
        assert!(!common::quorate(&cluster, &["group", "list"]).ok().text().contains("chaos-canary"));
    }
}
