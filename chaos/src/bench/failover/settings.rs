//! The parameters of `bench failover`. Network and disk faults are left to the drills of `quorate chaos`.

/// The fault to measure. All of them act on processes of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL of the leader's node process. Its supervisor reports the exit.
    Kill,
    /// SIGKILL of the leader's node process and its supervisor.
    KillWithSupervisor,
    /// SIGKILL of the leader's node process and of the observer leader at the same time.
    KillWithObserverLeader,
    /// SIGKILL of the observer leader.
    ObserverLeader,
    /// SIGKILL of an observer that is a follower.
    Observer,
    /// SIGSTOP of the leader's node process and its supervisor, until the gap has ended.
    Pause,
    /// A planned handoff to the next replica (protocol H1).
    Handoff,
}

impl Fault {
    /// The name on the command line and in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::KillWithSupervisor => "kill-with-supervisor",
            Self::KillWithObserverLeader => "kill-with-observer-leader",
            Self::ObserverLeader => "observer-leader",
            Self::Observer => "observer",
            Self::Pause => "pause",
            Self::Handoff => "handoff",
        }
    }

    /// Whether the measured partitions get a new leader.
    pub(super) fn moves_leader(self) -> bool {
        !matches!(self, Self::ObserverLeader | Self::Observer)
    }

    pub(super) fn kills(self) -> bool {
        !matches!(self, Self::Pause | Self::Handoff)
    }

    /// Whether the leader's supervisor survives and restarts the node.
    pub(super) fn restarts_leader(self) -> bool {
        matches!(self, Self::Kill | Self::KillWithObserverLeader)
    }
}

/// Parameters of the failover benchmark.
#[derive(Clone, Debug)]
pub struct FailoverSettings {
    /// The fault to inject.
    pub fault: Fault,
    /// Number of faults.
    pub repeat: u32,
    /// Partitions that each fault hits. The longest of their gaps is reported.
    pub partitions: u32,
    /// Records per second, over all partitions.
    pub rate: f64,
    /// Payload size in bytes.
    pub size: usize,
}

impl FailoverSettings {
    /// One partition, and 500 records of 200 bytes per second.
    #[must_use]
    pub fn new(fault: Fault, repeat: u32) -> Self {
        Self { fault, repeat, partitions: 1, rate: 500.0, size: 200 }
    }
}
