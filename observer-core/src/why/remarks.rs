//! The remarks that accompany an explanation: unhealthy replicas, pins, drains, and problems of the observers.

use quorate_consensus::runbook::Runbook;
use quorate_proto::control::{ChangePhase, LogIntegrity, OverloadLevel};
use quorate_proto::time::human_duration;

use super::facts::{ChangeFacts, Facts, ObserverFacts, ProcessState, ReplicaProblem};

/// An additional finding, with its runbook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// The finding, in lower case and without a final period.
    pub text: String,
    /// The runbook to follow, if action is needed.
    pub runbook: Option<Runbook>,
    /// The remark explains why a leader cannot be moved off its node.
    pub cannot_leave: bool,
}

impl Remark {
    fn plain(text: String) -> Self {
        Self { text, runbook: None, cannot_leave: false }
    }

    fn with_runbook(text: String, runbook: Runbook) -> Self {
        Self { runbook: Some(runbook), ..Self::plain(text) }
    }

    pub(crate) fn duplicate_node(name: &str, id: u64, running: &str, refused: &str) -> Self {
        Self::plain(format!(
            "two processes claim node {id} ({name}): the one at {running} runs, and the one at {refused} is refused; \
             stop the second, or give it its own node ID and an empty data directory"
        ))
    }

    pub(crate) fn wrong_object_store(what: &str) -> Self {
        let text = format!("tiered storage: {what}, so as a leader it neither uploads nor reads objects");
        Self::with_runbook(text, Runbook::ObjectStoreUnavailable)
    }

    pub(crate) fn connection_limit(name: &str, limit: u64) -> Self {
        let text = format!(
            "{name} has reached its limit of {limit} client connections (half of its limit on open file descriptors) \
             and is closing connections"
        );
        Self::with_runbook(text, Runbook::ConnectionLimit)
    }
}

/// All remarks, in the order of the replicas.
pub(super) fn remarks(facts: &Facts) -> Vec<Remark> {
    let mut all: Vec<Remark> = facts
        .replicas
        .iter()
        .filter_map(|replica| {
            let problem = replica.problem()?;
            Some(Remark::with_runbook(describe(&replica.node, &problem), problem.runbook()))
        })
        .collect();
    if facts.leader.as_ref().is_some_and(|leader| leader.key_window_shortened) {
        let text = "idempotency keys expire before 24 h, because there are too many of them";
        all.push(Remark::with_runbook(text.to_owned(), Runbook::KeyWindowShortened));
    }
    if let Some(overload) =
        facts.leader.as_ref().map(|leader| leader.overload).filter(|overload| *overload > OverloadLevel::None)
    {
        let text = format!("the leader's log is behind: {} is refused until it catches up", overload.shed_priorities());
        all.push(Remark::with_runbook(text, Runbook::LogBehind));
    }
    if facts.leader.as_ref().is_some_and(|leader| leader.expiry_paused) {
        let text = "cluster time jumped: retention and key expiry are paused until an operator accepts the new time";
        all.push(Remark::with_runbook(text.to_owned(), Runbook::ClockJump));
    }
    if let Some((error, runbook)) = facts.leader.as_ref().and_then(|leader| leader.tiering_error.as_ref()) {
        all.push(Remark::with_runbook(format!("tiered storage: {error}"), *runbook));
    }
    let draining = facts.replicas.iter().filter(|replica| replica.draining);
    all.extend(draining.map(|replica| {
        let node = &replica.node;
        Remark::plain(format!("{node} is being drained: it gets no leaders until `quorate node undrain {node}`"))
    }));
    // A dead node has finished shutting down.
    let closing = facts.replicas.iter().filter(|replica| replica.shutting_down && replica.process == ProcessState::Up);
    all.extend(
        closing.map(|replica| Remark::plain(format!("{} is shutting down and handing off its leaders", replica.node))),
    );
    if !facts.handoff_blockers.is_empty() {
        let why = facts.handoff_blockers.join("; ");
        let text = format!("the leader must leave its node, but no replica can take over: {why}");
        all.push(Remark { cannot_leave: true, ..Remark::plain(text) });
    }
    all.extend(facts.change.as_ref().map(change));
    if let Some(place) = &facts.pinned_elsewhere {
        let text = format!(
            "the leader is pinned to {place} and moves there as soon as {place} is eligible; `quorate leader unpin {}` \
             removes the pin",
            facts.partition
        );
        all.push(Remark::plain(text));
    }
    all
}

