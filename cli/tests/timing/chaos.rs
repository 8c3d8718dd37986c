//! The weekly job and the built-in plans, with the objectives that they ship with.

use std::process::Command;

use jiff::{tz::TimeZone, Timestamp, ToSpan};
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
fn two_short_plans_pass() {
    let _exclusive = crate::exclusive();
    let (done, drills) =
        chaos(Command::new(common::binary()), "", &["run", "leader-paused", "handoff-storm", "--short"]);
    done.ok();
    assert_eq!(drills.iter().filter(|drill| drill["verdict"] == "pass").count(), 2);
}

#[test]
#[ignore = "long: over twenty drills, half of which need root"]
fn every_built_in_plan_passes_or_is_a_known_failure() {
    let _exclusive = crate::exclusive();
    let (_, drills) = chaos(Command::new(common::binary()), "", &["run", "all", "--short"]);
    assert_eq!(drills.len(), quorate_chaos::drill::plan::builtin().count());
    let privileged =
        quorate_chaos::cluster::network::unavailable().or_else(quorate_chaos::cluster::volume::unavailable).is_none();
    let expected = |drill: &&Value| match drill["verdict"].as_str() {
        Some("pass") => true,
        // A known failure may miss its objectives. It may not lose or duplicate a record.
        Some("fail") => {
            let reasons = drill["reasons"].as_array().expect("a list");
            drill["known_failure"].is_string() && reasons.iter().all(|reason| reason.to_string().contains("(limit "))
        }
        Some("skipped") if !privileged || drill["reasons"].to_string().contains("kcat is missing") => {
            common::skip(&format!("{}: {}", drill["name"], drill["reasons"]));
            true
        }
        _ => false,
    };
    let unexpected: Vec<&Value> = drills.iter().filter(|drill| !expected(drill)).collect();
    assert!(unexpected.is_empty(), "{unexpected:#?}");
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
