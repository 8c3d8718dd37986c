//! `quorate why` on a real cluster: healthy, with one replica down, and without a majority of replicas or observers.

use std::path::Path;

use quorate_chaos::cluster::process::Signal;
use quorate_chaos::cluster::{Cluster, ClusterView};
use serde_json::Value;

use crate::common::{cluster, kill_nodes, quorate, runtime, until};

/// The explanation of a partition, and the exit code.
fn why(cluster: &Cluster) -> (Value, i32) {
    let done = quorate(cluster, &["why", "orders/0", "--output", "json"]);
    (serde_json::from_str(done.text().lines().last().unwrap_or_default()).unwrap_or(Value::Null), done.code())
}

/// Waits for a state, and checks that the runbooks that it names exist.
fn wait_for_state(cluster: &Cluster, state: &str) -> (Value, i32) {
    let (answer, code) = until(state, || match why(cluster) {
        (answer, code) if answer["explanations"][0]["state"] == state => Ok((answer, code)),
        (answer, _) => Err(answer),
    });
    let output = &answer["explanations"][0];
    let remarks = output["remarks"].as_array().cloned().unwrap_or_default();
    for page in remarks.iter().chain([output]).filter_map(|part| part["runbook"].as_str()) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").join(page);
        assert!(path.is_file(), "{page} does not exist");
    }
    (answer, code)
}

/// Waits until all partitions serve. A new leader reports that only with its next heartbeat.
fn all_serve(cluster: &Cluster) {
    until("all partitions to serve", || {
        let done = quorate(cluster, &["why", "--output", "json"]);
        let answer = done.json();
        (done.code() == 0 && answer["explanations"].as_array().is_some_and(Vec::is_empty)).then_some(()).ok_or(answer)
    });
}

fn fits_on_80_columns(cluster: &Cluster, args: &[&str]) -> String {
    let text = quorate(cluster, args).text();
    println!("$ quorate {}\n{text}", args.join(" "));
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    text
}

#[test]
fn why_names_the_missing_nodes_and_the_next_action() {
    let mut cluster = cluster();
    all_serve(&cluster);
    let (answer, code) = wait_for_state(&cluster, "serving");
    let output = &answer["explanations"][0];
    assert_eq!((code, &output["serving"], &answer["authoritative"]), (0, &Value::from(true), &Value::from(true)));
    let leader = output["leader"].as_str().expect("a leader").to_owned();
    assert!(output["summary"].as_str().is_some_and(|what| what.contains(&leader)), "{output}");
    let text = fits_on_80_columns(&cluster, &["why"]);
    assert!(text.starts_with("All 3 partitions serve. Nothing to do."), "{text}");
    assert_eq!(quorate(&cluster, &["why", "nowhere/0"]).code(), 1);

    let leading = leader.trim_start_matches("node-").parse::<u64>().expect("a number");
    let follower = leading % 3 + 1;
    kill_nodes(&cluster, &[follower]);
    let (answer, code) = wait_for_state(&cluster, "serving_degraded");
    assert_eq!(code, 0, "one of three may be missing: {answer}");
    let missing = format!("node-{follower}");
    let named = answer["explanations"][0]["remarks"][0]["text"].as_str().unwrap_or_default().to_owned();
    assert!(named.starts_with(&missing), "{named}");

    kill_nodes(&cluster, &[follower % 3 + 1]);
    let (answer, code) = wait_for_state(&cluster, "no_majority");
    assert_eq!(code, 10, "{answer}");
    let text = fits_on_80_columns(&cluster, &["why", "orders/0"]);
    for part in ["waits", "next", "do", "docs/runbooks/node-dead.md", missing.as_str()] {
        assert!(text.contains(part), "{part}: {text}");
    }

    // Without a majority any observer answers, and says that it has no majority.
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        for id in [1, 2] {
            view.pid("observer", id).await.unwrap_or_else(|e| panic!("{e}")).kill().expect("a running process");
        }
    });
    let (answer, code) = wait_for_state(&cluster, "observers_without_majority");
    assert_eq!(
        (code, answer["authoritative"].as_bool(), answer["observer"].as_str()),
        (10, Some(false), Some("observer-3"))
    );
    let named = |answer: &Value| {
        answer["explanations"][0]["summary"].as_str().is_some_and(|what| what.contains("observer-1 and observer-2"))
    };
    until("`why` to name both observers", || named(&why(&cluster).0));
    let text = fits_on_80_columns(&cluster, &["why", "orders/0"]);
    for part in ["observer-1 and observer-2", "docs/runbooks/observers-lost.md", "from observer-3 alone (no majority)"]
    {
        assert!(text.replace("\n           ", " ").contains(part), "{part}: {text}");
    }

    for id in [1, 2] {
        cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
    }
    cluster.dev_pid().expect("runs").signal(Signal::CONT).expect("our child");
    wait_for_state(&cluster, "serving");
    let slo = quorate(&cluster, &["slo", "--output", "json"]).ok().json();
    assert!(slo["summary"]["window_s"].as_f64() > Some(0.0), "{slo}");

    let unused = quorate_ops::dev_layout::ReservedPorts::find().expect("ports").ports.observers().join(",");
    let refused = quorate(&cluster, &["why", "orders/0", "--observers", &unused, "--timeout", "1s"]);
    assert!(refused.code() == 1 && refused.stderr.contains("docs/runbooks/observers-lost.md"), "{}", refused.stderr);
}
