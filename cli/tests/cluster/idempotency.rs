//! Outcome lookups, resolves and named producers, while processes are killed.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_chaos::audit::end_offsets;
use quorate_chaos::cluster::process::{signal_all, ProcessId, Signal};
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::measure::metrics::sample;
use quorate_client::{Client, KeyOutcome, Offset, OnGap, PartitionNo, Reason, Record, SendError, Unresolved};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::runtime::Runtime;

use crate::common::{
    cluster_with_config, eventually, kill_nodes, pipe, quorate, runtime, scrape, split_rows, until, CommandOutput,
};

/// Runs `outcome` or `resolve` for a key. Returns the command's output and the outcome's name.
fn query(cluster: &Cluster, verb: &str, key: &str, record_key: Option<&str>) -> (CommandOutput, String) {
    let mut args = vec![verb, "orders", key, "--output", "json"];
    args.extend(record_key.into_iter().flat_map(|key| ["--key", key]));
    let done = quorate(cluster, &args);
    let answer = done.json()["outcome"].as_str().map(str::to_owned);
    let answer = answer.unwrap_or_else(|| panic!("{verb} {key}: {}\n{}", done.text(), done.stderr));
    (done, answer)
}

fn publish(cluster: &Cluster, key: &str, more: &[&str]) -> CommandOutput {
    let args = ["produce", "orders", "--key", "account-7", "--idempotency-key", key, "--output", "json"];
    pipe(cluster.command().args(args).args(more), b"10 to account 8")
}

#[test]
#[ignore = "long: many kills and restarts"]
fn outcomes_stay_true_across_kills_and_restarts() {
    // With so few keys in memory, nearly every duplicate is detected through the key index on disk.
    let mut cluster = cluster_with_config("keys_in_memory = 4");
    keys_are_looked_up_and_resolved(&cluster);
    keys_that_are_too_old_and_late_messages_are_refused_by_name(&cluster);
    let undecided = a_publisher_dies_and_every_row_is_settled(&cluster);
    for node in 1..=quorate_ops::dev_layout::NODES {
        let page = scrape(cluster.ports().node_metrics(node));
        assert!(
            sample(&page, "quorate_keys_looked_up_total") > Some(20.0),
            "node-{node} made too few lookups in its key index:\n{page}"
        );
    }
    a_named_producer_resumes_after_kills(&cluster);
    a_named_producer_stops_at_a_failed_row(&cluster);
    a_newer_session_fences_the_older_one(&cluster);
    lookups_continue_during_failovers(&cluster);
    records_without_keys_are_decided(&cluster);
    let application = runtime();
    let abandoned = an_abandoned_record_halts_its_key(&cluster, &application);
    a_recreated_topic_does_not_resolve_old_records(&cluster, &application, abandoned);
    drop(application);
    reading_begins_at_a_time(&cluster);

    // Decisions survive a kill of all processes.
    cluster.kill_all();
    damage_the_key_indexes(&cluster);
    cluster.restart().unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(query(&cluster, "outcome", "lost", Some("account-7")).1, "void");
    assert_eq!(query(&cluster, "outcome", "paid", Some("account-7")).1, "committed");
    for key in undecided.iter().take(3) {
        assert_eq!(query(&cluster, "outcome", key, Some("account-9")).1, "void", "{key}");
    }
    resolve_is_indeterminate_without_a_majority(&cluster);
}

/// Corrupts, truncates or deletes the key index of each node. All three are rebuilt from the log.
fn damage_the_key_indexes(cluster: &Cluster) {
    let file = |id: u64| cluster.files().data(&format!("node-{id}")).join("index").join("db");
    let mut bytes = std::fs::read(file(1)).expect("the key index exists");
    bytes.iter_mut().step_by(97).for_each(|byte| *byte ^= 0x55);
    std::fs::write(file(1), &bytes).expect("writable");
    std::fs::File::options().write(true).open(file(2)).and_then(|file| file.set_len(100)).expect("writable");
    std::fs::remove_file(file(3)).expect("the key index exists");
}

