//! An object store that is away, misconfigured or damaged.

use std::path::Path;

use quorate_chaos::cluster::Cluster;

use super::fixture::*;
use crate::common::{can_mount, cluster, pipe, quorate, quorate_offline, scrape, until};

#[test]
fn an_outage_is_harmless_and_damage_is_never_skipped() {
    let folder = tempfile::tempdir().expect("a folder");
    let (store, away) = (folder.path().join("store"), folder.path().join("away"));
    std::fs::create_dir(&store).expect("a new folder");
    let plain = cluster();
    assert!(failure(&plain, "topic create ledger --tiered").1.to_string().contains("object_store_url"));
    assert!(failure(&plain, "topic create ledger --local-retention-age 1h").1.to_string().contains("--tiered"));

    // The first segment is written before tiering is on, so its object needs several range requests.
    let mut cluster = with_store(plain, &store, "");
    json(&cluster, "topic create ledger");
    publish(&cluster, 0..100);
    json(&cluster, "topic alter ledger --tiered --local-retention-bytes 1MiB");
    wait_for_upload(&cluster, 100, 0);
    publish(&cluster, 100..120);
    wait_for_upload(&cluster, 120, 100);

    std::fs::rename(&store, &away).expect("renames");
    publish(&cluster, 120..160);
    restart(&mut cluster);
    publish(&cluster, 160..200);
    let failing = wait_for(&cluster, "the failure and the lag are reported", |partition| {
        partition["tiering"]["error"].is_string()
            && partition["tiering"]["pending_bytes"].as_u64() > Some(80 * RECORD_BYTES as u64)
    });
    assert!(failing["tiering"]["remote_end"] == 120 && failing["tiering"]["upload_lag_ms"] != 0, "{failing}");
    assert_reads(&cluster, "--from 120", 120..200);
    let remote = quorate(&cluster, &["consume", TOPIC, "--from", "0", "--count", "1", "--timeout", "3s"]);
    assert!(remote.stdout.is_empty() && remote.stderr.contains("OBJECT_STORE_UNAVAILABLE"), "{}", remote.stderr);
    assert_eq!(failure(&cluster, "verify ledger --remote").0, 10);
    let log = std::fs::read_to_string(cluster.files().log("node-1")).expect("a log");
    assert!(log.contains("ALARM: the object store cannot be used"), "{log}");
    assert_eq!([lint(&cluster, &url(&store)), lint(&cluster, "s4://bucket"), lint(&cluster, &url(&away))], [2, 2, 0]);

    std::fs::rename(&away, &store).expect("renames");
    wait_for_upload(&cluster, 200, 120);
    assert_eq!(total(&cluster, "quorate_object_store_damaged_total"), 0.0, "an outage is not damage");
    let objects = files(&store, "/segments/").len() as f64;
    damage_is_a_typed_error_and_an_alarm(&cluster, &store);

    let requests = || total(&cluster, "quorate_object_store_requests_total{operation=\"read\"}");
    let before = requests();
    assert_reads(&cluster, "--from 0", 0..200);
    let ranges = requests() - before;
    assert!((1.0..=2.0 * objects + 7.0).contains(&ranges), "{ranges} requests for 12.5 MiB in {objects} objects");
    assert!(total(&cluster, "quorate_catch_up_read_ahead_bytes_total") > 0.0);
}

