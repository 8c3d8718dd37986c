//! Publishing, reading, and the outcomes of idempotency keys.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::{Reason, Record};
use rand::seq::IteratorRandom;
use rand::Rng;

use super::ledger::{Key, Place};
use super::world::{World, TOPIC};
use crate::common::{pipe, quorate};

pub fn publish(world: &mut World) {
    for _ in 0..world.rng.random_range(1..=4) {
        let value = if world.rng.random_bool(0.7) { world.ledger.new_key() } else { world.ledger.new_value() };
        let place = send(world, &value).expect("a new record is accepted");
        world.ledger.stored(place, &value);
    }
}

/// Publishes a record with a key that has been used before.
pub fn resend(world: &mut World) {
    let Some((key, truth)) = pick_key(world) else { return };
    match (send(world, &key), truth) {
        (Some(place), Key::Stored(original)) => assert_eq!(place, original, "{key} is stored twice"),
        (Some(place), Key::Lost | Key::Unsent | Key::MaybeVoid) => world.ledger.stored(place, &key),
        (None, Key::Void | Key::MaybeVoid) => {}
        (answer, _) => panic!("{key} is {truth:?}, but its receipt is {answer:?}"),
    }
}

pub fn outcome(world: &mut World) {
    ask_about_keys(world, "outcome");
}

pub fn resolve(world: &mut World) {
    ask_about_keys(world, "resolve");
}

/// Reads the whole topic.
pub fn read(world: &mut World) {
    let arguments = ["consume", TOPIC, "--until", "end", "--format", "%p %o %v", "--timeout", "90s"];
    let text = quorate(&world.cluster, &arguments).ok().text();
    let records: Vec<_> = text.lines().map(parse_record).collect();
    assert_eq!(records.len(), world.ledger.log.len(), "{text}");
    assert_eq!(BTreeMap::from_iter(records), world.ledger.log);
}

/// Parses `PARTITION OFFSET VALUE`.
pub fn parse_record(line: &str) -> (Place, String) {
    let [partition, offset, value] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
    ((partition.parse().expect("a partition"), offset.parse().expect("an offset")), value.to_owned())
}

/// Every kind of key is equally likely, so that the rare ones are asked about too.
fn pick_key(world: &mut World) -> Option<(String, Key)> {
    let keys = || world.ledger.keys.iter().map(|(key, (truth, _))| (key.clone(), *truth));
    let mut kinds = Vec::new();
    for kind in keys().map(|(_, truth)| std::mem::discriminant(&truth)) {
        kinds.extend(Some(kind).filter(|kind| !kinds.contains(kind)));
    }
    let kind = kinds.into_iter().choose(&mut world.rng)?;
    keys().filter(|(_, truth)| std::mem::discriminant(truth) == kind).choose(&mut world.rng)
}

fn ask_about_keys(world: &mut World, command: &'static str) {
    let new = world.ledger.new_key();
    for (key, _) in [pick_key(world), Some((new, Key::Unsent))].into_iter().flatten() {
        let has_time = world.rng.random_bool(0.5);
        check_outcome(world, command, &key, has_time);
    }
}

/// Runs `outcome` or `resolve`.
pub fn check_outcome(world: &mut World, command: &'static str, key: &str, has_time: bool) {
    let (truth, created_at) = world.ledger.keys[key];
    let time = if has_time { format!(" --created-at {created_at}") } else { String::new() };
    let answer = world.run(&format!("{command} {TOPIC} {key} --key {key}{time}")).json();
    let is_true = match (answer["outcome"].as_str(), truth) {
        (Some("committed"), Key::Stored((partition, offset))) => {
            answer["partition"] == partition && answer["offset"] == offset
        }
        (Some("unknown"), Key::Unsent | Key::MaybeVoid) => command == "outcome",
        (Some("void"), Key::Unsent) => command == "resolve",
        (Some("void"), Key::Void | Key::MaybeVoid) => true,
        (Some("may_be_lost"), _) => !matches!(truth, Key::Stored(_) | Key::Void),
        (Some("indeterminate"), _) => true,
        // This test deletes no records, and has far fewer keys than a window holds. A recovery may start after a gap.
        (Some("outside_window"), _) => !matches!(truth, Key::Stored(_)),
        _ => false,
    };
    assert!(is_true, "{key} is {truth:?}, but {command}{time} says {answer}");
    if answer["outcome"] == "void" {
        world.ledger.set_key(key, Key::Void);
    } else if command == "resolve" && answer["outcome"] != "committed" && truth == Key::Unsent {
        // Its own partition may have voided it, while another could not rule it out.
        world.ledger.set_key(key, Key::MaybeVoid);
    }
}

/// Publishes with the SDK or with kcat. Returns the place in the receipt, or `None` if the key is void.
fn send(world: &mut World, value: &str) -> Option<Place> {
    let has_key = world.ledger.keys.contains_key(value);
    if world.rng.random_bool(0.3) {
        return send_with_kafka(world, value, has_key);
    }
    let record = Record::new(value.to_owned()).key(value.to_owned());
    let record = if has_key { record.idempotency_key(value.to_owned()) } else { record };
    let receipt = world.runtime.block_on(async {
        let producer = world.client.producer(TOPIC).delivery_timeout(Duration::from_secs(90)).build().await;
        let producer = producer.expect("the topic exists");
        producer.send(record).await.expect("it is queued").await
    });
    match receipt {
        Ok(receipt) => Some((receipt.partition.get(), receipt.offset.expect("an offset").get())),
        Err(error) if error.reason() == Reason::KeyVoid => None,
        Err(error) => panic!("{value}: {error}"),
    }
}

fn send_with_kafka(world: &World, value: &str, has_key: bool) -> Option<Place> {
    let mut kcat = world.kcat();
    kcat.args(["-P", "-vv", "-t", TOPIC, "-k", value]);
    kcat.args(["-X", "partitioner=murmur2_random", "-X", "enable.idempotence=true"]);
    if has_key {
        kcat.args(["-H", &format!("quorate-idempotency-key={value}")]);
    }
    let report = pipe(&mut kcat, format!("{value}\n").as_bytes()).stderr;
    if report.contains("failed to validate record") {
        return None;
    }
    let place = || {
        let (partition, rest) = report.split_once("delivered to partition ")?.1.split_once(" (offset ")?;
        Some((partition.parse().ok()?, rest.split_once(')')?.0.parse().ok()?))
    };
    Some(place().unwrap_or_else(|| panic!("{value} has no receipt: {report}")))
}
