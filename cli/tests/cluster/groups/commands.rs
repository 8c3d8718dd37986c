//! `quorate consume --group`, `quorate group` and `quorate dlq`. Each test has its own topic, and a group of that name.

use std::io::Read;
use std::process::Stdio;
use std::time::Duration;

use quorate_chaos::cluster::process::{ProcessId, Signal};
use quorate_client::{Client, GroupConsumerBuilder, StartAt};
use quorate_proto::v1;
use quorate_proto::v1::groups_client::GroupsClient;
use serde_json::{json, Value};
use tonic::transport::Endpoint;

use super::fixture::{next, within};
use crate::commands::{assert_fails, command, command_on, create, feed, numbers, run, shared, Running};
use crate::common::{cluster, kill_nodes, pipe, runtime, scrape, until, CommandOutput};

fn json(line: &str) -> Value {
    run(&format!("{line} --output json")).ok().json()
}

/// The output of a command that must succeed and fit 80 columns.
fn text(line: &str) -> String {
    let text = run(line).ok().text();
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    text
}

/// One field of each element of a JSON array.
fn each(array: &Value, field: &str) -> Value {
    array.as_array().expect("an array").iter().map(|element| element[field].clone()).collect()
}

/// The group's description, once all partitions respond and it has no members.
fn idle(group: &str) -> Value {
    let is_idle = |found: &Value| found["complete"] == true && found["state"] == "empty";
    until("an idle group", || Some(json(&format!("group describe {group}"))).filter(is_idle))
}

fn offsets(group: &str) -> Value {
    each(&idle(group)["partitions"], "offset")
}

fn consume(name: &str, flags: &str) -> CommandOutput {
    run(&format!("consume {name} --group {name} {flags}"))
}

/// Previews a reset or an undo, and runs the command that the preview suggests.
fn execute(line: &str) -> Value {
    json(&text(line).rsplit_once("  quorate ").expect("a command").1.replace('\\', ""))
}

fn member(client: &Client, name: &str) -> GroupConsumerBuilder {
    client.consumer(name).group(name).start_at(StartAt::Earliest).member_name("worker-1")
}

#[test]
fn consume_commits_exactly_what_it_printed() {
    create("exact", 1);
    feed("produce exact", numbers(0..20)).ok();
    let first = consume("exact", "--count 7").ok();
    assert_eq!((first.text(), first.stderr.matches("starting at the earliest").count()), (numbers(0..7), 1));
    let second = consume("exact", "--count 3 --from latest").ok();
    assert!(second.text() == numbers(7..10) && second.stderr.contains("--from does not move"), "{second:?}");
    // The next record was not even taken from the stream.
    assert_eq!(json("trace exact --offset 0:10")["groups"][0]["events"], json!([]));

    let full = std::fs::File::create("/dev/full").expect("a device");
    let failed = command("consume exact --group exact").stdout(full).output().expect("runs");
    assert_fails(&failed.into(), 1, "it was not committed");
    assert_eq!(offsets("exact"), json!([10]));
    assert_eq!(consume("exact", "--until end").ok().text(), numbers(10..20));

    for (signal, number) in [(Signal::INT, 20), (Signal::TERM, 21)] {
        let follower = Running::start(command("consume exact --group exact"));
        feed("produce exact", numbers(number..number + 1)).ok();
        assert_eq!(follower.next_line(), number.to_string());
        follower.signal(signal);
        assert_eq!(follower.finish().ok().text(), "");
        assert_eq!(offsets("exact"), json!([number + 1]));
    }
    feed("produce exact", "last").ok();
    until("the record to be printed before the timeout", || {
        let timed_out = consume("exact", "--count 2 --timeout 1s");
        assert_eq!(timed_out.code(), 1);
        (timed_out.text() == "last\n").then_some(())
    });
    assert_eq!(offsets("exact"), json!([23]));
}

