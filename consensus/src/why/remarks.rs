//! The remarks that accompany an explanation: unhealthy replicas, pins, drains, and problems of the observers.

use quorate_proto::control::{ChangePhase, Memory, Strain};
use quorate_proto::time::spoken;

use super::facts::{Ailment, ChangeFacts, Facts, Observers, Process};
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

    fn with_page(text: String, runbook: Runbook) -> Self {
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
        Self::with_page(text, Runbook::ConnectionLimit)
    }
}

/// All remarks, in the order of the replicas.
pub(super) fn remarks(facts: &Facts) -> Vec<Remark> {
    let mut all: Vec<Remark> = facts
        .replicas
        .iter()
        .filter_map(|replica| {
            let ailment = replica.ailment()?;
            Some(Remark::with_page(describe(&replica.node, &ailment), ailment.runbook()))
        })
        .collect();
    if facts.leader.as_ref().is_some_and(|leader| leader.keys_short) {
        let text = "it forgets idempotency keys younger than 24 h, because there are too many of them";
        all.push(Remark::with_page(text.to_owned(), Runbook::KeysShort));
    }
    if let Some(strain) = facts.leader.as_ref().map(|leader| leader.strain).filter(|strain| *strain > Strain::None) {
        let text = format!("its log is behind: {} is refused until it has caught up", strain.refused());
        all.push(Remark::with_page(text, Runbook::LogBehind));
    }
    if facts.leader.as_ref().is_some_and(|leader| leader.ageing_stopped) {
        let text =
            "cluster time leapt: nothing of it is deleted, and no idempotency key expires, until somebody has looked";
        all.push(Remark::with_page(text.to_owned(), Runbook::TimeLeap));
    }
    let draining = facts.replicas.iter().filter(|replica| replica.draining);
    all.extend(draining.map(|replica| {
        let node = &replica.node;
        Remark::plain(format!("{node} is being drained: it is handed no leader; `quorate node undrain {node}` ends it"))
    }));
    // One that is dead has closed.
    let closing = facts.replicas.iter().filter(|replica| replica.closing && replica.process == Process::Up);
    all.extend(closing.map(|replica| {
        Remark::plain(format!("{} is closing: it hands its leaders over and is handed none", replica.node))
    }));
    if !facts.stays.is_empty() {
        let why = facts.stays.join("; ");
        let text = format!("its leader is to leave its node, and nobody can take it: {why}");
        all.push(Remark { cannot_leave: true, ..Remark::plain(text) });
    }
    all.extend(facts.change.as_ref().map(change));
    if let Some(place) = &facts.misplaced {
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
pub fn of_observers(observers: &Observers) -> Vec<Remark> {
    let mut all = Vec::new();
    if !observers.unheard.is_empty() {
        let text = format!("{} does not hear {}", observers.asked, observers.unheard.join(" and "));
        all.push(Remark::with_page(text, Runbook::ObserversLost));
    }
    if observers.blank && !observers.know_more.is_empty() && !observers.lost_directory() {
        all.push(Remark::plain(format!("{} has not caught up with the directory yet: ask again", observers.asked)));
    } else if !observers.know_more.is_empty() {
        let by = observers.know_more.join(" and ");
        let text = if observers.blank {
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
        all.push(Remark::with_page(text, Runbook::ObserversRebuild));
    }
    for (name, memory) in &observers.forgetful {
        let why = match memory {
            Memory::Empty => "its disk is empty",
            Memory::Lost => "its log is lost",
            Memory::Suspect | Memory::Sound => "its log may have lost flushed entries",
        };
        let rejoins = match &observers.waits_for {
            Some(what) if *name == observers.asked => format!("; {what}"),
            _ => String::new(),
        };
        let text = format!("{name} does not vote until it has caught up, {why}{rejoins}");
        let page = if observers.too_many_forgot() { Runbook::ObserversRebuild } else { Runbook::ObserversLost };
        all.push(Remark::with_page(text, page));
    }
    for name in &observers.damaged {
        let text = format!(
            "the write-ahead log of {name} is damaged: it decides as before, and its log grows until it begins anew"
        );
        all.push(Remark::with_page(text, Runbook::ObserversLost));
    }
    if !observers.leads {
        let text = format!("{} does not lead the observers: this is what it heard itself", observers.asked);
        all.push(Remark::plain(text));
    }
    all
}

/// What is wrong with a replica, in words.
fn describe(node: &str, ailment: &Ailment) -> String {
    match ailment {
        Ailment::Lost => {
            let next = "a new one takes its place after 30 s, once all others are healthy and one of them leads";
            format!("the replica on {node} is lost with its disk; {next}")
        }
        Ailment::Emptied => {
            format!("{node} runs with an empty disk and is not taken in: is the one that it had mounted?")
        }
        Ailment::Dead(how) if how.is_empty() => format!("{node} is down: its process is dead"),
        Ailment::Dead(how) => format!("{node} is down: its process is dead ({how})"),
        Ailment::Poisoned => {
            format!("{node} is down: it left with status 74, its disk cannot be trusted, and is not started again")
        }
        Ailment::Silent(span) => format!("{node} is silent: not heard for {}", spoken(*span)),
        Ailment::Unconnected => format!("{node} has no session with this observer"),
        Ailment::DiskFailed => {
            format!("the write-ahead log of {node} is damaged: the node leads nothing until it is started again")
        }
        Ailment::DiskStalled(age) => format!("the disk of {node} hangs: a flush is {} old", spoken(*age)),
        Ailment::NoReport => format!("{node} is up and does not report its replica"),
        Ailment::Quarantined => format!("the replica on {node} is set aside: its data cannot be trusted"),
        Ailment::SuspectLog => {
            format!("the log on {node} may have lost flushed records: it does not vote until it has caught up")
        }
        Ailment::NoRoom(room) => format!("the disk of {node} is {room}: as a leader it refuses every publish"),
        Ailment::SlowLinks => format!("the network links of {node} are slow: leaders are moved away from it"),
        Ailment::Lagging(lag) => format!("the replica on {node} is {lag} entries behind the leader"),
    }
}
