//! The rejoin barrier: an observer whose log may have lost entries does not vote until all other observers have
//! acknowledged its current process (protocol B2, M1).
//!
//! A process is identified by observer, incarnation and disk. In every round, each observer gossips the end of its log
//! and the processes that it has heard from. Gossip that names this process was therefore created after the process
//! started, and counts as an acknowledgement. The replica acts on the result.
//!
//! On the other side, an observer that hears of a new process with an untrusted log first discards everything that
//! this peer acknowledged before. Only then does it name the process in its own gossip.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::replica::BOOTSTRAP_INDEX;
use quorate_proto::control::{LastHeard, LogIntegrity, ObserverIncarnation, RejoinInfo};
use quorate_proto::ids::{LogIndex, NodeId, Term};
use quorate_proto::time::{human_duration, BootTime};

use crate::observer::config::{replica_of, ObserverConfig};
use crate::observer::context::{Context, SharedState};
use crate::observer::effect::ObserverEffect;

/// Gossip that is older than this many rounds does not count.
const MAX_AGE_ROUNDS: u32 = 10;
/// Interval between log lines about what the barrier waits for.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The latest gossip of another observer.
#[derive(Clone, Debug)]
struct PeerStatus {
    process: ObserverIncarnation,
    integrity: LogIntegrity,
    term: Term,
    last_entry: (Term, LogIndex),
    /// The processes that the peer has heard from.
    acknowledged: Vec<ObserverIncarnation>,
    received: BootTime,
}

/// What the peers' states allow.
enum Decision {
    /// All other logs are intact: catch up from their leader.
    Rejoin,
    /// No observer has ever had a log: begin a new one.
    Bootstrap,
    /// All logs are known: elect the longest.
    RecoverFromAll,
    /// Nothing yet, for this reason.
    Wait(String),
}

/// The integrity of this observer's log, and what its peers report about theirs.
#[derive(Debug)]
pub struct RejoinBarrier {
    integrity: LogIntegrity,
    peers: BTreeMap<NodeId, PeerStatus>,
    last_report: Option<BootTime>,
    history_start: BootTime,
}

impl RejoinBarrier {
    pub fn new(integrity: LogIntegrity, now: BootTime) -> Self {
        Self { integrity, peers: BTreeMap::new(), last_report: None, history_start: now }
    }

    pub fn integrity(&self) -> LogIntegrity {
        self.integrity
    }

    /// Leases and permits that were granted before this time may be unknown to this observer (protocol M5).
    pub fn history_start(&self) -> BootTime {
        self.history_start
    }

    /// This observer's part of the gossip.
    pub fn own_status(&self, state: &SharedState) -> RejoinInfo {
        let (term, last) = state.log.replica().rejoin_position();
        RejoinInfo { disk: state.cfg.disk, term, last, heard: self.peers.values().map(|peer| peer.process).collect() }
    }

    /// Records a peer's gossip. Returns `false` if it is stale, or if it forces this observer to restart.
    pub fn on_gossip(&mut self, ctx: &mut Context<'_>, gossip: &LastHeard) -> bool {
        let (info, status, now) = (&gossip.observer, &gossip.rejoin, ctx.now);
        let process = ObserverIncarnation { node: info.node, incarnation: info.incarnation, disk: status.disk };
        let known = self.peers.get(&process.node).map(|peer| peer.process);
        // The peer raises its incarnation when it finds the known process in this observer's gossip.
        if known.is_some_and(|known| supersedes(known, process)) {
            return false;
        }
        if info.log_integrity != LogIntegrity::Intact && known != Some(process) {
            ctx.with_replica(|replica, fx| {
                replica.on_peer_data_loss(now, replica_of(process.node), process.incarnation, fx)
            });
        }
        let peer = PeerStatus {
            process,
            integrity: info.log_integrity,
            term: status.term,
            last_entry: status.last,
            acknowledged: status.heard.clone(),
            received: now,
        };
        self.peers.insert(process.node, peer);
        let me = own_process(&ctx.cfg);
        let Some(newer) = status.heard.iter().find(|known| known.node == me.node && supersedes(**known, me)) else {
            return true;
        };
        // Peers ignore this incarnation. If the log looked intact, the disk was rolled back and cannot be trusted.
        let looked_intact = !ctx.log.replica().is_suspect();
        let suspect_reason =
            looked_intact.then(|| "the other observers know a newer incarnation of this observer".to_owned());
        ctx.stop(ObserverEffect::Restart { above_incarnation: newer.incarnation, suspect_reason });
        false
    }

    /// Passes the current decision to the replica. If this returns `true`, the caller must execute the replica's
    /// effects and then call [`Self::report_progress`].
    pub fn advance(&mut self, ctx: &mut Context<'_>) -> bool {
        if self.integrity == LogIntegrity::Intact {
            return false;
        }
        if !ctx.log.replica().is_suspect() {
            self.complete(ctx);
            return false;
        }
        let now = ctx.now;
        let term = self.peers.values().map(|peer| peer.term).max().unwrap_or_default();
        match self.decide(ctx, now) {
            Decision::Rejoin => {
                let last = self.peers.values().map(|peer| peer.last_entry).max().unwrap_or_default();
                ctx.with_replica(|replica, _| replica.rejoin(term.max(Term(1)), last));
            }
            Decision::Bootstrap => ctx.with_replica(|replica, fx| replica.start_new_group(now, term, fx)),
            Decision::RecoverFromAll => {
                // Ties go to the highest node ID, so that all observers choose the same log.
                let own = (ctx.log.replica().rejoin_position().1, ctx.cfg.node());
                let (last, node) = self.peers.values().map(|p| (p.last_entry, p.process.node)).fold(own, Ord::max);
                ctx.with_replica(|replica, fx| replica.start_group_recovery(now, term, (replica_of(node), last), fx));
            }
            Decision::Wait(_) => ctx.with_replica(|replica, _| replica.cancel_group_recovery()),
        }
        true
    }

