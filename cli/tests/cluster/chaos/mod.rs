//! `quorate chaos`: guards, undo, failing verdicts and the library. Drills with time objectives are in `timing`.

mod installed;
mod secure;

use std::path::Path;
use std::process::Command;

use quorate_testing::has_programs;
use serde_json::Value;

use crate::common::{self, cluster, kill_nodes, quorate_offline, CommandOutput};

/// `quorate chaos …` in `dir`, where it finds `chaos.toml` and keeps `drills`, with JSON output.
fn chaos(mut quorate: Command, dir: &Path, args: &[&str]) -> Command {
    quorate.env("QUORATE_SHARDS", "2").current_dir(dir).arg("chaos").args(args).args(["--output", "json"]);
    quorate
}

fn run(mut command: Command) -> CommandOutput {
    command.output().expect("the binary runs").into()
}

fn offline(dir: &Path, args: &[&str]) -> CommandOutput {
    run(chaos(Command::new(common::binary()), dir, args))
}

/// Asserts the exit code and the verdict of a single drill, and returns its summary.
#[track_caller]
fn expect(done: &CommandOutput, code: i32, verdict: &str) -> Value {
    let drill = done.json()["drills"][0].clone();
    assert!(done.code() == code && drill["verdict"] == verdict, "exit {}: {drill}\n{}", done.code(), done.stderr);
    drill
}

fn write(dir: &Path, name: &str, text: &str) {
    std::fs::write(dir.join(name), text).expect("writable");
}

fn read(dir: &Path, name: &str) -> String {
    std::fs::read_to_string(dir.join(name)).unwrap_or_default()
}

#[test]
fn a_missed_objective_is_reported_and_tampering_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let plan =
        "name = \"strict\"\n[[faults]]\nkind = \"kill\"\ntargets = [\"leader\"]\n[objectives]\nmax_gap = \"1ms\"\n";
    write(dir, "strict.toml", plan);
    let drill = expect(&offline(dir, &["run", "strict.toml", "--short"]), 11, "fail");
    assert!(drill["gap_ms"].as_f64() > Some(1.0) && drill["audit"]["lost"] == 0, "{drill}");
    assert!(read(dir, "drills/chaos.prom").contains("quorate_chaos_last_verdict{plan=\"strict\",verdict=\"fail\"} 1"));

    offline(dir, &["note", "1", "The limit was too strict.", "--action", "Raise it"]).ok();
    assert_eq!(offline(dir, &["note", "2", "There is no second report."]).code(), 1);
    let shown = offline(dir, &["show", "1"]).ok().json();
    assert_eq!(shown["notes"][0]["actions"][0], "Raise it");
    assert!(shown["failovers"][0]["phases"].as_array().is_some_and(|phases| phases.len() > 3), "{shown}");
    assert_eq!(offline(dir, &["list"]).ok().json()["drills"][0]["verdict"], "fail");
    let library = dir.join("drills").display().to_string();
    for verb in ["list", "show", "verify", "plans"] {
        let text = quorate_offline(&["chaos", verb, "--library", &library]).ok().text();
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    }

    let intact = offline(dir, &["verify"]).ok().json();
    let [key, head] = ["public_key", "head"].map(|field| intact[field].as_str().unwrap().to_owned());
    offline(dir, &["verify", "--public-key", &key, "--head", &head]).ok();
    assert_eq!(offline(dir, &["verify", "--public-key", &head]).code(), 12);
    assert_eq!(offline(dir, &["verify", "--head", &key]).code(), 12);
    let report = "drills/0001-strict.json";
    write(dir, report, &read(dir, report).replace("\"fail\"", "\"pass\""));
    assert_eq!(offline(dir, &["verify"]).code(), 12);
}