#[test]
fn a_blocked_or_closed_pipe_commits_only_the_lines_that_it_took() {
    const LINE: usize = 1_000;
    const ROWS: usize = 2_000;
    create("piped", 1);
    feed("produce piped", format!("{}\n", "x".repeat(LINE - 1)).repeat(ROWS)).ok();
    let start = || {
        let mut child = command("consume piped --group piped").stdout(Stdio::piped()).spawn().expect("runs");
        let mut pipe = child.stdout.take().expect("piped");
        pipe.read_exact(&mut [0; LINE]).expect("a line");
        (child, pipe)
    };
    let (mut child, mut pipe) = start();
    ProcessId(child.id()).signal(Signal::TERM).expect("our child");
    assert!(child.wait().expect("ends").success());
    let written = LINE + pipe.read_to_end(&mut Vec::new()).expect("readable");
    assert_eq!((offsets("piped"), written % LINE), (json!([written / LINE]), 0));

    let (mut child, pipe) = start();
    drop(pipe);
    assert!(child.wait().expect("ends").success());
    let committed = offsets("piped")[0].as_u64().expect("an offset") as usize;
    assert!((written / LINE + 1..ROWS).contains(&committed), "{committed}");
}

#[test]
fn lag_is_shown_and_exported_as_a_count_and_an_age() {
    create("lagging", 1);
    feed("produce lagging", numbers(0..10)).ok();
    consume("lagging", "--count 4").ok();
    idle("lagging");
    let lag = json("group lag lagging");
    assert!(lag["lag"] == 6 && lag["lag_age_ms"].as_u64() > Some(0), "{lag}");
    assert!(text("group lag lagging").starts_with("lagging: lag 6, oldest"));
    for line in ["group lag", "group list"] {
        assert!(text(line).contains("default/lagging"), "{line}");
    }
    let exported = |name: &str| -> Vec<f64> {
        let pages: String = (1..=3).map(|node| scrape(shared().ports().node_metrics(node))).collect();
        let series = pages.lines().filter(|line| line.starts_with(name) && line.contains("group=\"lagging\""));
        series.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
    };
    let wait_for = |records: f64| {
        until("the leader alone to export the lag", || {
            let has_age = exported("quorate_group_lag_seconds").iter().map(|age| *age > 0.0).eq([records > 0.0]);
            (has_age && exported("quorate_group_lag_records") == [records]).then_some(())
        });
    };
    wait_for(6.0);
    consume("lagging", "--count 6").ok();
    wait_for(0.0);
    assert_eq!(idle("lagging")["lag_age_ms"], Value::Null);
}

#[test]
fn a_reset_needs_a_current_plan_and_an_idle_group_and_can_be_undone() {
    const RESET: &str = "group reset replay --topic replay --to earliest";
    create("replay", 3);
    feed("produce replay --format csv --key-field 1", numbers(0..30)).ok();
    consume("replay", "--count 20").ok();
    let before = offsets("replay");
    let preview = json(RESET);
    assert_eq!(
        (&preview["done"], &preview["redelivered"], &preview["skipped"]),
        (&json!(false), &json!(20), &json!(0))
    );
    assert_eq!((each(&preview["partitions"], "before"), offsets("replay")), (before.clone(), before));
    let planned = format!("{RESET} --plan {}", preview["plan"].as_str().expect("a token"));
    assert_fails(&run(&planned.replace("earliest", "latest")), 1, "PLAN_STALE");

    let follower = Running::start(command("consume replay --group replay"));
    (0..10).for_each(|_| drop(follower.next_line()));
    for line in [RESET, &planned, "group delete replay"] {
        assert_fails(&run(line), 1, "GROUP_ACTIVE");
    }
    follower.signal(Signal::TERM);
    follower.finish().ok();
    let ends = offsets("replay");
    assert_fails(&run(&planned), 1, "PLAN_STALE");

    assert_eq!(execute(RESET)["redelivered"], 30);
    assert_eq!(offsets("replay"), json!([0, 0, 0]));
    consume("replay", "--count 5").ok();
    idle("replay");
    assert!(text("group undo replay").contains("undo the reset of default/replay to earliest"));
    execute("group undo replay");
    assert_eq!(offsets("replay"), ends);
    assert_fails(&run("group undo replay"), 2, "already been undone");
    let audit = run("audit show").ok().text();
    for entry in ["group reset replay (--topic default/replay --to earliest)", "group undo replay"] {
        assert!(audit.contains(entry), "{audit}");
    }

    execute("group reset replay --topic replay --to 1 --partition 2");
    assert_eq!(offsets("replay"), json!([ends[0], ends[1], 1]));
    execute("group reset replay --topic replay --to 1h");
    assert_eq!(offsets("replay"), json!([0, 0, 0]));
    // The plan fixes the offsets, although the end moves.
    let latest = json("group reset replay --topic replay --to latest");
    feed("produce replay", "later").ok();
    json(&format!(
        "group reset replay --topic replay --to latest --plan {}",
        latest["plan"].as_str().expect("a token")
    ));
    assert_eq!(consume("replay", "--until end").ok().text(), "later\n");
}