fn keys_are_looked_up_and_resolved(cluster: &Cluster) {
    publish(cluster, "paid", &[]).ok();
    let (done, answer) = query(cluster, "outcome", "paid", Some("account-7"));
    let reported = done.ok().json();
    assert_eq!((answer.as_str(), &reported["schema"]), ("committed", &"quorate.outcome.v1".into()));
    assert!(
        reported["offset"].is_u64() && reported["epoch"].as_u64() > Some(0) && reported["partition"].is_u64(),
        "{reported}"
    );
    assert!(reported["committed_at_us"].as_i64() > Some(0), "{reported}");
    // Without the record key the record is still found, and nothing is voided.
    for verb in ["outcome", "resolve"] {
        let (done, answer) = query(cluster, verb, "paid", None);
        assert_eq!((answer.as_str(), &done.json()["partition"]), ("committed", &reported["partition"]), "{verb}");
    }
    assert_eq!(query(cluster, "outcome", "lost", Some("account-7")).1, "unknown");
    let text = quorate(cluster, &["outcome", "orders", "lost", "--key", "account-7"]).ok();
    assert!(text.text().starts_with("unknown: orders/"), "{}", text.text());
    assert!(text.stderr.contains("quorate resolve orders lost --key account-7"), "{}", text.stderr);
    assert_eq!(query(cluster, "resolve", "lost", Some("account-7")).1, "void");
    assert_eq!(query(cluster, "resolve", "lost", Some("account-7")).1, "void", "a repeated call");
    let late = publish(cluster, "lost", &[]);
    assert_eq!((late.code(), &late.json()["failed"]), (1, &1.into()));
    assert!(late.stderr.contains("KEY_VOID"), "{}", late.stderr);
    assert_eq!(query(cluster, "outcome", "lost", Some("account-7")).1, "void");
    // The record key might have been mistyped, so the key is void in every partition.
    assert_eq!(query(cluster, "outcome", "lost", Some("account-8")).1, "void");
}

fn keys_that_are_too_old_and_late_messages_are_refused_by_name(cluster: &Cluster) {
    for (more, reason) in
        [(["--key-created-at", "25h"], "KEY_TOO_OLD"), (["--not-after", "2020-01-01T00:00:00Z"], "EXPIRED")]
    {
        let refused = publish(cluster, reason, &more);
        assert_eq!(refused.code(), 1, "{reason}: {}", refused.stderr);
        assert!(refused.stderr.contains(reason) && refused.stderr.contains("not applied"), "{}", refused.stderr);
        assert_eq!(query(cluster, "outcome", reason, Some("account-7")).1, "unknown");
    }
    publish(cluster, "in time", &["--key-created-at", "23h", "--not-after", "1h"]).ok();
}