fn damage_is_a_typed_error_and_an_alarm(cluster: &Cluster, store: &Path) {
    let object = &files(store, "/segments/")[0];
    let intact = std::fs::read(object).expect("an object");
    let mut flipped = intact.clone();
    flipped[50 * RECORD_BYTES] ^= 1;
    for (content, symptom) in
        [(Some(&flipped[..]), "checksum"), (Some(&intact[..1_000]), "ends before"), (None, "missing")]
    {
        content.map_or_else(|| std::fs::remove_file(object), |bytes| std::fs::write(object, bytes)).expect("writable");
        let error = failure(cluster, "consume ledger --from 50 --count 1 --timeout 60s").1["error"].take();
        assert!(error["reason"] == "CORRUPT" && error.to_string().contains(symptom), "{error}");
        let (code, verified) = failure(cluster, "verify ledger --remote");
        assert!(code == 12 && verified["partitions"][0]["differences"][0]["to_offset"] == 100, "{verified}");
        let (_, recovery) = failure(cluster, &format!("topic recover ledger --as copy --from {}", url(store)));
        assert_eq!(recovery["error"]["reason"], "CORRUPT");
        assert!(recovery.to_string().contains("--offsets 0=100.."), "{recovery}");
    }
    let listed = json(cluster, &format!("topic recover --from {}", url(store)));
    assert!(listed["topics"].as_array().is_some_and(|topics| topics.len() <= 2), "attempts share a folder: {listed}");
    json(cluster, &format!("topic recover ledger --as rest --offsets 0=100.. --from {}", url(store)));
    let rest =
        quorate(cluster, &["consume", "rest", "--from", "earliest", "--count", "20", "--format", "%o"]).ok().text();
    assert!(rest.lines().eq((100..120).map(|offset| offset.to_string())), "{rest}");
    assert!(total(cluster, "quorate_object_store_damaged_total") >= 3.0);
    // The sweep may have seen the object while it was truncated.
    for command in [["cluster", "health"], ["why", "ledger/0"]] {
        until("a sweep reports the object", || {
            let report = quorate(cluster, &[&command[..], &["--output", "json"]].concat()).text();
            (report.contains(&url(object)) && report.contains("object-damaged.md")).then_some(())
        });
    }
    // A sweep does not read the records, so it cannot see this.
    std::fs::write(object, flipped).expect("writable");
    hand_off(cluster, follower(cluster));
    wait_for(cluster, "the next leader knows the damage", |partition| {
        partition["tiering"]["error"].as_str().is_some_and(|error| error.starts_with("an object within offsets 0..100"))
    });
    assert!(failure(cluster, "cluster health").1.to_string().contains("object-damaged.md"));
    std::fs::write(object, intact).expect("writable");
    json(cluster, "verify ledger --remote");
    wait_for(cluster, "the warning ends", |partition| partition["tiering"]["error"].is_null());
}

#[test]
#[ignore = "long: another kind of damage"]
fn a_lost_manifest_is_reported_and_a_sweep_restores_what_is_still_local() {
    let store = tempfile::tempdir().expect("a folder");
    let cluster = with_store(cluster(), store.path(), "object_store_sweep_interval_s = 3600");
    let only_manifest = || {
        until("one manifest", || {
            <[_; 1]>::try_from(files(store.path(), "/manifests/"))
                .ok()
                .map(|[path]| path)
                .filter(|path| !path.to_string_lossy().contains('#'))
        })
    };
    json(&cluster, "topic create ledger --tiered");
    let outdated = until("the first manifest", || std::fs::read(only_manifest()).ok());
    for offsets in [0..2, 2..3] {
        publish(&cluster, offsets.clone());
        wait_for_upload(&cluster, offsets.end, 0);
    }
    json(&cluster, "verify ledger --remote");
    // A new leader would write a new manifest.
    until("the outdated manifest is reported", || {
        std::fs::write(only_manifest(), &outdated).expect("writable");
        let verified = quorate(&cluster, &["verify", TOPIC, "--remote", "--output", "json"]);
        (verified.code() == 12 && verified.text().contains("ends at offset 0")).then_some(())
    });

    let truncated = files(store.path(), "/segments/").remove(0);
    // The leader may be replacing its manifest.
    files(store.path(), "/0/").iter().for_each(|path| drop(std::fs::remove_file(path)));
    std::fs::write(truncated, "short").expect("writable");
    hand_off(&cluster, follower(&cluster));
    until("the sweep's alarm", || (total(&cluster, "quorate_object_store_damaged_total") > 0.0).then_some(()));
    until("the bucket is intact", || (quorate(&cluster, &["verify", TOPIC, "--remote"]).code() == 0).then_some(()));
}

