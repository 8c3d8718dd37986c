//! Switches for the simulator's mutants, each of which breaks one protocol rule.
//!
//! They exist only in builds with debug assertions. A Cargo feature would not do, because feature unification could
//! build it into a release.

#[cfg(debug_assertions)]
thread_local! {
    static DISABLED: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

/// A rule that a mutant can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rule {
    /// V1c: a restarted voter waits F + D, unless the permit is `clear`.
    BootWait,
    /// V1c: the boot wait applies even if the voter remembers no leader.
    BootWaitWithoutAcks,
    /// V1b: every leader that was acknowledged must have ended or be silent.
    LeaderSilence,
    /// V1d: a suspect log does not vote.
    SuspectVeto,
    /// B2: a log that is shorter than its replica reported was rolled back, and is suspect.
    RollbackDetection,
    /// B2: an observer that lost data neither votes nor follows until all others have answered.
    RejoinBarrier,
    /// V2: granting a vote counts as acknowledging the winner.
    VoteAcknowledges,
    /// V2: the shell reads the clock again for each event.
    ClockPerEvent,
    /// C1: contact is the echoed send stamp, not the time of receipt.
    ContactStamp,
    /// C2: a new leader's first contact is the send time of its vote requests.
    FirstContact,
    /// C2: in a joint membership a majority of both halves must be in contact.
    JointQuorumContact,
    /// W1: nothing is acknowledged before it is flushed.
    FlushBeforeAck,
    /// W3: a key counts as seen only when applied.
    KeysAtApply,
    /// I4: a later session of a named producer fences the earlier ones.
    NewSessionFences,
    /// I7: keys of the window that are not in memory are looked up before an entry is applied.
    KeyIndexLookup,
    /// I7: in a batch that halts keys, no record is stored after a refused one with the same record key.
    RefusalHaltsKey,
    /// I8: a void is remembered: later copies of the key are refused.
    VoidsRemembered,
    /// I3: a batch beyond the next sequence is refused.
    NoSequenceGap,
    /// W5: after a clock jump, log time continues as before until an operator accepts the new time.
    ClockJumpIgnored,
    /// W5: when a clock jump is accepted, expiry restarts for all existing data.
    ExpiryRestarts,
    /// W5: expiry also restarts for a log that had no leader between a clock jump and its acceptance.
    MissedClockJump,
    /// R1, F1: reads wait until the leader's no-op is applied and a majority has confirmed them.
    ReadBarrier,
    /// F1: serving requires a lease. A checker also tests the fence without it.
    Lease,
    /// F3: a leader without contact or lease steps down.
    StepDown,
    /// F3: a leader without a valid lease steps down.
    LeaseStepDown,
    /// H1, F3: a release is final.
    ReleaseFinal,
    /// P1: a permit elects at most one leader, and only for 5 s.
    PermitSingleUse,
    /// H1: a planned permit is valid only after the old leader has released its term.
    ReleaseBeforePermit,
    /// P1: permits and their basis are handed out only once they are committed.
    CommittedPermit,
    /// P2: a candidate that failed, stepped down or hears no quorum is chosen last.
    FailedCandidateLast,
    /// H1: a leadership is handed only to a healthy node.
    HealthyHandoffTarget,
    /// H2: publishes are held back for a handoff for a second at most.
    HandoffDeadline,
    /// S4: a leader is moved away from a node whose links are slow.
    SlowLeaderMoves,
    /// S4: a leader's links count as slow only if the followers reach each other well.
    SlowLinkWitness,
    /// The directory accepts only feature levels that this version supports. Tests disable it to stage an upgrade.
    KnownFeatureLevel,
    /// A retried administrative call is answered without being executed again.
    IdempotentAdminCalls,
    /// A call that reuses an operation ID for another request is refused.
    OperationNamesOneRequest,
    /// W7: a setting that keeps less is enforced only with a plan token, or after a grace period.
    RetentionGracePeriod,
    /// L3: a lease is renewed only once a majority confirmed that this observer still leads.
    RenewalConfirmed,
    /// M1: a replica whose disk was lost never returns under its old ID.
    NewIdAfterLoss,
    /// S2: a newer incarnation proves the death of an older one only if it holds the same lock on the same boot.
    DeathProof,
    /// S2: the exit of a process proves nothing about an older one, unless both held the same lock.
    DeathPerLock,
    /// M1: any leader of a joint membership leaves it, even if an earlier leader entered it.
    LeaveJoint,
    /// M6: a node is forgotten only when it has no replica left.
    ForgetOnlyEmpty,
    /// M5: a rebuilt directory's counters exceed everything that the lost one may have issued.
    RebuildRaisesCounters,
    /// B6: a replica with damaged records is quarantined.
    QuarantineDamaged,
    /// B6: data that fails its checksum is not passed on. The shells check this.
    Checksums,
    /// G6: a partition moves between live members only after its release, or after the revoke timeout.
    ReleaseBeforeGrant,
    /// G5: a member that sends no heartbeat for the session timeout is removed.
    SessionExpiry,
    /// G1: a commit with another epoch than the current claim's is refused.
    GroupFencing,
    /// G2: a commit is answered only once its entry is committed.
    OffsetsAfterCommit,
    /// G2: the committed offset never passes an unacknowledged record.
    OffsetsAckGaps,
    /// G3: a claim is not applied before the reset that its grant names.
    ResetBeforeClaim,
    /// G3: a reset that moves forwards, or skips a record, keeps the other acknowledgements.
    SkipKeepsAcks,
    /// T3: a replica deletes its copy of a record only after the log has recorded the upload.
    UploadBeforeLocalTrim,
    /// T4: a sweep spares the objects of later jobs, which a newer leader may have committed.
    SweepSparesNewer,
    /// T5: a recovered partition skips the offsets that the lost cluster may have used.
    RecoverySkipsOffsets,
    /// T6: a recovered partition has the keys and the voids of its source.
    RecoveryRestoresKeys,
    /// I9: a key whose record may have been lost is never reported as void or unseen.
    LostKeysStayUnknown,
}

impl Rule {
    /// False only in a mutant. In a release build, this is the constant `true`.
    #[must_use]
    #[inline]
    pub fn is_enforced(self) -> bool {
        #[cfg(debug_assertions)]
        if DISABLED.get() == Some(self) {
            return false;
        }
        true
    }

    /// Disables this rule on the current thread until the result is dropped. Only tests and the simulator call it.
    ///
    /// # Panics
    /// In a build without debug assertions.
    pub fn disable(self) -> DisabledRule {
        #[cfg(debug_assertions)]
        DISABLED.set(Some(self));
        assert!(!self.is_enforced(), "mutants need debug assertions: build with `--profile sim`");
        DisabledRule(())
    }
}

/// Enforces the rule again when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct DisabledRule(());

impl Drop for DisabledRule {
    fn drop(&mut self) {
        #[cfg(debug_assertions)]
        DISABLED.set(None);
    }
}