/// Kills a publisher midway, resolves every row, and publishes the file again. The log must hold each committed row
/// once, and no void row. Returns the void keys.
fn a_publisher_dies_and_every_row_is_settled(cluster: &Cluster) -> Vec<String> {
    const ROWS: usize = 60;
    let file = cluster.files().root.join("payments.csv");
    let rows: String = (0..ROWS).map(|n| format!("p{n},account-9,{n}\n")).collect();
    std::fs::write(&file, rows).expect("writable");
    let file = file.to_str().expect("a path");
    let args = ["produce", "orders", "--file", file, "--format", "csv", "--key-field", "2", "--idempotency-field", "1"];
    let mut command = cluster.command();
    let mut publisher =
        command.args(args).args(["--rate", "50"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("runs");
    until("a third of the rows", || {
        (query(cluster, "outcome", "p20", Some("account-9")).1 == "committed").then_some(())
    });
    publisher.kill().expect("our child");
    publisher.wait().expect("our child");

    let keys: Vec<String> = (0..ROWS).map(|n| format!("p{n}")).collect();
    let (committed, void): (Vec<String>, Vec<String>) =
        keys.into_iter().partition(|key| match query(cluster, "resolve", key, Some("account-9")).1.as_str() {
            "committed" => true,
            "void" => false,
            other => panic!("{key}: {other}"),
        });
    assert!(committed.len() > 20 && !void.is_empty(), "{} committed, {} void", committed.len(), void.len());
    let again = quorate(cluster, &[&args[..], &["--keep-going", "--output", "json"]].concat());
    let verdict = again.json();
    assert_eq!(
        (again.code(), &verdict["duplicates"], &verdict["failed"]),
        (1, &committed.len().into(), &void.len().into())
    );
    let failures = verdict["failures"].as_array().expect("a list");
    let reported =
        |failure: &&serde_json::Value| failure["message"].as_str().is_some_and(|what| what.contains("orders/"));
    assert_eq!(failures.iter().filter(reported).count(), void.len(), "each names its partition: {verdict}");
    let args = ["consume", "orders", "--from", "earliest", "--until", "end", "--format", "%v"];
    let read = quorate(cluster, &args).ok();
    let mut found: Vec<String> = split_rows(&read.stdout)
        .into_iter()
        .filter_map(|row| String::from_utf8_lossy(row).split_once(",account-9,").map(|(key, _)| key.to_owned()))
        .collect();
    found.sort();
    let mut expected = committed;
    expected.sort();
    assert_eq!(found, expected, "the log matches the resolved outcomes");
    void
}

/// The number of input rows of the named producer that is killed.
const GATEWAY_ROWS: usize = 3_000;

/// Writes a file with `rows` rows for seven accounts, and returns its path.
fn gateway_file(cluster: &Cluster, name: &str, rows: usize) -> String {
    let file = cluster.files().root.join(format!("{name}.csv"));
    let rows: String = (0..rows).map(|n| format!("{name},account-{},{n}\n", n % 7)).collect();
    std::fs::write(&file, rows).expect("writable");
    file.to_str().expect("a path").to_owned()
}

/// Publishes a file without idempotency keys, under a producer's name.
fn gateway(cluster: &Cluster, name: &str, file: &str, more: &[&str]) -> Command {
    let args = ["produce", "orders", "--file", file, "--format", "csv", "--key-field", "2", "--producer", name];
    let mut command = cluster.command();
    command.args(args).args(["--output", "json"]).args(more).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// The row numbers of `gw-3` and `gw-4` in log order, by file and account.
fn read_gateways(cluster: &Cluster) -> BTreeMap<String, Vec<usize>> {
    let args = ["consume", "orders", "--from", "earliest", "--until", "end", "--format", "%v"];
    let read = quorate(cluster, &args).ok();
    let mut found: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for row in split_rows(&read.stdout) {
        let row = String::from_utf8_lossy(row);
        let mut fields = row.split(',');
        if let (Some(name @ ("gw-3" | "gw-4")), Some(account), Some(number)) =
            (fields.next(), fields.next(), fields.next())
        {
            found.entry(format!("{name} {account}")).or_default().push(number.parse().expect("a number"));
        }
    }
    found
}

fn all_once(name: &str, rows: usize) -> impl Iterator<Item = (String, Vec<usize>)> + '_ {
    (0..7).map(move |account| (format!("{name} account-{account}"), (account..rows).step_by(7).collect()))
}

/// Waits until `more` additional records are in the topic.
fn wait_for_more(cluster: &Cluster, more: u64) {
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let published = || async {
            let ends = quorate_chaos::audit::end_offsets(&client, "orders").await.unwrap_or_else(|e| panic!("{e}"));
            ends.iter().map(|(_, end)| end.0).sum::<u64>()
        };
        let before = published().await;
        eventually("more records", async || published().await >= before + more).await;
    });
}