fn change(change: &ChangeFacts) -> Remark {
    let ChangeFacts { task, from, to, phase, waits_for } = change;
    let phase = match phase {
        ChangePhase::Learn => "learning",
        ChangePhase::Promote => "being promoted",
        ChangePhase::Cancel => "being cancelled",
    };
    let waits = waits_for.as_ref().map(|what| format!(", waits for {what}")).unwrap_or_default();
    let task = task.get();
    Remark::plain(format!(
        "the replica on {from} is being replaced by one on {to}: {phase}{waits} (`quorate task show {task}`)"
    ))
}

/// Remarks about the observers' problems, and about whether the answer is authoritative.
#[must_use]
pub fn observer_remarks(observers: &ObserverFacts) -> Vec<Remark> {
    let mut all = Vec::new();
    if !observers.unreachable.is_empty() {
        let text = format!("{} cannot reach {}", observers.responder, observers.unreachable.join(" and "));
        all.push(Remark::with_runbook(text, Runbook::ObserversLost));
    }
    if observers.directory_empty && !observers.nodes_ahead.is_empty() && !observers.lost_directory() {
        all.push(Remark::plain(format!("{} has not caught up with the directory yet: try again", observers.responder)));
    } else if !observers.nodes_ahead.is_empty() {
        let by = observers.nodes_ahead.join(" and ");
        let text = if observers.directory_empty {
            format!(
                "the observers lost their directory; there are copies on {by}; nothing is served until you run \
                 `quorate observer rebuild --from-nodes`"
            )
        } else {
            format!(
                "the observers have an old copy of their directory; there is a newer one on {by}, so these nodes \
                 cannot register; start an observer that has the newer one, or move the old copies aside and rebuild it"
            )
        };
        all.push(Remark::with_runbook(text, Runbook::ObserversRebuild));
    }
    for (name, integrity) in &observers.untrusted_logs {
        let why = match integrity {
            LogIntegrity::Empty => "its disk is empty",
            LogIntegrity::Lost => "its log is lost",
            LogIntegrity::Suspect | LogIntegrity::Intact => "its log may have lost flushed entries",
        };
        let rejoins = match &observers.waits_for {
            Some(what) if *name == observers.responder => format!("; {what}"),
            _ => String::new(),
        };
        let text = format!("{name} does not vote until it has caught up, because {why}{rejoins}");
        let runbook =
            if observers.lacks_trusted_majority() { Runbook::ObserversRebuild } else { Runbook::ObserversLost };
        all.push(Remark::with_runbook(text, runbook));
    }
    for name in &observers.damaged_logs {
        let text = format!(
            "the write-ahead log of {name} is damaged: the observer still works, but its log grows until you reset it"
        );
        all.push(Remark::with_runbook(text, Runbook::ObserversLost));
    }
    if !observers.is_leader {
        let text = format!("{} does not lead the observers, so this answer is not authoritative", observers.responder);
        all.push(Remark::plain(text));
    }
    all
}

/// Describes a replica's problem.
fn describe(node: &str, problem: &ReplicaProblem) -> String {
    match problem {
        ReplicaProblem::Lost => {
            let next = "it is replaced after 30 s, once the others are healthy and have a leader";
            format!("the replica on {node} is lost with its disk; {next}")
        }
        ReplicaProblem::EmptyDisk => {
            format!("{node} has an empty disk and cannot register: check that its data disk is mounted")
        }
        ReplicaProblem::Dead(how) if how.is_empty() => format!("{node} is down: its process is dead"),
        ReplicaProblem::Dead(how) => format!("{node} is down: its process is dead ({how})"),
        ReplicaProblem::WalFailed => {
            format!("{node} is down: it exited with status 74 after a disk error, and is not restarted")
        }
        ReplicaProblem::Silent(duration) => format!("{node} is silent: no heartbeat for {}", human_duration(*duration)),
        ReplicaProblem::Disconnected => format!("{node} has no session with this observer"),
        ReplicaProblem::DiskFailed => {
            format!("the write-ahead log of {node} is damaged: the node cannot lead until it is restarted")
        }
        ReplicaProblem::DiskStalled(age) => {
            format!("the disk of {node} is stalled: a flush has been pending for {}", human_duration(*age))
        }
        ReplicaProblem::NoReport => format!("{node} is up but does not report its replica"),
        ReplicaProblem::Quarantined => format!("the replica on {node} is quarantined: its data cannot be trusted"),
        ReplicaProblem::SuspectLog => {
            format!("the log on {node} may have lost flushed records: it does not vote until it has caught up")
        }
        ReplicaProblem::LowDiskSpace(disk_space) => {
            format!("the disk of {node} is {disk_space}: as a leader it refuses every publish")
        }
        ReplicaProblem::SlowLinks => format!("the network links of {node} are slow: leaders are moved away from it"),
        ReplicaProblem::Lagging(lag) => format!("the replica on {node} is {lag} entries behind the leader"),
    }
}
