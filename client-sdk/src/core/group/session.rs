//! The member's session with the observer leader (protocol G5).
//!
//! Closing the stream to the leader removes the member. So a silent stream stays open while other observers are tried,
//! and is closed only after a newer one has been answered.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::groups::{HEARTBEAT_INTERVAL, SESSION_TIMEOUT};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::context::Context;
use super::effect::{Effect, StreamId};
use crate::core::leader_tracker::denies_access;

/// Try other observers once a heartbeat has been unanswered for this long.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// Close a stream once a heartbeat has been unanswered for this long. Its session has timed out by then.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between connection attempts grows by this much with each one.
const RECONNECT_STEP: Duration = Duration::from_millis(20);
/// The longest delay between connection attempts. Several must fit into the session timeout.
const RECONNECT_MAX: Duration = Duration::from_millis(300);

#[derive(Debug)]
struct Stream {
    id: StreamId,
    address: String,
    /// The sequence numbers and send times of the unanswered heartbeats.
    unanswered: VecDeque<(u64, BootTime)>,
}

impl Stream {
    /// When the oldest unanswered heartbeat will have waited for `duration`.
    fn silent_for(&self, duration: Duration) -> BootTime {
        self.unanswered.front().map_or(BootTime::MAX, |(_, sent_at)| *sent_at + duration)
    }
}

/// What the end of a stream means for the member.
pub(super) enum StreamEnd {
    Reconnect,
    /// The observers have removed the member, and all its grants are lost.
    Expired,
    Fatal(Refusal),
}

#[derive(Debug)]
pub(super) struct Session {
    identity: v1::MemberIdentity,
    /// At most one per address, oldest first.
    streams: Vec<Stream>,
    /// The observers to try. The presumed leader is first.
    addresses: Vec<String>,
    /// The routes name a new leader, which has not been tried.
    has_new_leader: bool,
    /// Connection attempts since the last answer.
    attempts: u32,
    next_attempt: BootTime,
    sequence: u64,
    next_heartbeat: BootTime,
    interval: Duration,
    timeout: Duration,
    group_epoch: u64,
    /// The send time of the last answered heartbeat.
    confirmed_at: BootTime,
    last_error: Option<Refusal>,
}

impl Session {
    pub fn new(identity: v1::MemberIdentity) -> Self {
        Self {
            identity,
            streams: Vec::new(),
            addresses: Vec::new(),
            has_new_leader: false,
            attempts: 0,
            next_attempt: BootTime::ZERO,
            sequence: 0,
            next_heartbeat: BootTime::ZERO,
            interval: HEARTBEAT_INTERVAL,
            timeout: SESSION_TIMEOUT,
            group_epoch: 0,
            confirmed_at: BootTime::ZERO,
            last_error: None,
        }
    }

    /// Whether a partition that last confirmed its claim at `claim_confirmed_at` may still deliver records.
    pub fn covers(&self, now: BootTime, claim_confirmed_at: BootTime) -> bool {
        now < self.confirmed_at.max(claim_confirmed_at) + self.timeout
    }

    pub fn last_error(&self) -> Option<&Refusal> {
        self.last_error.as_ref()
    }

    pub fn on_observers(&mut self, leader: &str, observers: &[String]) {
        let previous = self.addresses.first().cloned();
        let others = observers.iter().map(String::as_str).filter(|address| *address != leader);
        self.addresses = [leader].into_iter().chain(others).filter(|a| !a.is_empty()).map(str::to_owned).collect();
        if self.addresses.first() != previous.as_ref() {
            self.attempts = 0;
            self.has_new_leader = true;
        }
    }

    pub fn heartbeat_now(&mut self) {
        self.next_heartbeat = BootTime::ZERO;
    }

    pub fn deadline(&self) -> BootTime {
        self.next_heartbeat.min(self.attempt_at())
    }

    fn attempt_at(&self) -> BootTime {
        if self.has_new_leader {
            return BootTime::ZERO;
        }
        self.streams.iter().map(|stream| stream.silent_for(SUSPECT_AFTER)).fold(self.next_attempt, BootTime::max)
    }

