//! A native group and a Kafka group: deliveries, resets, traces and lag.

use std::time::Duration;

use quorate_client::StartAt;
use rand::seq::IteratorRandom;
use rand::Rng;

use super::ledger::{Need, Place, Progress};
use super::records::{parse_record, publish};
use super::world::{World, TOPIC};
use crate::common::{until, CommandOutput};

const NATIVE: &str = "native";
const KAFKA: &str = "kafka";
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// Receives some records, and acknowledges, fails, dead-letters or keeps each.
pub fn consume(world: &mut World) {
    let limit = world.rng.random_range(2..=8);
    consume_at_most(world, limit);
}

fn consume_at_most(world: &mut World, limit: usize) {
    let World { client, runtime, ledger, rng, .. } = world;
    let count = ledger.places(NATIVE, Need::Waiting).len().min(limit);
    runtime.block_on(async {
        let mut member = client.consumer(TOPIC).group(NATIVE).start_at(StartAt::Earliest).build().await.expect("joins");
        let mut kept = Vec::new();
        for _ in 0..count {
            let next = tokio::time::timeout(DELIVERY_TIMEOUT, member.next()).await;
            let delivery = next.expect("a waiting record is delivered").expect("it is open").expect("a record");
            let place = (delivery.partition.get(), delivery.offset.get());
            assert_eq!(ledger.log.get(&place).map(String::as_bytes), Some(&delivery.value[..]), "{place:?}");
            let progress = ledger.progress(NATIVE, place);
            assert_ne!(progress.need, Need::Done, "{place:?} is delivered again");
            // A record fails only once, so that it never runs out of attempts.
            let committed = match rng.random_range(0..6) {
                0 | 1 if delivery.attempt() == 1 => {
                    kept.push(delivery);
                    continue;
                }
                2 if delivery.attempt() == 1 => {
                    drop(delivery.nack(Duration::from_millis(10), "try again").await);
                    continue;
                }
                3 => delivery.dead_letter("bad").await,
                _ => delivery.ack().await,
            };
            *progress =
                Progress { need: if committed.is_ok() { Need::Done } else { Need::Unknown }, is_processed: true };
        }
        drop(kept);
        member.close().await.expect("it leaves");
    });
}

/// Reads to the end. kcat does not say whether its commit succeeded.
pub fn consume_with_kafka(world: &mut World) {
    let mut kcat = world.kcat();
    kcat.args(["-G", KAFKA, "-e", "-f", "%p %o %s\n", "-X", "auto.offset.reset=earliest"]);
    // kcat ends with an error if all its connections are down, which a kill can cause at the start.
    kcat.args(["-E", TOPIC]);
    let text = CommandOutput::from(kcat.output().expect("kcat runs")).ok().text();
    for (place, value) in text.lines().map(parse_record) {
        assert_eq!(world.ledger.log.get(&place), Some(&value), "{place:?}");
        *world.ledger.progress(KAFKA, place) = Progress { need: Need::Unknown, is_processed: true };
    }
    assert_eq!(world.ledger.places(KAFKA, Need::Waiting), [], "the Kafka group has skipped these");
    let read = text.lines().map(|line| parse_record(line).0).choose(&mut world.rng);
    read.into_iter().for_each(|place| check_trace(world, place));
}

/// Moves the native group to a record, in one partition.
pub fn reset(world: &mut World) {
    // This leaves acknowledgements above the committed offsets, which a reset can get wrong.
    (0..3).for_each(|_| publish(world));
    consume_at_most(world, usize::MAX);
    let Some(&(partition, to)) = world.ledger.log.keys().choose(&mut world.rng) else { return };
    if world.ledger.places(NATIVE, Need::Done).is_empty() || !world.ledger.has_consumed(NATIVE) {
        return;
    }
    let preview = world.confirm(&format!("group reset {NATIVE} --topic {TOPIC} --to {to} --partition {partition}"));
    *world.ledger.audited.entry("group reset").or_default() += 1;
    let changes = preview["partitions"].as_array().expect("a list");
    let before =
        changes.iter().find(|change| change["partition"] == partition).expect("it is listed")["before"].as_u64();
    let is_forward = before.is_some_and(|before| to > before);
    let places: Vec<Place> = world.ledger.log.keys().filter(|place| place.0 == partition).copied().collect();
    for place in places {
        let progress = world.ledger.progress(NATIVE, place);
        progress.need = match progress.need {
            // It may be requeued, which outlasts a reset.
            Need::Unknown => Need::Unknown,
            _ if place.1 < to => Need::Done,
            need if is_forward => need,
            _ => Need::Waiting,
        };
    }
    lag(world);
}

pub fn trace(world: &mut World) {
    let place = world.ledger.log.keys().choose(&mut world.rng).copied();
    place.into_iter().for_each(|place| check_trace(world, place));
}

fn check_trace(world: &mut World, place: Place) {
    let trace = world.json(&format!("trace {TOPIC} --offset {}:{}", place.0, place.1));
    let has_lost_events = trace["history"]["complete"] == false;
    for group in [NATIVE, KAFKA] {
        let Progress { need, is_processed } = *world.ledger.progress(group, place);
        let mut groups = trace["groups"].as_array().into_iter().flatten();
        let state = groups.find(|one| one["group"] == group).map_or(Some("no_offset"), |one| one["state"].as_str());
        let is_true = match state.expect("a state") {
            "acknowledged" | "dead_lettered" | "committed" => is_processed && need != Need::Waiting,
            "skipped" => need != Need::Waiting && (!is_processed || has_lost_events),
            "done" => need != Need::Waiting,
            _ => need != Need::Done,
        };
        assert!(is_true, "{place:?} is {need:?} in {group}, processed: {is_processed}; but its trace is {trace}");
    }
}

pub fn lag(world: &mut World) {
    for group in [NATIVE, KAFKA] {
        let described = until("all partitions answer", || {
            let answer = world.run(&format!("group describe {group}")).json();
            (answer["complete"] == true || answer["error"]["reason"] == "UNKNOWN_GROUP").then_some(answer)
        });
        for progress in described["partitions"].as_array().into_iter().flatten() {
            let Some(lag) = progress["lag"].as_u64() else { continue };
            let count = |need| {
                world.ledger.places(group, need).iter().filter(|place| progress["partition"] == place.0).count() as u64
            };
            let possible = count(Need::Waiting)..=count(Need::Waiting) + count(Need::Unknown);
            assert!(possible.contains(&lag), "the lag of {group} is within {possible:?}, but it reports {progress}");
        }
    }
}