#[test]
#[ignore = "long: another misconfigured store"]
fn a_leader_with_a_copy_of_the_store_does_not_use_it_until_an_operator_says_so() {
    let (store, wrong) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
    let mut cluster =
        with_store(cluster(), store.path(), "object_store_sweep_interval_s = 3600\nsegment_bytes = 65536");
    json(&cluster, "topic create ledger --tiered --local-retention-bytes 1MiB");
    publish(&cluster, 0..30);
    wait_for_upload(&cluster, 30, 10);

    let copy = |from: &Path, to: &Path| {
        let copied = std::process::Command::new("cp").arg("-r").arg(from.join(".")).arg(to).status();
        assert!(copied.expect("cp runs").success());
    };
    let move_node = |cluster: &Cluster, node: &str| {
        let config = cluster.files().config(node);
        let text = std::fs::read_to_string(&config).expect("a configuration");
        std::fs::write(config, text.replace(&url(store.path()), &url(wrong.path()))).expect("writable");
    };
    cluster.kill_all();
    copy(store.path(), wrong.path());
    let copied = files(wrong.path(), "/0/");
    move_node(&cluster, "node-2");
    restart(&mut cluster);
    hand_off(&cluster, "node-2");
    publish(&cluster, 30..60);
    let status = wait_for(&cluster, "the alarm", |partition| {
        partition["tiering"]["error"].to_string().contains("another object store")
            && partition["tiering"]["pending_bytes"].as_u64() > Some(29 * RECORD_BYTES as u64)
    });
    assert!(status["tiering"]["remote_end"] == 30 && files(wrong.path(), "/0/") == copied, "{status}");
    let refusal = failure(&cluster, "topic create other --tiered").1.to_string();
    assert!(refusal.contains("node-2 has another object store"), "{refusal}");
    let health = failure(&cluster, "cluster health").1.to_string();
    let id = health.split("`object_store_id` is ").nth(1).and_then(|rest| rest.split(')').next()).expect("the ID");

    cluster.kill_all();
    copy(store.path(), wrong.path());
    ["node-1", "node-3"].into_iter().for_each(|node| move_node(&cluster, node));
    restart(&mut cluster);
    json(&cluster, &format!("config set object_store_id {id}"));
    wait_for_upload(&cluster, 60, 40);
    assert_reads(&cluster, "--from earliest", 0..60);
}

#[test]
fn a_secret_in_the_url_is_never_shown() {
    let cluster = with_store(cluster(), Path::new("/archive?secret_access_key=hunter2"), "");
    let log = std::fs::read_to_string(cluster.files().log("node-1")).expect("a log");
    let shown = json(&cluster, "config get object_store_url").to_string();
    assert!(shown.contains("(invalid)") && !(shown + &log).contains("hunter2"));
    assert_eq!(failure(&cluster, "topic create ledger --tiered").1["error"]["reason"], "REFUSED_UNSAFE");
}

#[test]
#[ignore = "long: needs root to mount small disks"]
fn a_disk_that_fills_during_an_outage_refuses_publishes_and_is_freed_afterwards() {
    if !can_mount() {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let store = folder.path().join("store");
    let cluster = with_store(crate::disk_faults::on_small_disks(), &store, "segment_bytes = 8388608");
    json(&cluster, "topic create ledger --tiered --local-retention-bytes 1MiB --keys 10000");
    publish(&cluster, 0..64);
    let rows = quorate(&cluster, &["consume", TOPIC, "--until", "end"]).ok().stdout;
    let produce = || pipe(cluster.command().args(["produce", TOPIC, "--timeout", "10s"]), &rows);
    until("STORAGE_FULL", || Some(produce()).filter(|done| (done.text() + &done.stderr).contains("STORAGE_FULL")));
    assert_reads(&cluster, "--from 0", 0..64);

    std::fs::create_dir(&store).expect("a new folder");
    until("publishes are accepted again", || (produce().code() == 0).then_some(()));
    assert_reads(&cluster, "--from 0", 0..64);
    json(&cluster, "verify ledger --remote");
}

fn lint(cluster: &Cluster, url: &str) -> i32 {
    let (file, setting) = (cluster.files().config("node-1"), format!("object_store_url={url}"));
    quorate_offline(&["config", "lint", "server", "--config", &file.to_string_lossy(), "--set", &setting]).code()
}

/// The sum of a series over the data nodes.
fn total(cluster: &Cluster, series: &str) -> f64 {
    let pages: String = (1..=3).map(|id| scrape(cluster.ports().node_metrics(id))).collect();
    pages.lines().filter_map(|line| line.strip_prefix(series)?.trim().parse::<f64>().ok()).sum()
}