    /// Lifts the barrier if the replica trusts its log again. Otherwise reports what it waits for.
    pub fn report_progress(&mut self, ctx: &mut Context<'_>) {
        if !ctx.log.replica().is_suspect() {
            self.complete(ctx);
        } else if self.last_report.is_none_or(|at| ctx.now.since(at) >= REPORT_INTERVAL) {
            self.last_report = Some(ctx.now);
            let text = format!("this observer does not vote: {}", self.waits_for(ctx, ctx.now));
            ctx.emit(ObserverEffect::RejoinStatus { integrity: self.integrity, text });
        }
    }

    fn complete(&mut self, ctx: &mut Context<'_>) {
        let before = std::mem::replace(&mut self.integrity, LogIntegrity::Intact);
        if before == LogIntegrity::Empty {
            self.history_start = ctx.now;
        }
        let text = format!("the log was {} at startup and is trusted again; this observer votes", before.name());
        ctx.emit(ObserverEffect::RejoinStatus { integrity: LogIntegrity::Intact, text });
    }

    /// Describes what the barrier waits for.
    pub fn waits_for(&self, state: &SharedState, now: BootTime) -> String {
        match self.decide(state, now) {
            Decision::Rejoin => "it is catching up with the observer leader".to_owned(),
            Decision::Bootstrap => "no observer has a log, so they bootstrap a new directory".to_owned(),
            Decision::RecoverFromAll => "all logs are known, so the most up-to-date one is elected".to_owned(),
            Decision::Wait(reason) => reason,
        }
    }

    fn decide(&self, state: &SharedState, now: BootTime) -> Decision {
        let (me, max_age) = (own_process(&state.cfg), max_age(&state.cfg));
        let mut peers: Vec<&PeerStatus> = Vec::new();
        for node in state.cfg.members.iter().filter(|node| **node != me.node) {
            match self.peers.get(node).filter(|p| now.since(p.received) <= max_age && p.acknowledged.contains(&me)) {
                Some(peer) => peers.push(peer),
                None => return Decision::Wait(format!("observer {} has not answered", node.get())),
            }
        }
        // Every observer has acknowledged the current process of every other one.
        let mutual =
            peers.iter().all(|a| peers.iter().all(|b| a.process == b.process || a.acknowledged.contains(&b.process)));
        let is_blank = |peer: &&PeerStatus| {
            peer.integrity == LogIntegrity::Empty
                || (peer.integrity == LogIntegrity::Intact && peer.last_entry.1 == BOOTSTRAP_INDEX)
        };
        let has_log = |peer: &&PeerStatus| matches!(peer.integrity, LogIntegrity::Intact | LogIntegrity::Suspect);
        if self.integrity == LogIntegrity::Empty
            && state.log.replica().is_log_empty()
            && mutual
            && peers.iter().all(is_blank)
        {
            return Decision::Bootstrap;
        }
        if !peers.is_empty() && peers.iter().all(|peer| peer.integrity == LogIntegrity::Intact) {
            return Decision::Rejoin;
        }
        if self.integrity == LogIntegrity::Suspect && mutual && peers.iter().all(has_log) {
            return Decision::RecoverFromAll;
        }
        let untrusted = peers.iter().filter(|peer| peer.integrity != LogIntegrity::Intact);
        let untrusted: Vec<String> =
            untrusted.map(|peer| format!("{} ({})", peer.process.node.get(), peer.integrity.name())).collect();
        if untrusted.is_empty() || !mutual {
            return Decision::Wait("the other observers have not all acknowledged each other".to_owned());
        }
        Decision::Wait(format!(
            "the logs of observers {} are untrusted too, so the committed state is unknown (all \
             answered within {}); see docs/runbooks/observers-rebuild.md",
            untrusted.join(", "),
            human_duration(max_age)
        ))
    }

    /// The observers whose log is untrusted, among this one and the peers with recent gossip.
    pub fn untrusted_observers(&self, state: &SharedState, now: BootTime) -> Vec<(NodeId, LogIntegrity)> {
        let own = std::iter::once((state.cfg.node(), self.integrity));
        let peers = self.peers.values().filter(|peer| now.since(peer.received) <= max_age(&state.cfg));
        let all = own.chain(peers.map(|peer| (peer.process.node, peer.integrity)));
        all.filter(|(_, integrity)| *integrity != LogIntegrity::Intact).collect()
    }
}

fn own_process(cfg: &ObserverConfig) -> ObserverIncarnation {
    ObserverIncarnation { node: cfg.node(), incarnation: cfg.incarnation(), disk: cfg.disk }
}

fn max_age(cfg: &ObserverConfig) -> Duration {
    cfg.timing.arbiter_tick * MAX_AGE_ROUNDS
}

/// Whether the `known` process of an observer has a higher incarnation than `other`, or the same one on another disk.
fn supersedes(known: ObserverIncarnation, other: ObserverIncarnation) -> bool {
    known.incarnation > other.incarnation || (known.incarnation == other.incarnation && known.disk != other.disk)
}