/// A named producer without idempotency keys or local state resumes correctly after random kills. Some kills also hit
/// the partition leader.
fn a_named_producer_resumes_after_kills(cluster: &Cluster) {
    let file = gateway_file(cluster, "gw-3", GATEWAY_ROWS);
    let seed = rand::random();
    println!("killed by seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut published = 0;
    let leaders = random.random_range(0..4);
    for kill in 0..12 {
        // Few enough that rows remain, even if a slow machine publishes more before the kill.
        let more = random.random_range(1..=60);
        published += more;
        let mut publisher = gateway(cluster, "gw-3", &file, &["--rate", "300"]).spawn().expect("runs");
        wait_for_more(cluster, more);
        if kill % 4 == leaders {
            runtime().block_on(async {
                let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
                let view = ClusterView::new(&client);
                let leader = view.leader("orders", 0).await.unwrap_or_else(|e| panic!("{e}"));
                view.pid("server", leader)
                    .await
                    .unwrap_or_else(|e| panic!("{e}"))
                    .kill()
                    .expect("the leader's process");
            });
        }
        publisher.kill().expect("our child");
        publisher.wait().expect("our child");
    }
    let done = CommandOutput::from(gateway(cluster, "gw-3", &file, &[]).output().expect("runs")).ok();
    let verdict = done.json();
    let earlier = verdict["skipped"].as_u64().expect("a number");
    let new = verdict["committed"].as_u64().expect("a number");
    assert_eq!((&verdict["rows"], new + earlier), (&GATEWAY_ROWS.into(), GATEWAY_ROWS as u64), "{}", done.stderr);
    assert!((published..GATEWAY_ROWS as u64).contains(&earlier), "{earlier} rows were there");
    // A different input under the same name is detected, and not silently skipped.
    let other = gateway_file(cluster, "gw-5", 20);
    let refused = CommandOutput::from(gateway(cluster, "gw-3", &other, &[]).output().expect("runs"));
    assert!(refused.code() == 1 && refused.stderr.contains("another input"), "{}", refused.stderr);
}

/// A row that cannot be published stops a named producer, because a later run would skip that row.
fn a_named_producer_stops_at_a_failed_row(cluster: &Cluster) {
    let file = gateway_file(cluster, "gw-6", 5);
    let original = std::fs::read_to_string(&file).expect("readable");
    std::fs::write(&file, original.replace("gw-6,account-2,2", "gw-6")).expect("writable");
    for (committed, earlier) in [(2, 0), (0, 2)] {
        let stopped = CommandOutput::from(gateway(cluster, "gw-6", &file, &[]).output().expect("runs"));
        let verdict = stopped.json();
        assert!(stopped.code() == 1 && stopped.stderr.contains("row 3 cannot be published"), "{}", stopped.stderr);
        assert_eq!((&verdict["committed"], &verdict["skipped"]), (&committed.into(), &earlier.into()), "{verdict}");
    }
    std::fs::write(&file, original).expect("writable");
    let repaired = CommandOutput::from(gateway(cluster, "gw-6", &file, &[]).output().expect("runs")).ok().json();
    assert_eq!((&repaired["committed"], &repaired["skipped"]), (&3.into(), &2.into()), "{repaired}");
}

/// Of two processes with the same producer name, the newer one continues and the older one is fenced.
fn a_newer_session_fences_the_older_one(cluster: &Cluster) {
    const ROWS: usize = 600;
    let file = gateway_file(cluster, "gw-4", ROWS);
    let older = gateway(cluster, "gw-4", &file, &["--rate", "50"]).spawn().expect("runs");
    wait_for_more(cluster, 10);
    let newer = CommandOutput::from(gateway(cluster, "gw-4", &file, &[]).output().expect("runs")).ok();
    let settled = ["committed", "skipped"].map(|field| newer.json()[field].as_u64().expect("a number"));
    assert_eq!(settled.iter().sum::<u64>(), ROWS as u64, "{}", newer.stderr);
    let older = CommandOutput::from(older.wait_with_output().expect("ends"));
    assert!(older.code() == 1 && older.stderr.contains("PRODUCER_FENCED"), "{}: {}", older.code(), older.stderr);
    let expected: BTreeMap<_, _> = all_once("gw-3", GATEWAY_ROWS).chain(all_once("gw-4", ROWS)).collect();
    assert_eq!(read_gateways(cluster), expected, "each row once, in the order of its account");
}

/// Resolves and looks up new keys of `orders/0` without a pause, and kills `leader` after the first ten. Ends when a
/// new leader has answered for 500 ms. Returns the longest time for the two calls of one key.
async fn longest_lookup(client: &Client, prefix: &str, leader: ProcessId) -> Duration {
    const BEFORE_KILL: u32 = 10;
    let epoch = || Some(client.routes().topic("default/orders")?.partitions.get(&PartitionNo(0))?.epoch);
    let void = Ok(KeyOutcome::Voided { partition: PartitionNo(0) });
    let (started, mut longest) = (Instant::now(), Duration::ZERO);
    let (mut old_epoch, mut moved_at) = (None, None);
    for number in 0.. {
        if number == BEFORE_KILL {
            old_epoch = epoch();
            leader.kill().expect("the leader's process");
        }
        let sent_at = Instant::now();
        let key = client.key_lookup("orders", format!("{prefix}-{number}")).partition(PartitionNo(0));
        let (resolved, looked_up) = (key.resolve().await, key.outcome().await);
        longest = longest.max(sent_at.elapsed());
        assert_eq!((&resolved, &looked_up), (&void, &void), "{prefix}-{number}");
        let moved = number >= BEFORE_KILL && epoch() > old_epoch;
        if moved && moved_at.get_or_insert_with(Instant::now).elapsed() > Duration::from_millis(500) {
            break;
        }
        assert!(started.elapsed() < Duration::from_secs(60), "{prefix}: no new leader");
    }
    longest
}

/// Lookups and resolves continue, with bounded latency, while the leader is killed.
fn lookups_continue_during_failovers(cluster: &Cluster) {
    const KILLS: usize = 3;
    let mut waits: Vec<Duration> = runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        let mut waits = Vec::new();
        for kill in 0..KILLS {
            view.wait_healthy("orders", 0).await.unwrap_or_else(|e| panic!("{e}"));
            let leader = view.leader("orders", 0).await.unwrap_or_else(|e| panic!("{e}"));
            let pid = view.pid("server", leader).await.unwrap_or_else(|e| panic!("{e}"));
            waits.push(longest_lookup(&client, &format!("kill-{kill}"), pid).await);
        }
        waits
    });
    println!("longest wait for two answers, by kill: {waits:?}");
    waits.sort();
    assert!(waits[KILLS / 2] <= Duration::from_secs(2), "{waits:?}");
}