#[test]
fn a_reset_a_skip_and_a_removal_change_only_what_they_name() {
    create("stuck", 2);
    feed("produce stuck --format csv --key-field 1", numbers(0..60)).ok();
    runtime().block_on(async {
        let client = shared().client().await.expect("connects");
        let mut consumer = member(&client, "stuck").build().await.expect("joins");
        for _ in 0..60 {
            let delivery = next(&mut consumer).await;
            let is_stuck = delivery.offset.get() == 3;
            drop(if is_stuck { delivery.nack(Duration::from_secs(3_600), "stuck") } else { delivery.ack() });
        }
        within("the close", consumer.close()).await.expect("closed");
    });
    let lags = || each(&idle("stuck")["partitions"], "lag");
    assert_eq!(execute("group reset stuck --topic stuck --to 4 --partition 0")["redelivered"], 0);
    assert_eq!(lags(), json!([0, 1]));
    assert_fails(&run("group skip stuck --topic stuck --offset 1:4"), 2, "does not wait");
    execute("group skip stuck --topic stuck --offset 1:3");
    assert_eq!(lags(), json!([0, 0]));
    let state = |record: &str| json(&format!("trace stuck --offset {record}"))["groups"][0]["state"].clone();
    assert_eq!([state("1:3"), state("1:4")], ["skipped", "acknowledged"]);
    execute("group undo stuck");
    assert_eq!(lags(), json!([0, 1]));

    // The observers do not believe the end that a caller states.
    runtime().block_on(async {
        let routes = shared().client().await.expect("connects").routes();
        let beyond = v1::PartitionReset { after: Some(1 << 40), high_watermark: 1 << 40, ..Default::default() };
        let request = v1::ResetGroupRequest {
            group: "stuck".to_owned(),
            topic: "stuck".to_owned(),
            topic_id: routes.topic("default/stuck").expect("a topic").id.to_bytes().to_vec().into(),
            partitions: vec![beyond],
            ..Default::default()
        };
        let leader = Endpoint::from_shared(format!("http://{}", routes.observer_leader)).expect("an address");
        let refused = GroupsClient::new(leader.connect_lazy()).reset_group(request).await.expect_err("refused");
        assert!(refused.message().contains("but it ends at"), "{refused}");
    });

    create("stuck-too", 1);
    execute("group reset stuck --topic stuck-too --to 0");
    assert_eq!(each(&json("group delete stuck --topic stuck")["partitions"], "lag"), json!([0, 1]));
    assert_eq!(each(&idle("stuck")["topics"], "topic"), json!(["default/stuck-too"]));
    assert_fails(&run("group delete stuck --topic stuck"), 2, "does not use");
}

