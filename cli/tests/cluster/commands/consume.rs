//! `quorate consume`: where it starts and stops.

use std::io::Read;
use std::process::Stdio;
use std::time::Duration;

use jiff::Timestamp;
use quorate_chaos::cluster::process::Signal;

use super::{assert_fails, command, create, feed, numbers, read, run, Running};
use crate::common::{until, CommandOutput};

#[test]
fn reading_starts_and_stops_at_an_offset_a_count_or_a_time() {
    create("ranges", 1);
    feed("produce ranges", numbers(0..10)).ok();
    until("a later log time", || {
        feed("produce ranges --key later", "later").ok();
        let times = run("consume ranges --from -2 --until end --format %T").ok().text();
        (times.lines().next() != times.lines().last()).then_some(())
    });
    let all = read("ranges");
    let consume = |flags: &str| run(&format!("consume ranges {flags}")).ok().text();
    assert_eq!(consume("--from 2 --until 5"), numbers(2..5));
    assert_eq!(consume("--from -1 --until end"), "later\n");
    assert_eq!(consume("--from -1000 --until end"), all);
    assert_eq!(consume("--from latest --until end"), "");
    let last: Timestamp = consume("--from -1 --until end --format %T").trim().parse().expect("a time");
    let last = last.display_with_offset(jiff::tz::offset(-5));
    assert_eq!(consume(&format!("--until {last}")) + "later\n", all);
    assert_eq!(consume(&format!("--from {last} --until end")), "later\n");
    assert_eq!(consume(&format!("--until {}", Timestamp::now() + Duration::from_millis(500))), all);
    assert_fails(&run("consume ranges --from 1000 --until end"), 1, "OFFSET_OUT_OF_RANGE");
    assert_eq!(run("consume ranges --until 1000 --timeout 500ms").code(), 1);
}

#[test]
fn a_start_in_the_future_prints_no_older_record() {
    create("future", 1);
    let consumer = Running::start(command("consume future --from 2999-01-01T00:00:00Z --until 3"));
    // The pause lets the consumer start first. If it does not, the test passes without proving anything.
    std::thread::sleep(Duration::from_millis(300));
    feed("produce future", numbers(0..3)).ok();
    assert_eq!(consumer.finish().ok().text(), "");
    let follower = Running::start(command("consume future --from -1"));
    assert_eq!(follower.next_line(), "2");
    follower.signal(Signal::TERM);
    follower.finish().ok();
}

#[test]
fn until_end_reads_every_partition_and_an_early_timeout_fails() {
    const ROWS: u32 = 30_000;
    create("backlog", 3);
    let rows: String = (0..ROWS).map(|number| format!("{number:020}\n")).collect();
    feed("produce backlog --format csv --key-field 1", rows).ok();
    assert_eq!(read("backlog").lines().count(), ROWS as usize);
    // The pipe holds only a part of the backlog, and is not drained before the timeout.
    let mut consume = command("consume backlog --timeout 1s");
    let mut child = consume.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("runs");
    let _ = child.stdout.as_mut().expect("piped").read(&mut [0]).expect("readable");
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(CommandOutput::from(child.wait_with_output().expect("ends")).code(), 1);
}

#[test]
fn a_failed_write_to_standard_output_fails_every_command() {
    create("full", 1);
    feed("produce full", "a").ok();
    let commands =
        ["--output json outcome full k", "topic list", "consume full --until end", "completion zsh", "--help"];
    for line in commands {
        let full = std::fs::File::create("/dev/full").expect("a device");
        assert_fails(&command(line).stdout(full).output().expect("runs").into(), 1, "cannot write");
    }
}
