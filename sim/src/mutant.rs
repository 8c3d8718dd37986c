//! The mutants: production with one rule left out. Each must be caught by the checker that ought to.
//!
//! One type stands for all of them, so that the cores are compiled twice and not twenty times: [`Mutated`] leaves out the
//! rule that was selected for the run that its thread plays.

use std::cell::Cell;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Mutex;

use quorate_consensus::policy::{Policy, Rule};

use crate::checker::{
    ageing, completeness, copies, directory, durable, fates, fenced, fit, held, leases, linear, liveness, majority,
    offsets, once, order, permits, renewals, serving, slow_links, sound, whole,
};
use crate::plan::Mode;
use crate::trace::Lines;
use crate::world::{Outcome, World};

thread_local! {
    static LEFT_OUT: Cell<Option<Rule>> = const { Cell::new(None) };
}

/// Production without the rule that [`play`] selected.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mutated;

impl Policy for Mutated {
    fn keeps(rule: Rule) -> bool {
        LEFT_OUT.get() != Some(rule)
    }
}

/// A mutant: what it leaves out, the mode that is aimed at it, and the checkers that ought to catch it.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// Name.
    pub name: &'static str,
    /// The rule.
    pub rule: Rule,
    /// Mode.
    pub mode: Mode,
    /// Checkers that count as catching it.
    pub caught_by: &'static [&'static str],
}

/// Two leaders at once, in whichever way it shows first.
const TWO: &[&str] = &[serving::NAME, fenced::NAME];

