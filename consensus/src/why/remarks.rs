//! The remarks that accompany an explanation: unhealthy replicas, pins, drains, and problems of the observers.

use quorate_proto::control::{ChangePhase, LogIntegrity, OverloadLevel};
use quorate_proto::time::human_duration;

use super::facts::{ChangeFacts, Facts, ObserverFacts, ProcessState, ReplicaProblem};
use super::state::Runbook;

/// One more sentence, with the page that belongs to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// The sentence.
    pub text: String,
    /// The page to follow, if something is to be done.
    pub runbook: Option<Runbook>,
    /// It says why a leader cannot leave the node that it is to leave.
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
        let text = "it forgets idempotency keys younger than 24 h, because there are too many of them";
        all.push(Remark::with_runbook(text.to_owned(), Runbook::KeyWindowShortened));
    }
    if let Some(overload) =
        facts.leader.as_ref().map(|leader| leader.overload).filter(|overload| *overload > OverloadLevel::None)
    {
        let text = format!("its log is behind: {} is refused until it has caught up", overload.shed_priorities());
        all.push(Remark::with_runbook(text, Runbook::LogBehind));
    }
    if facts.leader.as_ref().is_some_and(|leader| leader.expiry_paused) {
        let text =
            "cluster time leapt: nothing of it is deleted, and no idempotency key expires, until somebody has looked";
        all.push(Remark::with_runbook(text.to_owned(), Runbook::ClockJump));
    }
    let draining = facts.replicas.iter().filter(|replica| replica.draining);
    all.extend(draining.map(|replica| {
        let node = &replica.node;
        Remark::plain(format!("{node} is being drained: it is handed no leader; `quorate node undrain {node}` ends it"))
    }));
    // One that is dead has closed.
    let closing = facts.replicas.iter().filter(|replica| replica.shutting_down && replica.process == ProcessState::Up);
    all.extend(closing.map(|replica| {
        Remark::plain(format!("{} is closing: it hands its leaders over and is handed none", replica.node))
    }));
    if !facts.handoff_blockers.is_empty() {
        let why = facts.handoff_blockers.join("; ");
        let text = format!("its leader is to leave its node, and nobody can take it: {why}");
        all.push(Remark { cannot_leave: true, ..Remark::plain(text) });
    }
    all.extend(facts.change.as_ref().map(change));
    if let Some(place) = &facts.pinned_elsewhere {
        let text = format!(
            "its leader is pinned to {place} and moves there as soon as {place} can take it; `quorate leader unpin {}` \
             leaves the place to the cluster",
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
        ChangePhase::Cancel => "given up",
    };
    let waits = waits_for.as_ref().map(|what| format!(", waits for {what}")).unwrap_or_default();
    let task = task.get();
    Remark::plain(format!(
        "the replica on {from} is being replaced by one on {to}: {phase}{waits} (`quorate task show {task}`)"
    ))
}

/// What is not in order with the observers, and whether the answer is hearsay.
#[must_use]
pub fn observer_remarks(observers: &ObserverFacts) -> Vec<Remark> {
    let mut all = Vec::new();
    if !observers.unreachable.is_empty() {
        let text = format!("{} does not hear {}", observers.responder, observers.unreachable.join(" and "));
        all.push(Remark::with_runbook(text, Runbook::ObserversLost));
    }
    if observers.directory_empty && !observers.nodes_ahead.is_empty() && !observers.lost_directory() {
        all.push(Remark::plain(format!("{} has not caught up with the directory yet: ask again", observers.responder)));
    } else if !observers.nodes_ahead.is_empty() {
        let by = observers.nodes_ahead.join(" and ");
        let text = if observers.directory_empty {
            format!(
                "the observers lost their directory, {by} keep it: nothing is served until it is rebuilt, \
                 `quorate observer rebuild --from-nodes`"
            )
        } else {
            format!(
                "the observers have an old copy of their directory, {by} keep a newer one: these nodes are not taken in \
                 until the observers have it too; start an observer that has, or set the old copies aside and rebuild it"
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
        let text = format!("{name} does not vote until it has caught up, {why}{rejoins}");
        let runbook =
            if observers.lacks_trusted_majority() { Runbook::ObserversRebuild } else { Runbook::ObserversLost };
        all.push(Remark::with_runbook(text, runbook));
    }
    for name in &observers.damaged_logs {
        let text = format!(
            "the write-ahead log of {name} is damaged: it decides as before, and its log grows until it begins anew"
        );
        all.push(Remark::with_runbook(text, Runbook::ObserversLost));
    }
    if !observers.is_leader {
        let text = format!("{} does not lead the observers: this is what it heard itself", observers.responder);
        all.push(Remark::plain(text));
    }
    all
}

/// What is wrong with a replica, in words.
fn describe(node: &str, problem: &ReplicaProblem) -> String {
    match problem {
        ReplicaProblem::Lost => {
            let next = "a new one takes its place after 30 s, once all others are healthy and one of them leads";
            format!("the replica on {node} is lost with its disk; {next}")
        }
        ReplicaProblem::EmptyDisk => {
            format!("{node} runs with an empty disk and is not taken in: is the one that it had mounted?")
        }
        ReplicaProblem::Dead(how) if how.is_empty() => format!("{node} is down: its process is dead"),
        ReplicaProblem::Dead(how) => format!("{node} is down: its process is dead ({how})"),
        ReplicaProblem::WalFailed => {
            format!("{node} is down: it left with status 74, its disk cannot be trusted, and is not started again")
        }
        ReplicaProblem::Silent(duration) => format!("{node} is silent: not heard for {}", human_duration(*duration)),
        ReplicaProblem::Disconnected => format!("{node} has no session with this observer"),
        ReplicaProblem::DiskFailed => {
            format!("the write-ahead log of {node} is damaged: the node leads nothing until it is started again")
        }
        ReplicaProblem::DiskStalled(age) => {
            format!("the disk of {node} hangs: a flush is {} old", human_duration(*age))
        }
        ReplicaProblem::NoReport => format!("{node} is up and does not report its replica"),
        ReplicaProblem::Quarantined => format!("the replica on {node} is set aside: its data cannot be trusted"),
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