    /// Sends `state` on all streams, and opens another one if necessary. Call it at [`Self::deadline`].
    pub fn send(&mut self, cx: &mut Context, state: v1::MemberHeartbeat) {
        let now = cx.now;
        for stream in self.streams.extract_if(.., |stream| stream.silent_for(STREAM_TIMEOUT) <= now) {
            cx.effects.push(Effect::CloseStream(stream.id));
        }
        let address = if self.attempt_at() <= now { self.next_address(cx) } else { None };
        self.sequence += 1;
        self.next_heartbeat = now + self.interval;
        let heartbeat = v1::MemberHeartbeat { sequence: self.sequence, group_epoch: self.group_epoch, ..state };
        for stream in &mut self.streams {
            stream.unanswered.push_back((self.sequence, now));
            cx.effects.push(Effect::Heartbeat(stream.id, heartbeat.clone()));
        }
        if let Some(address) = address {
            let id = StreamId(cx.next_number());
            self.streams.push(Stream { id, address: address.clone(), unanswered: [(self.sequence, now)].into() });
            let heartbeat = v1::MemberHeartbeat { identity: Some(self.identity.clone()), ..heartbeat };
            cx.effects.push(Effect::OpenStream { stream: id, address, heartbeat });
        }
    }

    /// Chooses the new leader, or else the next observer in turn, unless a stream to it is open.
    fn next_address(&mut self, cx: &mut Context) -> Option<String> {
        let count = self.addresses.len();
        let (first, tries) = if std::mem::take(&mut self.has_new_leader) { (0, 1) } else { (self.attempts, count) };
        self.attempts = self.attempts.saturating_add(1);
        self.next_attempt = cx.now + cx.jitter.apply_jitter((RECONNECT_STEP * self.attempts).min(RECONNECT_MAX));
        let mut candidates = self.addresses.iter().cycle().skip(first as usize % count.max(1)).take(tries);
        candidates.find(|address| self.streams.iter().all(|stream| stream.address != **address)).cloned()
    }

    /// Returns false if the assignment is outdated.
    pub fn on_assignment(&mut self, cx: &mut Context, id: StreamId, assignment: &v1::MemberAssignment) -> bool {
        let Some(index) = self.streams.iter().position(|stream| stream.id == id) else { return false };
        if assignment.group_epoch < self.group_epoch {
            return false;
        }
        let unanswered = &mut self.streams[index].unanswered;
        let answered = unanswered.partition_point(|(sequence, _)| *sequence <= assignment.heartbeat_sequence);
        self.confirmed_at = unanswered.drain(..answered).map(|(_, at)| at).fold(self.confirmed_at, BootTime::max);
        cx.effects.extend(self.streams.drain(..index).map(|older| Effect::CloseStream(older.id)));
        let millis = |ms: u32, default| if ms == 0 { default } else { Duration::from_millis(ms.into()) };
        self.interval = millis(assignment.heartbeat_interval_ms, HEARTBEAT_INTERVAL);
        self.timeout = millis(assignment.session_timeout_ms, SESSION_TIMEOUT);
        self.group_epoch = assignment.group_epoch;
        self.attempts = 0;
        self.last_error = None;
        true
    }

    pub fn on_end(&mut self, cx: &mut Context, id: StreamId, cause: Refusal) -> StreamEnd {
        let Some(index) = self.streams.iter().position(|stream| stream.id == id) else { return StreamEnd::Reconnect };
        self.streams.remove(index);
        cx.effects.push(Effect::CloseStream(id));
        self.last_error = Some(cause.clone());
        match cause.reason {
            Reason::StaleMember => {
                self.close(cx);
                self.group_epoch = 0;
                self.confirmed_at = BootTime::ZERO;
                StreamEnd::Expired
            }
            Reason::InvalidArgument
            | Reason::UnknownTopic
            | Reason::StaleIncarnation
            | Reason::ClusterMismatch
            | Reason::GroupActive
            | Reason::LimitExceeded => StreamEnd::Fatal(cause),
            _ if denies_access(&cause) => StreamEnd::Fatal(cause),
            _ => StreamEnd::Reconnect,
        }
    }

    pub fn close(&mut self, cx: &mut Context) {
        cx.effects.extend(self.streams.drain(..).map(|stream| Effect::CloseStream(stream.id)));
    }
}