/// A majority is paused while records without keys are in flight. Their resolved outcomes match the log.
fn records_without_keys_are_decided(cluster: &Cluster) {
    // One node may just have been killed.
    let create = || quorate(cluster, &["topic", "create", "keyless", "--partitions", "1"]);
    until("three nodes for a new topic", || (create().code() == 0).then_some(()));
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        // On a slow machine the leader may be fenced first and refuse all of them, which leaves nothing to resolve.
        let mut outcomes = BTreeMap::new();
        for attempt in 0..5 {
            outcomes.extend(publish_without_a_majority(&client, &view, attempt).await);
            if !outcomes.is_empty() {
                break;
            }
        }
        assert!(!outcomes.is_empty(), "every record was refused");
        let end = end_offsets(&client, "keyless").await.unwrap_or_else(|e| panic!("{e}"))[0].1;
        let mut consumer = client.consumer("keyless").build().await.expect("it can be read");
        let mut found = BTreeMap::new();
        while found.len() < end.get() as usize {
            let record = consumer.next().await.expect("a record").expect("is read");
            assert_eq!(found.insert(record.value, record.offset), None, "one copy each");
        }
        println!("{} unresolved, {} of them committed", outcomes.len(), outcomes.values().flatten().count());
        for (value, offset) in outcomes {
            assert_eq!(found.get(&value).copied(), offset, "{value:?}");
        }
    });
}

