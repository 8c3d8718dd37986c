//! Mutation testing: the production code with one protocol rule disabled. The expected checker must catch each mutant.
//!
//! All mutants share one policy type, so that the cores are compiled twice instead of once per mutant. [`Mutated`]
//! disables the rule that is selected for the current thread's run.

use std::cell::Cell;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Mutex;

use quorate_consensus::policy::{Policy, Rule};

use crate::checker::delivery::{duplicates, key_outcomes, linearizability, ordering};
use crate::checker::durability::{acknowledged, corrupt_replicas, expiry, majority};
use crate::checker::leadership::{
    fence_window, handoff_target, handoff_timeout, lease_renewals, leases, permits, single_leader,
};
use crate::checker::liveness::{availability, membership, slow_links};
use crate::checker::observers::{admin_calls, directory_agreement};
use crate::checker::replication::{leader_completeness, offsets};
use crate::plan::Mode;
use crate::trace::Lines;
use crate::world::{Outcome, World};

thread_local! {
    static LEFT_OUT: Cell<Option<Rule>> = const { Cell::new(None) };
}

/// The production policy without the rule that [`simulate`] selected.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mutated;

impl Policy for Mutated {
    fn keeps(rule: Rule) -> bool {
        LEFT_OUT.get() != Some(rule)
    }
}

/// A disabled rule, the mode that targets it, and the checkers that should catch it.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// Name in reports and for `--mutant`.
    pub name: &'static str,
    /// The disabled rule.
    pub rule: Rule,
    /// The mode that targets it.
    pub mode: Mode,
    /// Checkers that count as catching it.
    pub caught_by: &'static [&'static str],
}

/// The checkers that detect two concurrent leaders.
const TWO: &[&str] = &[single_leader::NAME, fence_window::NAME];

