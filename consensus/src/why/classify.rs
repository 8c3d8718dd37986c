//! Classifies the [`Facts`] of a partition as one [`State`].

use std::time::Duration;

use quorate_proto::control::Room;

use super::facts::{Ailment, Facts, LeaderFacts, Process, ReplicaFacts, Verdict};
use super::state::State;

/// How long the partition has been available, or unavailable.
pub(super) fn since(facts: &Facts, state: State) -> Option<Duration> {
    if state == State::Slow {
        return None;
    }
    if state.is_serving() {
        return facts.leader.as_ref().and_then(|leader| leader.since).map(|(span, _)| span);
    }
    if matches!(state, State::Stalled | State::StorageFull) {
        return facts.leader.as_ref().and_then(LeaderFacts::current_stall).map(|stall| stall.duration);
    }
    let lost = match &facts.health {
        Verdict::Leaderless { since, .. } => Some(*since),
        _ => None,
    };
    match (facts.last_served, lost) {
        // The last report of serving can be up to one heartbeat older than the failure.
        (Some(served), Some(lost)) if served.saturating_sub(lost) <= facts.bounds.heartbeat => Some(served.min(lost)),
        (served, lost) => served.or(lost),
    }
}

/// The state of the partition. The first matching rule wins.
#[must_use]
pub fn state_of(facts: &Facts) -> State {
    let led = facts.leader.as_ref();
    // A report counts only while its node is connected, because the connection breaks before the cause is known.
    let there = led.is_some_and(|leader| {
        facts.replicas.iter().any(|replica| replica.node == leader.node && replica.process == Process::Up)
    });
    let serving = led.is_some_and(|leader| leader.serving) && there;
    let blocked = led.filter(|_| serving).and_then(|leader| blocked(facts, leader));
    if let Some(state) = blocked.filter(|_| facts.health == Verdict::Led) {
        return state;
    }
    if !facts.observers.have_majority() {
        return if serving { State::ServingWithoutObservers } else { State::ObserversWithoutMajority };
    }
    if let Some(handoff) = &facts.handoff {
        if serving && !handoff.released {
            return State::HandingOver;
        }
        if !serving && handoff.released {
            return State::HandoffReleased;
        }
    }
    match &facts.health {
        Verdict::Led if !there => State::HolderUnheard,
        Verdict::Led if !serving => State::Elected,
        Verdict::Led if led.is_some_and(|leader| leader.is_overloaded() || leader.recent_stall().is_some()) => {
            State::Slow
        }
        Verdict::Led if facts.replicas.iter().any(|replica| replica.ailment().is_some()) => State::ServingDegraded,
        Verdict::Led => State::Serving,
        Verdict::New => State::New,
        Verdict::Unknown { .. } => State::HolderUnheard,
        Verdict::Leaderless { .. } => leaderless(facts),
    }
}

/// Why a serving leader acknowledges nothing, if that is the case.
fn blocked(facts: &Facts, leader: &LeaderFacts) -> Option<State> {
    let own_disk = facts.replicas.iter().any(|replica| replica.node == leader.node && replica.room != Room::Ample);
    let with_space = facts.replicas.iter().filter(|replica| replica.room != Room::Full).count();
    if own_disk || with_space < facts.majority {
        return Some(State::StorageFull);
    }
    leader.current_stall().map(|_| State::Stalled)
}

/// Whether the missing replicas have had enough time to return by themselves (B2).
pub(super) fn is_late(facts: &Facts) -> bool {
    let known = facts.stuck.or_else(|| since(facts, State::NoMajority));
    known.is_some_and(|span| span >= facts.bounds.operator)
}

fn leaderless(facts: &Facts) -> State {
    let sound = facts.replicas.iter().filter(|replica| replica.is_sound()).count();
    if sound < facts.majority {
        // A replica with a suspect log is up but refuses to vote (B2).
        let suspect = facts.replicas.iter().any(|replica| {
            matches!(
                replica.ailment(),
                Some(Ailment::SuspectLog | Ailment::Quarantined | Ailment::Lost | Ailment::Emptied)
            )
        });
        if facts.all_logs {
            return State::FullAttendance;
        }
        return match (suspect, is_late(facts)) {
            (true, true) => State::NeedsOperator,
            (true, false) => State::SuspectLogs,
            (false, _) => State::NoMajority,
        };
    }
    if facts.permit.is_some() {
        return State::Electing;
    }
    // Only a follower gets a permit. A replica that still reports itself as leader must step down first.
    let able = |replica: &&ReplicaFacts| replica.is_sound() && replica.report.is_some_and(|report| !report.leads);
    if facts.replicas.iter().any(|replica| able(&replica)) {
        State::Leaderless
    } else {
        State::NoCandidate
    }
}
