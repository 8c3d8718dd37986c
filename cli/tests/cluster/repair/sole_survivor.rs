//! Two of three disks are lost at once (protocol B2). An operator recovers from the third, and full redundancy returns.

use quorate_chaos::cluster::Cluster;
use serde_json::Value;

use super::{describe, healthy, kill_host};
use crate::common::{cluster, pipe, quorate, until};

#[test]
#[ignore = "long: another break-glass"]
fn break_glass_recovers_from_the_sole_survivor() {
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    let publish = |cluster: &Cluster, rows: std::ops::Range<u32>| {
        let rows: String = rows.map(|n| format!("payment {n}\n")).collect();
        let mut command = cluster.command();
        pipe(command.args(["produce", "safe"]), rows.as_bytes()).ok();
    };
    publish(&cluster, 0..200);
    until("all replicas are caught up", || {
        let now = healthy(&cluster)?;
        now["replicas"].as_array()?.iter().all(|replica| replica["lag"] == 0).then_some(())
    });
    let left = describe(&cluster)["leader"].as_str().expect("a leader").to_owned();
    let lost: Vec<u64> = (1..=3).filter(|id| format!("node-{id}") != left).collect();
    for id in &lost {
        let _down = kill_host(&cluster, *id);
        std::fs::remove_dir_all(cluster.files().data(&format!("node-{id}"))).expect("removable");
    }
    for id in &lost {
        cluster.start_process("server", *id).unwrap_or_else(|e| panic!("{e}"));
    }

    let break_glass = |cluster: &Cluster, node: &str, more: &[&str]| {
        let args = ["partition", "break-glass", "safe/0", "--node", node, "--output", "json"];
        quorate(cluster, &[&args[..], more].concat())
    };
    let plan: Value = until("a plan", || {
        let preview = break_glass(&cluster, &left, &[]);
        (preview.code() == 0).then(|| preview.json())
    });
    let why = quorate(&cluster, &["why", "safe/0"]).text();
    assert!(why.contains("needs operator"), "{why}");
    let effect = plan["effect"].to_string();
    assert!(effect.contains("continues alone") && effect.contains("are abandoned"), "{effect}");
    let other = break_glass(&cluster, &format!("node-{}", lost[0]), &[]);
    assert_eq!(other.json()["error"]["reason"], "REFUSED_UNSAFE", "an empty disk is refused");
    break_glass(&cluster, &left, &["--plan", plan["plan"].as_str().expect("a token")]).ok();
    // The other topic might still need the lost disks. The empty disks are accepted only after a decision about it too.
    let orders = quorate(&cluster, &["topic", "delete", "orders", "--output", "json"]).ok().json();
    quorate(&cluster, &["topic", "delete", "orders", "--plan", orders["plan"].as_str().expect("a token")]).ok();

    until("the sole survivor leads", || (describe(&cluster)["leader"] == left.as_str()).then_some(()));
    publish(&cluster, 200..210);
    let repaired = until("new replicas on the empty disks", || healthy(&cluster));
    assert!(repaired["replicas"].as_array().is_some_and(|all| all.iter().all(|r| r["state"] != "lost")), "{repaired}");
    let read = quorate(&cluster, &["consume", "safe", "--from", "earliest", "--count", "210", "--timeout", "30s"]).ok();
    let rows: Vec<String> = read.text().lines().map(str::to_owned).collect();
    assert_eq!(rows, (0..210).map(|n| format!("payment {n}")).collect::<Vec<_>>(), "nothing is lost, in order");

    // The partition is fully redundant again, and tolerates the loss of the sole survivor.
    let id = left.trim_start_matches("node-").parse().expect("a number");
    let _down = kill_host(&cluster, id);
    publish(&cluster, 210..220);
}