#[test]
fn a_reset_applies_in_partitions_that_were_down_when_it_was_executed() {
    const RESET: &str = "group reset g --topic orders --to earliest";
    let cluster = cluster();
    let run = |line: &str| CommandOutput::from(command_on(&cluster, line).output().expect("runs"));
    pipe(&mut command_on(&cluster, "produce orders --format csv --key-field 1"), numbers(0..30).as_bytes()).ok();
    run("consume orders --group g --count 30").ok();
    let preview = until("a preview", || Some(run(&format!("{RESET} --output json"))).filter(|done| done.code() == 0));
    let (preview, runtime) = (preview.json(), runtime());
    let plan = preview["plan"].as_str().expect("a token");

    kill_nodes(&cluster, &[1, 2, 3]);
    let lag = run("group lag g --timeout 3s").ok().text();
    assert!(lag.contains("lag >=0") && lag.contains("No response"), "{lag}");
    assert_fails(&run(&format!("{RESET} --plan {plan} --timeout 3s")), 1, "needs every partition to respond");
    // This is the request of a command that read the offsets just before the nodes died.
    let partition = |read: &Value| v1::PartitionReset {
        partition: read["partition"].as_u64().expect("a number") as u32,
        before: read["before"].as_u64(),
        high_watermark: read["before"].as_u64().expect("an offset"),
        ..Default::default()
    };
    runtime.block_on(async {
        let routes = cluster.client().await.expect("connects").routes();
        let request = v1::ResetGroupRequest {
            group: "g".to_owned(),
            topic: "orders".to_owned(),
            topic_id: routes.topic("default/orders").expect("a topic").id.to_bytes().to_vec().into(),
            target: "earliest".to_owned(),
            partitions: preview["partitions"].as_array().expect("an array").iter().map(partition).collect(),
            plan: plan.to_owned(),
            ..Default::default()
        };
        let leader = Endpoint::from_shared(format!("http://{}", routes.observer_leader)).expect("an address");
        let response = GroupsClient::new(leader.connect_lazy()).reset_group(request).await.expect("executed");
        assert!(response.into_inner().executed);
    });
    cluster.dev_pid().expect("runs").signal(Signal::CONT).expect("our child");
    assert_eq!(run("consume orders --group g --count 30 --timeout 100s").ok().text().lines().count(), 30);
}

#[test]
fn a_deleted_group_starts_clean_when_it_is_created_again() {
    create("reborn", 1);
    feed("produce reborn", numbers(0..5)).ok();
    consume("reborn", "--count 3").ok();
    idle("reborn");
    assert_eq!(each(&json("group delete reborn")["partitions"], "offset"), json!([3]));
    assert_fails(&run("group describe reborn"), 1, "UNKNOWN_GROUP");
    assert_eq!(consume("reborn", "--from 1 --count 2").ok().text(), numbers(1..3));
    idle("reborn");
    assert!(text("group delete reborn").contains("Its offsets were"));
    let preview = json("group reset reborn --topic reborn --to latest");
    assert!(preview["creates_group"] == true && preview["partitions"][0]["before"].is_null(), "{preview}");
}

#[test]
fn bad_input_gets_a_typed_error_and_moves_nothing() {
    create("strict", 2);
    feed("produce strict --key k", numbers(0..5)).ok();
    execute("group reset strict --topic strict --to latest --partition 0");
    let before = offsets("strict");
    assert_eq!(before[1], Value::Null);
    let cases = [
        ("consume strict --group _dlq", 2, "not a valid group name"),
        ("consume absent --group strict", 1, "UNKNOWN_TOPIC"),
        ("consume strict --group strict --from 99", 1, "OFFSET_OUT_OF_RANGE"),
        // Only one of the partitions has this offset, so the group is not even created.
        ("consume strict --group partial --from 3", 1, "OFFSET_OUT_OF_RANGE"),
        ("group describe partial", 1, "UNKNOWN_GROUP"),
        ("topic create dlq/strict --partitions 3", 2, "one partition"),
        ("group describe a/b", 2, "not a valid group name"),
        ("group lag absent", 1, "UNKNOWN_GROUP"),
        ("group delete absent", 1, "UNKNOWN_GROUP"),
        ("group undo absent", 1, "UNKNOWN_GROUP"),
        ("group undo strict --topic orders", 2, "no reset to undo"),
        ("group reset strict --topic absent --to 0", 1, "UNKNOWN_TOPIC"),
        // Only one of the partitions has this offset.
        ("group reset strict --topic strict --to 3", 1, "OFFSET_OUT_OF_RANGE"),
        ("group reset strict --topic strict --to 0 --partition 2", 2, "no such partition"),
        ("group reset strict --topic strict --to 0 --plan 0000-00", 1, "PLAN_STALE"),
        ("dlq list absent", 1, "UNKNOWN_GROUP"),
        ("dlq show strict 0", 1, "OFFSET_OUT_OF_RANGE"),
        ("dlq retry strict", 2, "required"),
    ];
    for (line, code, message) in cases {
        assert_fails(&run(line), code, message);
    }
    assert_eq!(offsets("strict"), before);
    assert_eq!(text("dlq list strict"), "strict: 0 unsettled dead letters\n");
}