const fn mutant(name: &'static str, rule: Rule, mode: Mode, caught_by: &'static [&'static str]) -> Mutant {
    Mutant { name, rule, mode, caught_by }
}

/// All mutants.
pub const MUTANTS: &[Mutant] = &[
    mutant("no silence rule in the vote gate (V1b)", Rule::Silence, Mode::Amnesia, TWO),
    mutant("no boot wait (V1c)", Rule::BootWait, Mode::Amnesia, TWO),
    mutant("boot wait skipped when no leader is remembered (V1c)", Rule::EmptyMemory, Mode::Amnesia, TWO),
    mutant(
        "replica with a suspect log votes (V1d, B2)",
        Rule::SuspectVeto,
        Mode::Tail,
        &[leader_completeness::NAME, acknowledged::NAME, offsets::NAME],
    ),
    mutant(
        "replica rolled back to a disk snapshot votes (B2)",
        Rule::PutBack,
        Mode::PutBack,
        &[leader_completeness::NAME, acknowledged::NAME, offsets::NAME],
    ),
    mutant(
        "wiped replica keeps its ID (M1)",
        Rule::NewIdAfterLoss,
        Mode::Repair,
        &[leader_completeness::NAME, acknowledged::NAME, offsets::NAME],
    ),
    mutant(
        "observer that lost data votes (B2)",
        Rule::Forgetful,
        Mode::Forget,
        &[directory_agreement::NAME, permits::NAME, leases::NAME],
    ),
    mutant("contact counted from the time of receipt (C1)", Rule::ContactStamp, Mode::Amnesia, TWO),
    mutant("first contact counted from the election (C2)", Rule::FirstContact, Mode::Winner, &[fence_window::NAME]),
    mutant("a vote does not count as contact (V2)", Rule::VoteAcknowledges, Mode::Winner, &[fence_window::NAME]),
    mutant("clock read once per iteration (V2)", Rule::FreshClock, Mode::Pause, TWO),
    mutant("a newer incarnation is taken as proof of death (S2)", Rule::DeathProof, Mode::Copied, TWO),
    mutant("a clone's exit is taken as the original's (S2)", Rule::DeathOfOne, Mode::Copied, TWO),
    mutant("release not final (H1)", Rule::ReleaseFinal, Mode::Generic, TWO),
    mutant("contact with one half of a joint configuration is enough (C2)", Rule::BothHalves, Mode::Joint, TWO),
    mutant("acknowledge before flush (W1)", Rule::FlushBeforeAck, Mode::Generic, &[majority::NAME, acknowledged::NAME]),
    mutant(
        "key recorded before commit (W3)",
        Rule::KeysAtApply,
        Mode::Generic,
        &[duplicates::NAME, acknowledged::NAME, key_outcomes::NAME],
    ),
    mutant(
        "old keys not looked up (I7)",
        Rule::OldKeysAsked,
        Mode::Generic,
        &[key_outcomes::NAME, offsets::NAME, duplicates::NAME],
    ),
    mutant("voided key not recorded (I8)", Rule::VoidsRemembered, Mode::Generic, &[key_outcomes::NAME]),
    mutant(
        "an earlier producer session is not fenced (I4)",
        Rule::LaterRunFences,
        Mode::Resume,
        &[duplicates::NAME, ordering::NAME],
    ),
    mutant("sequence gap accepted (I3)", Rule::NoSequenceGap, Mode::Generic, &[ordering::NAME, acknowledged::NAME]),
    mutant("log time follows a clock jump (W5)", Rule::OldTimeGoesOn, Mode::Leap, &[expiry::NAME]),
    mutant("existing data expires right after a clock jump (W5)", Rule::AgesAnew, Mode::Leap, &[expiry::NAME]),
    mutant(
        "a partition that missed a clock jump expires data by it (W5)",
        Rule::MissedLeap,
        Mode::Leap,
        &[expiry::NAME],
    ),
    mutant("lease renewed from memory (L3)", Rule::RenewalConfirmed, Mode::Observers, &[lease_renewals::NAME]),
    mutant("handoff to a paused node (H1)", Rule::FitTarget, Mode::Handoff, &[handoff_target::NAME]),
    mutant("handoff without a timeout (H2)", Rule::HandoffDeadline, Mode::Handoff, &[handoff_timeout::NAME]),
    mutant("a duplicate admin call is executed", Rule::CallsOnce, Mode::Handoff, &[admin_calls::NAME]),
    mutant("basis from an uncommitted permit (P1)", Rule::CommittedPermit, Mode::Observers, &[permits::NAME]),
    mutant("read from applied state (R1, F1)", Rule::ReadsWait, Mode::Generic, &[linearizability::NAME]),
    mutant("leader without quorum contact does not step down (F3)", Rule::Resign, Mode::Deaf, &[availability::NAME]),
    mutant("leader without a lease does not step down (F3)", Rule::LeaseResign, Mode::Deaf, &[availability::NAME]),
    mutant("a failed candidate is permitted forever (P2)", Rule::FailedLast, Mode::Deaf, &[availability::NAME]),
    mutant("a leader behind slow links stays (S4)", Rule::SlowLeaderMoves, Mode::SlowLinks, &[slow_links::MOVES]),
    mutant("a shared fault moves the leader (S4)", Rule::SlowLinkWitness, Mode::SlowLinks, &[slow_links::STAYS]),
    mutant("reusable permit (P1)", Rule::PermitOnce, Mode::Observers, &[permits::NAME]),
    mutant(
        "only the leader that entered joint consensus leaves it (M1)",
        Rule::LeaveJoint,
        Mode::Joint,
        &[membership::NAME],
    ),
    mutant(
        "rebuilt directory reuses the epochs after a node's cached copy (M5)",
        Rule::RaisedBeyond,
        Mode::Rebuild,
        &[permits::NAME],
    ),
    mutant("corrupt replica keeps serving (B6)", Rule::DamagedAside, Mode::Damage, &[corrupt_replicas::NAME]),
    mutant("corrupt data is replicated (B6)", Rule::Checksums, Mode::Damage, &[offsets::NAME]),
];

/// Known seeds for the mutants that survive many runs. The search starts there. A stale seed only makes it slower.
const CAUGHT_BY: &[(Rule, u64)] = &[
    (Rule::ContactStamp, 85),
    (Rule::FreshClock, 133),
    (Rule::NewIdAfterLoss, 154),
    (Rule::NoSequenceGap, 256),
    (Rule::MissedLeap, 453),
    (Rule::RenewalConfirmed, 698),
];

/// Simulates one run with `rule` disabled.
#[must_use]
pub fn play(rule: Rule, seed: u64, mode: Mode, lines: Lines) -> Outcome {
    LEFT_OUT.set(Some(rule));
    let outcome = World::<Mutated>::new(seed, mode, lines).run();
    LEFT_OUT.set(None);
    outcome
}

/// The result of testing one mutant.
#[derive(Clone, Debug)]
pub struct Hunt {
    /// The mutant.
    pub mutant: Mutant,
    /// The first run that an expected checker failed.
    pub caught: Option<Outcome>,
    /// Number of earlier runs that other checkers failed.
    pub others: u64,
    /// Number of runs.
    pub runs: u64,
}

/// Runs a mutant seed by seed until an expected checker catches it.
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

/// Tests all mutants on all CPU cores and returns the results in table order. Calls `done` as each one finishes.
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