#[test]
fn a_bad_plan_names_its_key_before_any_plan_has_run() {
    let dir = tempfile::tempdir().unwrap();
    for (fault, key) in [
        ("kind = \"kill\"\ntargets = [\"leader\"]\nduraton = \"1s\"", "duraton"),
        ("kind = \"kill\"\ntargets = [\"node-1\", \"node-2\"]", "faults[0].targets"),
        ("kind = \"kill\"\ntargets = [\"node-9\"]", "faults[0].targets"),
    ] {
        write(dir.path(), "bad.toml", &format!("name = \"bad\"\n[[faults]]\n{fault}\n"));
        let done = offline(dir.path(), &["run", "leader-killed", "bad.toml"]);
        assert!(done.code() == 2 && done.stderr.contains(key), "{}", done.stderr);
        assert!(!dir.path().join("drills").exists());
    }
}

#[test]
fn a_blackout_or_a_missing_tool_skips_the_drill() {
    let dir = tempfile::tempdir().unwrap();
    let mut without_tools = Command::new(common::binary());
    without_tools.env("PATH", dir.path());
    let drill = expect(&run(chaos(without_tools, dir.path(), &["run", "full-cut"])), 3, "skipped");
    assert!(["root", "is missing"].iter().any(|why| drill["reasons"].to_string().contains(why)), "{drill}");
    let mut without_kcat = Command::new(common::binary());
    without_kcat.env("PATH", dir.path());
    let drill = expect(&run(chaos(without_kcat, dir.path(), &["run", "kafka-leader-killed"])), 3, "skipped");
    assert!(drill["reasons"].to_string().contains("kcat is missing"), "{drill}");

    write(dir.path(), "chaos.toml", "[schedule]\nblackouts = [{ from = \"00:00\", to = \"00:00\" }]\n");
    let drill = expect(&offline(dir.path(), &["weekly", "--now", "--private"]), 3, "skipped");
    assert!(drill["reasons"].to_string().contains("blackout"), "{drill}");
}

#[test]
fn an_unhealthy_cluster_skips_the_drill_and_calls_the_webhook() {
    use std::io::{BufRead, BufReader, Read, Write};
    if !has_programs(&["curl"]) {
        return;
    }
    let (cluster, dir) = (cluster(), tempfile::tempdir().unwrap());
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, received)) = (listener.local_addr().unwrap(), std::sync::mpsc::channel());
    std::thread::spawn(move || {
        let mut request = BufReader::new(listener.accept().unwrap().0);
        let headers: Vec<String> = (&mut request).lines().map(Result::unwrap).take_while(|l| !l.is_empty()).collect();
        let length = headers.iter().find_map(|header| header.strip_prefix("Content-Length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        request.read_exact(&mut body).unwrap();
        sender.send(serde_json::from_slice::<Value>(&body).unwrap()).unwrap();
        request.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
    });
    let config =
        format!("webhook = \"http://{address}/hook\"\n[commands]\nkill = \"touch killed\"\nstart = \"true\"\n");
    write(dir.path(), "chaos.toml", &config);
    kill_nodes(&cluster, &[2]);
    common::until("the node to be reported down", || {
        let nodes = common::quorate(&cluster, &["node", "list", "--output", "json"]).json();
        nodes["nodes"].as_array()?.iter().any(|node| node["health"] != "up").then_some(())
    });
    let mut quorate = cluster.command();
    quorate.env("no_proxy", "127.0.0.1");
    expect(&run(chaos(quorate, dir.path(), &["weekly", "--now"])), 10, "skipped");
    assert!(!dir.path().join("killed").exists());
    let notice = received.try_recv().expect("the webhook was called");
    assert!(notice["verdict"] == "skipped" && notice["text"].to_string().contains("node-2"), "{notice}");
}

#[test]
fn systemd_accepts_the_service_and_the_timer() {
    if !has_programs(&["systemd-analyze"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd");
    let units = ["quorate-chaos.service", "quorate-chaos.timer"];
    for unit in units {
        // systemd also checks that the program exists.
        let text = read(&deploy, unit).replace("/usr/local/bin/quorate", common::binary().to_str().unwrap());
        write(dir.path(), unit, &text);
    }
    let mut verify = Command::new("systemd-analyze");
    verify.args(["verify", "--man=no"]).args(units.map(|unit| dir.path().join(unit)));
    assert!(!run(verify).ok().stderr.contains("quorate-chaos"));
}
