//! Mutation testing: the production code with one protocol rule disabled. The expected checker must catch each mutant.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Mutex;

use quorate_consensus::rule::Rule;

use crate::checker::delivery::{duplicates, halted_keys, key_outcomes, linearizability, ordering};
use crate::checker::durability::{acknowledged, corrupt_replicas, expiry, majority, tiered_records};
use crate::checker::groups::{commits, delivery, fencing, ownership, resets};
use crate::checker::leadership::{
    fence_window, handoff_target, handoff_timeout, lease_renewals, leases, permits, single_leader,
};
use crate::checker::liveness::{availability, membership, slow_links};
use crate::checker::observers::{admin_calls, directory_agreement, grace_period, placement};
use crate::checker::replication::{leader_completeness, offsets};
use crate::plan::Mode;
use crate::trace::TraceMode;
use crate::world::{RunResult, World};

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
const TWO_LEADERS: &[&str] = &[single_leader::NAME, fence_window::NAME];

const fn mutant(name: &'static str, rule: Rule, mode: Mode, caught_by: &'static [&'static str]) -> Mutant {
    Mutant { name, rule, mode, caught_by }
}

/// All mutants.
pub const MUTANTS: &[Mutant] = &[
    mutant("no silence rule in the vote gate (V1b)", Rule::LeaderSilence, Mode::VoterRestart, TWO_LEADERS),
    mutant("no boot wait (V1c)", Rule::BootWait, Mode::VoterRestart, TWO_LEADERS),
    mutant(
        "boot wait skipped when no leader is remembered (V1c)",
        Rule::BootWaitWithoutAcks,
        Mode::VoterRestart,
        TWO_LEADERS,
    ),
    mutant(
        "replica with a suspect log votes (V1d, B2)",
        Rule::SuspectVeto,
        Mode::TailLoss,
        &[leader_completeness::NAME, acknowledged::NAME, offsets::NAME],
    ),
    mutant(
        "replica rolled back to a disk snapshot votes (B2)",
        Rule::RollbackDetection,
        Mode::DiskRollback,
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
        Rule::RejoinBarrier,
        Mode::ObserverDataLoss,
        &[directory_agreement::NAME, permits::NAME, leases::NAME],
    ),
    mutant("contact counted from the time of receipt (C1)", Rule::ContactStamp, Mode::VoterRestart, TWO_LEADERS),
    mutant("first contact counted from the election (C2)", Rule::FirstContact, Mode::LateWinner, &[fence_window::NAME]),
    mutant("a vote does not count as contact (V2)", Rule::VoteAcknowledges, Mode::LateWinner, &[fence_window::NAME]),
    mutant("clock read once per iteration (V2)", Rule::ClockPerEvent, Mode::Pause, TWO_LEADERS),
    mutant("a newer incarnation is taken as proof of death (S2)", Rule::DeathProof, Mode::ClonedDisk, TWO_LEADERS),
    mutant("a clone's exit is taken as the original's (S2)", Rule::DeathPerLock, Mode::ClonedDisk, TWO_LEADERS),
    mutant("release not final (H1)", Rule::ReleaseFinal, Mode::Generic, TWO_LEADERS),
    mutant(
        "contact with one half of a joint configuration is enough (C2)",
        Rule::JointQuorumContact,
        Mode::JointConsensus,
        TWO_LEADERS,
    ),
    mutant("acknowledge before flush (W1)", Rule::FlushBeforeAck, Mode::Generic, &[majority::NAME, acknowledged::NAME]),
    mutant(
        "key recorded before commit (W3)",
        Rule::KeysAtApply,
        Mode::Generic,
        &[duplicates::NAME, acknowledged::NAME, key_outcomes::NAME],
    ),
    mutant(
        "old keys not looked up (I7)",
        Rule::KeyIndexLookup,
        Mode::Generic,
        &[key_outcomes::NAME, offsets::NAME, duplicates::NAME],
    ),
    mutant("a record passes a refused one (I7)", Rule::RefusalHaltsKey, Mode::Refusals, &[halted_keys::NAME]),
    mutant("voided key not recorded (I8)", Rule::VoidsRemembered, Mode::Generic, &[key_outcomes::NAME]),
    mutant(
        "an earlier producer session is not fenced (I4)",
        Rule::NewSessionFences,
        Mode::Resume,
        &[duplicates::NAME, ordering::NAME],
    ),
    mutant("sequence gap accepted (I3)", Rule::NoSequenceGap, Mode::Generic, &[ordering::NAME, acknowledged::NAME]),
    mutant("log time follows a clock jump (W5)", Rule::ClockJumpIgnored, Mode::ClockJump, &[expiry::NAME]),
    mutant(
        "existing data expires right after a clock jump (W5)",
        Rule::ExpiryRestarts,
        Mode::ClockJump,
        &[expiry::NAME],
    ),
    mutant(
        "a partition that missed a clock jump expires data by it (W5)",
        Rule::MissedClockJump,
        Mode::ClockJump,
        &[expiry::NAME],
    ),
    mutant("lease renewed from memory (L3)", Rule::RenewalConfirmed, Mode::Observers, &[lease_renewals::NAME]),
    mutant("handoff to a paused node (H1)", Rule::HealthyHandoffTarget, Mode::Handoff, &[handoff_target::NAME]),
    mutant("handoff without a timeout (H2)", Rule::HandoffDeadline, Mode::Handoff, &[handoff_timeout::NAME]),
    mutant("a duplicate admin call is executed", Rule::IdempotentAdminCalls, Mode::Handoff, &[admin_calls::NAME]),
    mutant(
        "a reused operation ID makes a call a no-op",
        Rule::OperationNamesOneRequest,
        Mode::Observers,
        &[admin_calls::NAME],
    ),
    mutant(
        "retention shrinks without a grace period (W7)",
        Rule::RetentionGracePeriod,
        Mode::Observers,
        &[grace_period::NAME],
    ),
    mutant("basis from an uncommitted permit (P1)", Rule::CommittedPermit, Mode::Observers, &[permits::NAME]),
    mutant("read from applied state (R1, F1)", Rule::ReadBarrier, Mode::Generic, &[linearizability::NAME]),
    mutant(
        "leader without quorum contact does not step down (F3)",
        Rule::StepDown,
        Mode::OneWayCut,
        &[availability::NAME],
    ),
    mutant(
        "leader without a lease does not step down (F3)",
        Rule::LeaseStepDown,
        Mode::OneWayCut,
        &[availability::NAME],
    ),
    mutant(
        "a failed candidate is permitted forever (P2)",
        Rule::FailedCandidateLast,
        Mode::OneWayCut,
        &[availability::NAME],
    ),
    mutant("a leader behind slow links stays (S4)", Rule::SlowLeaderMoves, Mode::SlowLinks, &[slow_links::MOVES]),
    mutant("a shared fault moves the leader (S4)", Rule::SlowLinkWitness, Mode::SlowLinks, &[slow_links::STAYS]),
    mutant("reusable permit (P1)", Rule::PermitSingleUse, Mode::Observers, &[permits::NAME]),
    mutant(
        "only the leader that entered joint consensus leaves it (M1)",
        Rule::LeaveJoint,
        Mode::JointConsensus,
        &[membership::NAME],
    ),
    mutant(
        "rebuilt directory reuses the epochs after a node's cached copy (M5)",
        Rule::RebuildRaisesCounters,
        Mode::Rebuild,
        &[permits::NAME],
    ),
    mutant("corrupt replica keeps serving (B6)", Rule::QuarantineDamaged, Mode::Corruption, &[corrupt_replicas::NAME]),
    mutant("corrupt data is replicated (B6)", Rule::Checksums, Mode::Corruption, &[offsets::NAME]),
    mutant("a stale member's commit is accepted (G1)", Rule::GroupFencing, Mode::Groups, &[fencing::NAME]),
    mutant("a commit is answered when it is proposed (G2)", Rule::OffsetsAfterCommit, Mode::Groups, &[commits::NAME]),
    mutant("the committed offset jumps over gaps (G2)", Rule::OffsetsAckGaps, Mode::Groups, &[delivery::NAME]),
    mutant("a claim overtakes a reset (G3)", Rule::ResetBeforeClaim, Mode::Groups, &[resets::NAME]),
    mutant("a reset forwards drops acknowledgements (G3)", Rule::SkipKeepsAcks, Mode::Groups, &[resets::NAME]),
    mutant("a silent member is never removed (G5)", Rule::SessionExpiry, Mode::Groups, &[delivery::DRAINS]),
    mutant(
        "a partition is granted before its release (G6)",
        Rule::ReleaseBeforeGrant,
        Mode::Groups,
        &[ownership::NAME],
    ),
    mutant("a node is forgotten before it is empty (M6)", Rule::ForgetOnlyEmpty, Mode::Scaling, &[placement::NAME]),
    mutant(
        "local segments are deleted before their upload (T3)",
        Rule::UploadBeforeLocalTrim,
        Mode::Tiering,
        &[tiered_records::READABLE],
    ),
    mutant(
        "a recovery reuses lost offsets (T5)",
        Rule::RecoverySkipsOffsets,
        Mode::Tiering,
        &[tiered_records::NOT_REUSED],
    ),
    mutant(
        "a recovery forgets the keys (T6)",
        Rule::RecoveryRestoresKeys,
        Mode::Tiering,
        &[key_outcomes::ACROSS_RECOVERY],
    ),
    mutant(
        "a key of a lost record is voided (I9)",
        Rule::LostKeysStayUnknown,
        Mode::Tiering,
        &[key_outcomes::ACROSS_RECOVERY],
    ),
    mutant(
        "a late sweep deletes newer objects (T4)",
        Rule::SweepSparesNewer,
        Mode::Tiering,
        &[tiered_records::READABLE, tiered_records::MANIFEST],
    ),
];

/// Known seeds for the mutants that survive many runs. The search starts there. A stale seed only makes it slower.
const KNOWN_SEEDS: &[(Rule, u64)] = &[
    (Rule::ResetBeforeClaim, 8),
    (Rule::ContactStamp, 85),
    (Rule::ClockPerEvent, 133),
    (Rule::NewIdAfterLoss, 154),
    (Rule::NoSequenceGap, 256),
    (Rule::MissedClockJump, 453),
    (Rule::RenewalConfirmed, 698),
];

/// Simulates one run with `rule` disabled.
#[must_use]
pub fn simulate(rule: Rule, seed: u64, mode: Mode, lines: TraceMode) -> RunResult {
    let _disabled = rule.disable();
    World::new(seed, mode, lines).run()
}

/// The result of testing one mutant.
#[derive(Clone, Debug)]
pub struct MutantResult {
    /// The mutant.
    pub mutant: Mutant,
    /// The first run that an expected checker failed.
    pub caught: Option<RunResult>,
    /// Number of earlier runs that other checkers failed.
    pub other_failures: u64,
    /// Number of runs.
    pub runs: u64,
}

/// Runs a mutant seed by seed until an expected checker catches it.
#[must_use]
pub fn test_mutant(mutant: &Mutant, seeds: Range<u64>) -> MutantResult {
    let (mut others, mut runs) = (0, 0);
    let known = KNOWN_SEEDS.iter().find(|(rule, seed)| *rule == mutant.rule && seeds.contains(seed));
    let first = known.map_or(seeds.start, |(_, seed)| *seed);
    for seed in (first..seeds.end).chain(seeds.start..first) {
        let outcome = simulate(mutant.rule, seed, mutant.mode, TraceMode::Off);
        runs += 1;
        match &outcome.violation {
            Some(violation) if mutant.caught_by.contains(&violation.checker) => {
                return MutantResult { mutant: *mutant, caught: Some(outcome), other_failures: others, runs };
            }
            Some(_) => others += 1,
            None => {}
        }
    }
    MutantResult { mutant: *mutant, caught: None, other_failures: others, runs }
}

/// Tests all mutants on all CPU cores and returns the results in table order. Calls `done` as each one finishes.
pub fn test_all_mutants(seeds: &Range<u64>, done: impl Fn(&MutantResult) + Sync) -> Vec<MutantResult> {
    let next = AtomicU64::new(0);
    let results = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| loop {
                let index = usize::try_from(next.fetch_add(1, Ordering::Relaxed)).expect("fits");
                let Some(mutant) = MUTANTS.get(index) else { return };
                let result = test_mutant(mutant, seeds.clone());
                done(&result);
                results.lock().expect("no thread panics while it holds the list").push((index, result));
            });
        }
    });
    let mut results = results.into_inner().expect("all threads ended");
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