/// Returns the offset of each unanswered record, or `None` if it is void.
async fn publish_without_a_majority(
    client: &Client,
    view: &ClusterView,
    attempt: u32,
) -> BTreeMap<Bytes, Option<Offset>> {
    view.wait_healthy("keyless", 0).await.unwrap_or_else(|e| panic!("{e}"));
    let limit = Duration::from_secs(3);
    let producer =
        client.producer("keyless").delivery_timeout(limit).on_gap(OnGap::Continue).build().await.expect("known");
    let publish = |n: u32| producer.send(Record::new(format!("{attempt}/{n}")));
    let connected = publish(0).await.expect("admitted").await;
    let leader = view.leader("keyless", 0).await.unwrap_or_else(|e| panic!("{e}"));
    let mut others = Vec::new();
    for id in (1..=quorate_ops::dev_layout::NODES).filter(|id| *id != leader) {
        others.push(view.pid("server", id).await.unwrap_or_else(|e| panic!("{e}")));
    }
    signal_all(&others, Signal::STOP).unwrap_or_else(|e| panic!("{e}"));
    let mut pending = Vec::new();
    for n in 1..=50 {
        pending.push((n, publish(n).await.expect("admitted")));
    }
    let mut open = Vec::new();
    for (n, outcome) in pending {
        if let Err(SendError::Unresolved(record)) = outcome.await {
            open.push((n, record));
        }
    }
    signal_all(&others, Signal::CONT).unwrap_or_else(|e| panic!("{e}"));
    connected.expect("there was a majority");
    let mut outcomes = BTreeMap::new();
    for (n, record) in open {
        let place = match record.resolve(Duration::from_secs(30)).await {
            Ok(KeyOutcome::Committed { offset, .. }) => Some(offset),
            Ok(KeyOutcome::Voided { .. }) => None,
            other => panic!("{n}: {other:?}"),
        };
        outcomes.insert(Bytes::from(format!("{attempt}/{n}")), place);
    }
    outcomes
}

/// `halt_key`, the default: nothing overtakes a record that may be missing.
fn an_abandoned_record_halts_its_key(cluster: &Cluster, runtime: &Runtime) -> (Client, Arc<Unresolved>) {
    runtime.block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        let leader = view.wait_healthy("keyless", 0).await.unwrap_or_else(|e| panic!("{e}")).leader_id();
        let producer =
            client.producer("keyless").delivery_timeout(Duration::from_secs(5)).build().await.expect("known");
        let publish = async |key: &'static str, value: &'static str| {
            producer.send(Record::new(value).key(key).idempotency_key(value)).await?.await
        };
        publish("account-1", "opened").await.expect("there is a majority");
        let mut all = Vec::new();
        for id in 1..=quorate_ops::dev_layout::NODES {
            all.push(view.pid("server", id).await.unwrap_or_else(|e| panic!("{e}")));
        }
        signal_all(&all, Signal::STOP).unwrap_or_else(|e| panic!("{e}"));
        let lost = publish("account-1", "debited").await;
        signal_all(&all, Signal::CONT).unwrap_or_else(|e| panic!("{e}"));
        let Err(SendError::Unresolved(open)) = lost else { panic!("node-{leader} was paused: {lost:?}") };
        let early = publish("account-1", "closed").await.expect_err("halted");
        assert!(early.is_definite() && early.reason() == Reason::RefusedUnsafe, "{early}");
        let outcome = open.resolve(Duration::from_secs(60)).await.unwrap_or_else(|e| panic!("{e}"));
        view.wait_healthy("keyless", 0).await.unwrap_or_else(|e| panic!("{e}"));
        publish("account-2", "another").await.expect("other keys continue");
        producer.release_key(&"account-1".into());
        let closed = publish("account-1", "closed").await.expect("released");
        assert_eq!(closed.duplicate_of, None);
        match outcome {
            KeyOutcome::Committed { offset, .. } => assert!(Some(offset) < closed.offset),
            outcome => assert!(matches!(outcome, KeyOutcome::Voided { .. }), "{outcome:?}"),
        }
        (client, open)
    })
}