#[test]
fn a_description_names_a_slow_handler_and_a_retrying_record() {
    create("slow", 1);
    feed("produce slow --format csv --key-field 1", numbers(0..2)).ok();
    let runtime = runtime();
    let (_consumer, _held) = runtime.block_on(async {
        let client = shared().client().await.expect("connects");
        let mut consumer =
            member(&client, "slow").max_processing(Duration::from_millis(1)).build().await.expect("joins");
        next(&mut consumer).await.nack(Duration::from_secs(3_600), "ledger\x1b[2J down").await.expect("committed");
        let held = next(&mut consumer).await;
        (consumer, held)
    });
    let described = until("the slow handler", || {
        Some(text("group describe slow")).filter(|text| text.contains("worker-1 has been processing 0:1 for"))
    });
    assert!(described.contains(r"attempt 1 failed on worker-1: ledger\u{1b}[2J down"), "{described}");
    let described = json("group describe slow");
    assert_eq!(described["partitions"][0]["owner"], "worker-1");
    assert_eq!(each(&described["members"][0]["slow"], "offset"), json!([1]));
}

#[test]
fn dead_letters_are_retried_for_their_group_only_or_discarded() {
    create("poison", 1);
    feed("produce poison --format csv --key-field 1", numbers(0..4)).ok();
    run("consume poison --group bystander --count 4").ok();
    let runtime = runtime();
    let client = runtime.block_on(shared().client()).expect("connects");
    let mut consumer = runtime.block_on(member(&client, "poison").max_deliveries(1).build()).expect("joins");
    let wait_for = |count: u64| {
        until("the dead letters", || Some(json("dlq list poison")).filter(|list| list["unsettled"] == count))
    };
    // One at a time, so that each ID equals the record's offset.
    for count in 1..=4 {
        runtime.block_on(next(&mut consumer)).nack(None, "no such account");
        wait_for(count);
    }
    assert!(text("dlq list poison -n 1").contains("no such account\nThere are more; continue with --from 1"));
    let shown = json("dlq show poison 2");
    assert_eq!((&shown["offset"], &shown["value"], &shown["attempts"]), (&json!(2), &json!("2"), &json!(1)));
    assert!(text("dlq show poison 2").contains("on worker-1"));

    assert_fails(&run("dlq retry poison 0 4"), 1, "OFFSET_OUT_OF_RANGE");
    assert_eq!(json("dlq discard poison 3")["settled"], 1);
    let retried = json("dlq retry poison 0 1 3");
    assert_eq!((&retried["settled"], &retried["already_settled"]), (&json!(2), &json!(1)));
    runtime.block_on(async {
        let (first, second) = (next(&mut consumer).await, next(&mut consumer).await);
        assert_eq!([&first, &second].map(|delivery| (delivery.offset.get(), delivery.attempt())), [(0, 1), (1, 1)]);
        within("the ack", first.ack()).await.expect("committed");
        second.nack(None, "still no account");
    });
    let list = wait_for(2);
    assert_eq!(
        [each(&list["dead_letters"], "id"), each(&list["dead_letters"], "offset")],
        [json!([2, 4]), json!([2, 1])]
    );
    assert_eq!(idle("bystander")["lag"], 0);

    // A foreign record fails, and does not hold up the others.
    feed("produce dlq/poison", "foreign").ok();
    let partly = run("dlq retry poison --all --output json");
    assert_eq!((partly.code(), &partly.json()["settled"], &partly.json()["failed"]), (1, &json!(2), &json!(1)));
    assert_fails(&run("dlq discard poison --all"), 2, "1 dead letter; add --yes");
    assert_eq!(text("dlq discard poison --all --yes"), "Discarded 1 dead letter of poison: 5\n");
    assert_eq!(each(&json("dlq list poison --all")["dead_letters"], "settled"), Value::from(vec![true; 6]));

    json("resolve poison payment-9");
    let audit = run("audit show").ok().text();
    let retry = "dlq retry poison (--topic default/poison --offset 0:1)";
    for entry in [retry, "dlq retry poison (1)", "dlq discard poison (3)", "resolve default/poison (payment-9)"] {
        assert!(audit.contains(entry), "{entry}: {audit}");
    }
}