const fn mutant(name: &'static str, rule: Rule, mode: Mode, caught_by: &'static [&'static str]) -> Mutant {
    Mutant { name, rule, mode, caught_by }
}

/// All mutants.
pub const MUTANTS: &[Mutant] = &[
    mutant("no silence rule in the vote gate (V1b)", Rule::Silence, Mode::Amnesia, TWO),
    mutant("boot wait left out (V1c)", Rule::BootWait, Mode::Amnesia, TWO),
    mutant("boot wait as all() over empty memory (V1c)", Rule::EmptyMemory, Mode::Amnesia, TWO),
    mutant(
        "suspect tail votes (V1d, B2)",
        Rule::SuspectVeto,
        Mode::Tail,
        &[completeness::NAME, durable::NAME, offsets::NAME],
    ),
    mutant(
        "a log put back from an old copy votes (B2)",
        Rule::PutBack,
        Mode::PutBack,
        &[completeness::NAME, durable::NAME, offsets::NAME],
    ),
    mutant(
        "wiped replica under its old id (M1)",
        Rule::NewIdAfterLoss,
        Mode::Repair,
        &[completeness::NAME, durable::NAME, offsets::NAME],
    ),
    mutant(
        "observer without memory votes (B2)",
        Rule::Forgetful,
        Mode::Forget,
        &[directory::NAME, permits::NAME, leases::NAME],
    ),
    mutant("contact at receipt (C1)", Rule::ContactStamp, Mode::Amnesia, TWO),
    mutant("first contact at election (C2)", Rule::FirstContact, Mode::Winner, &[fenced::NAME]),
    mutant("vote acknowledges nobody (V2)", Rule::VoteAcknowledges, Mode::Winner, &[fenced::NAME]),
    mutant("clock cached per turn (V2)", Rule::FreshClock, Mode::Pause, TWO),
    mutant("loose death: newer incarnation alone (S2)", Rule::DeathProof, Mode::Copied, TWO),
    mutant("the end of a copy is the end of the original (S2)", Rule::DeathOfOne, Mode::Copied, TWO),
    mutant("release not final (H1)", Rule::ReleaseFinal, Mode::Generic, TWO),
    mutant("contact of one half of a joint membership is enough (C2)", Rule::BothHalves, Mode::Joint, TWO),
    mutant("acknowledge before flush (W1)", Rule::FlushBeforeAck, Mode::Generic, &[majority::NAME, durable::NAME]),
    mutant(
        "key remembered before commit (W3)",
        Rule::KeysAtApply,
        Mode::Generic,
        &[copies::NAME, durable::NAME, fates::NAME],
    ),
    mutant(
        "old keys not looked up (I7)",
        Rule::OldKeysAsked,
        Mode::Generic,
        &[fates::NAME, offsets::NAME, copies::NAME],
    ),
    mutant("void not remembered (I8)", Rule::VoidsRemembered, Mode::Generic, &[fates::NAME]),
    mutant("an older run is not fenced (I4)", Rule::LaterRunFences, Mode::Resume, &[copies::NAME, order::NAME]),
    mutant("sequence gap accepted (I3)", Rule::NoSequenceGap, Mode::Generic, &[order::NAME, durable::NAME]),
    mutant("log time follows clocks that are set (W5)", Rule::OldTimeGoesOn, Mode::Leap, &[ageing::NAME]),
    mutant("what is there is too old at once (W5)", Rule::AgesAnew, Mode::Leap, &[ageing::NAME]),
    mutant("a log that missed a leap ages by it (W5)", Rule::MissedLeap, Mode::Leap, &[ageing::NAME]),
    mutant("lease renewed from memory (L3)", Rule::RenewalConfirmed, Mode::Observers, &[renewals::NAME]),
    mutant("leader handed to a node that stands still (H1)", Rule::FitTarget, Mode::Handoff, &[fit::NAME]),
    mutant("a handoff without deadline (H2, case 28)", Rule::HandoffDeadline, Mode::Handoff, &[held::NAME]),
    mutant("a copy of an executed call is executed (case 10)", Rule::CallsOnce, Mode::Handoff, &[once::NAME]),
    mutant("basis from an uncommitted permit (P1)", Rule::CommittedPermit, Mode::Observers, &[permits::NAME]),
    mutant("read from applied state (R1, F1)", Rule::ReadsWait, Mode::Generic, &[linear::NAME]),
    mutant("no resign (F3)", Rule::Resign, Mode::Deaf, &[liveness::NAME]),
    mutant("leader without lease keeps leading (F3)", Rule::LeaseResign, Mode::Deaf, &[liveness::NAME]),
    mutant("same candidate for ever (P2)", Rule::FailedLast, Mode::Deaf, &[liveness::NAME]),
    mutant("a leader behind slow links stays (S4)", Rule::SlowLeaderMoves, Mode::SlowLinks, &[slow_links::MOVES]),
    mutant("a shared fault moves the leader (S4)", Rule::SlowLinkWitness, Mode::SlowLinks, &[slow_links::STAYS]),
    mutant("reusable permit (P1)", Rule::PermitOnce, Mode::Observers, &[permits::NAME]),
    mutant("joint membership left only by who entered it (M1)", Rule::LeaveJoint, Mode::Joint, &[whole::NAME]),
    mutant(
        "rebuilt directory goes on where a node's copy ends (M5)",
        Rule::RaisedBeyond,
        Mode::Rebuild,
        &[permits::NAME],
    ),
    mutant("damaged replica goes on (B6)", Rule::DamagedAside, Mode::Damage, &[sound::NAME]),
    mutant("damage is passed on (B6)", Rule::Checksums, Mode::Damage, &[offsets::NAME]),
];

/// Seeds that catch those mutants which outlive many. A hunt begins there; after a change to the simulator it merely takes longer.
const CAUGHT_BY: &[(Rule, u64)] = &[
    (Rule::ContactStamp, 85),
    (Rule::FreshClock, 133),
    (Rule::NewIdAfterLoss, 154),
    (Rule::NoSequenceGap, 256),
    (Rule::MissedLeap, 453),
    (Rule::RenewalConfirmed, 698),
];

/// Plays one run without `rule`.
#[must_use]
pub fn play(rule: Rule, seed: u64, mode: Mode, lines: Lines) -> Outcome {
    LEFT_OUT.set(Some(rule));
    let outcome = World::<Mutated>::new(seed, mode, lines).run();
    LEFT_OUT.set(None);
    outcome
}

/// How the hunt for one mutant went.
#[derive(Clone, Debug)]
pub struct Hunt {
    /// Which.
    pub mutant: Mutant,
    /// The first run that the right checker ended.
    pub caught: Option<Outcome>,
    /// Runs that another checker ended before.
    pub others: u64,
    /// Runs played.
    pub runs: u64,
}

/// Plays a mutant seed by seed until it is caught by the right checker.
#[must_use]
pub fn hunt(mutant: &Mutant, seeds: Range<u64>) -> Hunt {
    let (mut others, mut runs) = (0, 0);
    let known = CAUGHT_BY.iter().find(|(rule, seed)| *rule == mutant.rule && seeds.contains(seed));
    let first = known.map_or(seeds.start, |(_, seed)| *seed);
    for seed in (first..seeds.end).chain(seeds.start..first) {
        let outcome = play(mutant.rule, seed, mutant.mode, Lines::Dropped);
        runs += 1;
        match &outcome.violation {
            Some(violation) if mutant.caught_by.contains(&violation.checker) => {
                return Hunt { mutant: *mutant, caught: Some(outcome), others, runs };
            }
            Some(_) => others += 1,
            None => {}
        }
    }
    Hunt { mutant: *mutant, caught: None, others, runs }
}

/// Hunts all of them on all cores, in the order of the table; `done` hears of each as it ends.
pub fn hunt_all(seeds: &Range<u64>, done: impl Fn(&Hunt) + Sync) -> Vec<Hunt> {
    let next = AtomicU64::new(0);
    let hunts = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| loop {
                let index = usize::try_from(next.fetch_add(1, Ordering::Relaxed)).expect("fits");
                let Some(mutant) = MUTANTS.get(index) else { return };
                let hunt = hunt(mutant, seeds.clone());
                done(&hunt);
                hunts.lock().expect("no thread panics while it holds the list").push((index, hunt));
            });
        }
    });
    let mut hunts = hunts.into_inner().expect("all threads ended");
    hunts.sort_by_key(|(index, _)| *index);
    hunts.into_iter().map(|(_, hunt)| hunt).collect()
}