/// The record may be in the deleted topic, which can still be restored.
fn a_recreated_topic_does_not_resolve_old_records(
    cluster: &Cluster,
    runtime: &Runtime,
    (client, open): (Client, Arc<Unresolved>),
) {
    let plan = quorate(cluster, &["topic", "delete", "keyless", "--output", "json"]).ok().json();
    quorate(cluster, &["topic", "delete", "keyless", "--plan", plan["plan"].as_str().expect("a token")]).ok();
    quorate(cluster, &["topic", "create", "keyless", "--partitions", "1"]).ok();
    until("the client sees the re-created topic", || {
        let seen = runtime.block_on(client.key_lookup("keyless", "opened").outcome());
        matches!(seen, Ok(KeyOutcome::NotSeenYet { .. })).then_some(())
    });
    let refusal = runtime.block_on(open.resolve(Duration::from_secs(60))).expect_err("its topic is gone");
    assert_eq!(refusal.reason, Reason::UnknownTopic, "{refusal}");
}

fn reading_begins_at_a_time(cluster: &Cluster) {
    quorate(cluster, &["topic", "create", "timed"]).ok();
    for row in ["first\n", "second\n", "third\n"] {
        pipe(cluster.command().args(["produce", "timed"]), row.as_bytes()).ok();
    }
    let read = |from: &str, count: &str, format: &str| {
        quorate(cluster, &["consume", "timed", "--from", from, "--count", count, "--format", format]).ok().text()
    };
    let found: Vec<String> = read("earliest", "3", "%T").lines().map(|time| read(time, "1", "%o %v")).collect();
    assert_eq!(found, ["0 first\n", "1 second\n", "2 third\n"]);
}

fn resolve_is_indeterminate_without_a_majority(cluster: &Cluster) {
    kill_nodes(cluster, &[1, 2]);
    let args = ["resolve", "orders", "paid", "--key", "account-7", "--timeout", "1s", "--output", "json"];
    // A leader that lost its followers answers until it is fenced.
    let done = until("no answer", || Some(quorate(cluster, &args)).filter(|done| done.code() != 0));
    assert_eq!((done.code(), &done.json()["outcome"]), (3, &"indeterminate".into()), "{}", done.stderr);
}

#[test]
#[ignore = "long: fills several key windows"]
fn node_keys_max_shrinks_the_key_windows_and_raises_an_alarm() {
    let cluster = cluster_with_config("node_keys_max = 64000");
    quorate(&cluster, &["topic", "alter", "orders", "--keys", "10000"]).ok();
    let refused = quorate(&cluster, &["topic", "create", "more", "--keys", "40000"]);
    assert!(refused.stderr.contains("node_keys_max"), "{}", refused.stderr);
    let publish = |numbers: std::ops::Range<u32>| {
        let rows: String = numbers.map(|n| format!("{n}\n")).collect();
        let args = ["produce", "orders", "--format", "csv", "--idempotency-field", "1", "--output", "json"];
        pipe(cluster.command().args(args), rows.as_bytes()).ok().json()["duplicates"].clone()
    };
    assert_eq!(publish(0..120_000), 0);
    for node in 1..=quorate_ops::dev_layout::NODES {
        until("fewer keys, and the alarm of all three partitions", || {
            let page = scrape(cluster.ports().node_metrics(node));
            (sample(&page, "quorate_keys")? <= 64_000.0 && sample(&page, "quorate_key_window_shortened")? >= 3.0)
                .then_some(())
        });
    }
    assert_eq!(publish(90_000..120_000), 30_000);
    assert_eq!(publish(0..10), 0, "evicted keys count as new");
    quorate(&cluster, &["verify"]).ok();
}
