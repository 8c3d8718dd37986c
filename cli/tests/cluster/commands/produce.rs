//! `quorate produce`: encodings, failed rows, and pipes that stay open.

use std::time::{Duration, Instant};

use quorate_chaos::cluster::process::Signal;
use serde_json::Value;

use super::{assert_fails, command, create, feed, numbers, read, run, shared, Running};
use crate::common::until;

fn records(topic: &str) -> Vec<Value> {
    let text = run(&format!("consume {topic} --until end --output json")).ok().text();
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
fn a_byte_order_mark_or_a_delimiter_does_not_change_a_key() {
    create("marked", 1);
    let produce = "produce marked --format csv --idempotency-field 1";
    feed(produce, "\u{feff}P1,10\r\nP2,20\r\n").ok();
    let resolved = run("resolve marked P1 --output json").ok().json();
    assert_eq!((&resolved["outcome"], &resolved["offset"]), (&"committed".into(), &0.into()));
    let again = feed(produce, "P1,10\nP2,20\n").ok().text();
    assert!(again.starts_with("2 rows, 2 committed (0 new, 2 duplicates)"), "{again}");
    let semicolons = feed(&format!("{produce} --delimiter ; --skip-header -f -"), "id;sum\nP3;10,50\nP3;11,50\n");
    assert_fails(&semicolons, 1, "line 3: KEY_CONFLICT");
}

#[test]
fn input_that_would_be_misread_is_refused_before_anything_is_published() {
    create("misread", 1);
    let produce = "produce misread --format csv --idempotency-field 1";
    assert_fails(&feed(produce, "P1;10,50\nP1;11,50\n"), 2, "--delimiter");
    assert_fails(&feed(produce, b"\xff\xfeP\0\n\0"), 2, "UTF-16");
    assert_fails(&feed(produce, b"P1,10\nM\xfcller,20\n"), 2, "line 2");
    let file = shared().files().root.join("late-fault.csv");
    std::fs::write(&file, [numbers(0..100_000).as_bytes(), b"M\xfcller\n"].concat()).expect("writable");
    assert_fails(&command(produce).arg("-f").arg(&file).output().expect("runs").into(), 2, "line 100001");
    assert_eq!(read("misread"), "");
}

#[test]
fn a_whole_input_record_keeps_every_byte_and_empty_needs_a_flag() {
    create("binary", 1);
    assert_fails(&run("produce binary --idempotency-key m1"), 2, "--allow-empty");
    feed("produce binary --idempotency-key m1", b"\x08\x0a").ok();
    run("produce binary --idempotency-key m2 --allow-empty").ok();
    feed("produce binary --format raw", b"\xff\xfe\r\n").ok();
    assert_eq!(run("consume binary --raw --until end").ok().stdout, b"\x08\x0a\xff\xfe\r\n");
}

#[test]
fn headers_and_nested_keys_come_back_in_the_output() {
    create("nested", 1);
    feed("produce nested --format json --idempotency-field p.id --header h=1 --header h=a=b", r#"{"p":{"id":7}}"#).ok();
    assert_eq!(run("consume nested --until end --format %i/%h").ok().text(), "7/h=1,h=a=b\n");
    let record = &records("nested")[0];
    assert_eq!(record["headers"], serde_json::json!([{"name": "h", "value": "1"}, {"name": "h", "value": "a=b"}]));
    assert!(record["timestamp_us"].as_i64() > Some(0), "{record}");
}

#[test]
fn no_row_overtakes_a_failed_row_of_its_key() {
    create("ordered", 1);
    let csv = "produce ordered --format csv --key-field 1 --idempotency-field 2";
    feed(csv, "a,1,first\n").ok();
    // A conflict, a row without its idempotency key, and a row that is too large.
    let rows = format!("a,1,other\na,2\nb\nb,3\nc,4,{}\nc,5\nd,6\n", "x".repeat(1 << 20));
    let done = feed(&format!("{csv} --output json"), rows);
    assert_fails(&done, 1, "line 2: not published: line 1 has the same record key");
    assert_eq!((&done.json()["failed"], read("ordered").as_str()), (&6.into(), "a,1,first\nd,6\n"));
    let unparsable = feed("produce ordered --format json --key-field k", "{\"k\":1}\n{\"k\":1,\n{\"k\":1}\n");
    assert_fails(&unparsable, 1, "last line processed: 2");
    assert_fails(&feed(&format!("{csv} --keep-going"), "a,1,other\na,2\n"), 1, "KEY_CONFLICT");
    assert_eq!(read("ordered"), "a,1,first\nd,6\n{\"k\":1}\na,2\n");
}

#[test]
fn rows_of_one_key_share_batches_and_stop_at_a_refused_one() {
    create("pipelined", 1);
    let csv = "produce pipelined --format csv --key-field 1 --idempotency-field 2 --output json";
    feed(csv, "a,3000,first\n").ok();
    let row = |number: u32| format!("{},{number}\n", if number % 100 == 1 { "b" } else { "a" });
    let rows: String = (1..=6_000).map(row).collect();
    let kept: String = (1..=6_000).filter(|number| *number < 3_000 || number % 100 == 1).map(row).collect();
    // The second run is a resend. It stops the key at the same row.
    for duplicates in [0, 3_029] {
        let done = feed(csv, rows.clone());
        assert_fails(&done, 1, "line 3000: KEY_CONFLICT");
        let summary = done.json();
        assert_eq!(["committed", "duplicates", "failed"].map(|count| &summary[count]), [3_029, duplicates, 2_971]);
        assert_eq!(read("pipelined"), format!("a,3000,first\n{kept}"));
    }
    let mut log_times = records("pipelined");
    log_times.dedup_by_key(|record| record["log_time_us"].as_i64().expect("a time"));
    assert!(log_times.len() < 2_000, "{} entries for 3 030 rows", log_times.len());
}

#[test]
fn an_open_pipe_delays_neither_refusals_nor_the_measured_latency() {
    create("open", 1);
    feed("produce open --idempotency-key K", "a").ok();
    let mut producer = Running::start(command("produce open --format csv --idempotency-field 1 --output json"));
    let started = Instant::now();
    producer.write("L,1\nK,1\n");
    producer.error_line("line 2: KEY_CONFLICT");
    let answered_within = started.elapsed();
    std::thread::sleep(answered_within.min(Duration::from_secs(1)) + Duration::from_millis(100));
    producer.close_input();
    let latency = producer.finish().json()["latency_ms"]["max"].as_f64().expect("a number");
    assert!(latency <= answered_within.as_secs_f64() * 1_100.0, "{latency} ms, answered within {answered_within:?}");
}

#[test]
fn a_signal_stops_reading_and_the_summary_names_the_last_line() {
    for (topic, signal) in [("sigint", Signal::INT), ("sigterm", Signal::TERM)] {
        create(topic, 1);
        let mut producer = Running::start(command(&format!("produce {topic} --rate 200 --output json")));
        producer.write(&numbers(0..10_000));
        until("some rows", || (!read(topic).is_empty()).then_some(()));
        // `timeout` signals the process and then its group.
        producer.signal(signal);
        producer.signal(signal);
        let done = producer.finish();
        let last = done.json()["last_line"].as_u64().expect("a number");
        assert_fails(&done, 1, &format!("last line processed: {last}"));
        assert_eq!((read(topic), &done.json()["committed"]), (numbers(0..last as u32), &last.into()));
    }
}

#[test]
fn rate_and_relative_expiry_are_unaffected_by_a_pause() {
    create("paced", 1);
    let mut producer = Running::start(command("produce paced --rate 20 --not-after 1h"));
    producer.write("first\n");
    until("the first row", || (!read("paced").is_empty()).then_some(()));
    std::thread::sleep(Duration::from_millis(600));
    producer.write(&numbers(0..11));
    producer.close_input();
    producer.finish().ok();
    let records = records("paced");
    let micros = |field: &str, index: usize| records[index][field].as_i64().expect("a time");
    assert!(micros("timestamp_us", 11) - micros("timestamp_us", 1) >= 490_000, "ten intervals of 50 ms");
    assert!(micros("not_after_us", 1) - micros("not_after_us", 0) >= 600_000);
}

#[test]
fn a_mistyped_record_key_does_not_hide_a_committed_copy() {
    create("verdicts", 3);
    let produce = "produce verdicts --format csv --key-field 1 --idempotency-field 2";
    feed(produce, "acct1,pay1\n").ok();
    let mut elsewhere = 0;
    for typo in 1..=4 {
        for verb in ["outcome", "resolve"] {
            let found = run(&format!("{verb} verdicts pay1 --key typo{typo} --output json")).ok().json();
            assert_eq!((&found["outcome"], &found["offset"]), (&"committed".into(), &0.into()), "{found}");
            elsewhere += u32::from(found["other_record_key"] == true);
        }
        // A void outcome also holds for a late copy with the right record key.
        assert!(run(&format!("resolve verdicts late{typo} --key typo{typo}")).ok().text().starts_with("void"));
        assert_fails(&feed(produce, format!("acct1,late{typo}\n")), 1, "KEY_VOID");
    }
    assert!(elsewhere > 0, "no typo selects another partition");
}
