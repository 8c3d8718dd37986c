//! Mixes the product's features at random, and checks every answer against a ledger of what the test has done. An
//! answer may be "unknown", but never false.
//!
//! - `ledger`: what is true. It knows nothing of the cluster.
//! - `world`: the cluster, its clients and the random generator.
//! - `records`, `groups`, `admin`, `faults`: the operations.
//!
//! **To add an operation**, write a function that acts, checks the answer and updates the ledger. Then list it in
//! [`OPERATIONS`]. Operations run one at a time, but a kill returns at once, so the next ones meet its failover.
//!
//! `SEED=7` repeats a run's choices, `SEEDS=20` sets the number of long runs, and `OPERATIONS=publish,trace` selects
//! operations.

mod admin;
mod faults;
mod groups;
mod ledger;
mod records;
mod world;

use rand::seq::SliceRandom;

use world::World;

type Operation = fn(&mut World);

/// Each operation with its name, and how often it runs in a round.
const OPERATIONS: &[(&str, usize, Operation)] = &[
    ("publish", 8, records::publish),
    ("resend", 4, records::resend),
    ("outcome", 5, records::outcome),
    ("resolve", 5, records::resolve),
    ("read", 1, records::read),
    ("consume", 5, groups::consume),
    ("kafka-consume", 2, groups::consume_with_kafka),
    ("reset", 3, groups::reset),
    ("trace", 4, groups::trace),
    ("lag", 3, groups::lag),
    ("retention", 1, admin::change_retention),
    ("recreate", 1, admin::recreate_topic),
    ("access", 3, admin::change_access),
    ("audit", 1, admin::audit),
    ("kill", 2, faults::kill),
    ("pause", 1, faults::pause),
    ("recover", 1, faults::recover),
];

#[test]
fn every_answer_is_true() {
    run(number("SEED").unwrap_or(1), 1);
}

#[test]
#[ignore = "long: many seeds"]
fn every_answer_is_true_for_fresh_seeds() {
    let first = number("SEED").unwrap_or_else(|| rand::random::<u32>().into());
    (first..first + number("SEEDS").unwrap_or(20)).for_each(|seed| run(seed, 2));
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

fn run(seed: u64, rounds: usize) {
    if !quorate_testing::has_programs(&["kcat"]) {
        return;
    }
    let selected = std::env::var("OPERATIONS").ok();
    let is_selected = |name: &str| selected.as_ref().is_none_or(|names| names.split(',').any(|one| one == name));
    let operations = OPERATIONS.iter().filter(|(name, ..)| is_selected(name));
    let mut steps: Vec<_> = operations.flat_map(|one| std::iter::repeat_n(one, one.1 * rounds)).collect();
    let mut world = World::start(seed);
    steps.shuffle(&mut world.rng);
    records::publish(&mut world);
    for (number, (name, _, operation)) in steps.into_iter().enumerate() {
        println!("SEED={seed}, step {number}: {name}");
        operation(&mut world);
    }
    println!("SEED={seed}, final checks");
    for check in [records::read, groups::lag, admin::audit, faults::wait_until_healthy] {
        check(&mut world);
    }
}
