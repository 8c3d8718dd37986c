//! Mutants for the simulator are types, never cargo features (features unify into the server).

use std::fmt::Debug;

/// A rule that a mutant can leave out. Each is asked for in one place, or in the few that make it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rule {
    /// V1c: a restarted voter waits F + D, unless the permit is `clear`.
    BootWait,
    /// V1c: an empty memory proves nothing (an `all()` over no leader at all must not pass).
    EmptyMemory,
    /// V1b: every leader ever acknowledged must be over or silent.
    Silence,
    /// V1d: a suspect log does not vote.
    SuspectVeto,
    /// B2: a log that does not reach what its replica reported was put back from an old copy, and is suspect.
    PutBack,
    /// B2: an observer that lost its memory neither votes nor follows until all others answered.
    Forgetful,
    /// V2: granting a vote counts as acknowledging the winner.
    VoteAcknowledges,
    /// V2: the shell reads the clock anew for each event that it hands over.
    FreshClock,
    /// C1: contact is the echoed send stamp, not the time of receipt.
    ContactStamp,
    /// C2: a new leader's first contact is the send time of its vote requests.
    FirstContact,
    /// C2: in a joint membership a majority of both halves must be in contact.
    BothHalves,
    /// W1: nothing counts before its flush.
    FlushBeforeAck,
    /// W3: a key counts as seen only when applied.
    KeysAtApply,
    /// I4: a later run of a named producer fences the older ones.
    LaterRunFences,
    /// I7: keys of the window that are not in memory are looked up before an entry is applied.
    OldKeysAsked,
    /// I8: a void is remembered: later copies of the key are refused.
    VoidsRemembered,
    /// I3: a batch beyond the next sequence is refused.
    NoSequenceGap,
    /// W5: when wall clocks are set, log time goes on as before until an operator accepts the new time.
    OldTimeGoesOn,
    /// W5: what is there when a time that had leapt is accepted ages from then on.
    AgesAnew,
    /// W5: a log that had no leader between a leap and its acceptance ages anew too.
    MissedLeap,
    /// R1, F1: nothing is read before the own no-op is applied and the majority confirmed the read.
    ReadsWait,
    /// F1: the lease is part of the right to serve. (A checker also looks at the right without it.)
    Lease,
    /// F3: a leader without contact or lease resigns.
    Resign,
    /// F3: a leader without a valid lease resigns.
    LeaseResign,
    /// H1, F3: a release is final.
    ReleaseFinal,
    /// P1: a permit elects at most one leader, and only for 5 s.
    PermitOnce,
    /// H1: a planned permit counts only once the leader that is to hand over released its term.
    ReleaseFirst,
    /// P1: permits and their basis are handed out only once they are committed.
    CommittedPermit,
    /// P2: a candidate that failed, resigned or hears nobody comes last.
    FailedLast,
    /// H1: a leader is handed only to a node that is well.
    FitTarget,
    /// H2: publishes are held back for a handoff for a second at most.
    HandoffDeadline,
    /// S4: a leader is moved away from a node whose links are slow.
    SlowLeaderMoves,
    /// S4: a leader's links count as slow only if the followers reach each other well.
    SlowLinkWitness,
    /// Case 10: a copy of an administrator's call that was executed is answered, and not executed again.
    CallsOnce,
    /// L3: a lease is renewed only once a majority confirmed that this observer still leads.
    RenewalConfirmed,
    /// M1: what was hosted on a disk that is gone never comes back under its old replica id.
    NewIdAfterLoss,
    /// S2: a newer incarnation proves the death of an older one only by the same lock on the same boot.
    DeathProof,
    /// S2: the end of a process says nothing of an older one that leads, unless both had the same lock.
    DeathOfOne,
    /// M1: whoever leads a joint membership leaves it, also if an earlier leader entered it.
    LeaveJoint,
    /// M5: a rebuilt directory is raised beyond everything that the lost one may have given out.
    RaisedBeyond,
    /// B6: a replica whose stored records are damaged is set aside.
    DamagedAside,
    /// B6: what fails its checksum is not passed on. The shells test it.
    Checksums,
}

/// Which rules are kept. Production keeps all of them, by construction.
pub trait Policy: Copy + Debug + Default + Send + 'static {
    /// False only in a mutant.
    #[must_use]
    #[inline]
    fn keeps(_rule: Rule) -> bool {
        true
    }
}

/// The rules as written.
#[derive(Clone, Copy, Debug, Default)]
pub struct Production;
impl Policy for Production {}
