//! Measures the phases of a failover on the new leader's clock: permit, election, no-op, lease, first acknowledgement.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::control::{FailoverTimings, LastServed};
use quorate_proto::ids::{LogIndex, PermitEpoch, RaftGroupId, Term};
use quorate_proto::time::BootTime;

/// A waiting client retries as soon as it learns of the new leader. A publish that arrives more than this long after
/// the leader can serve was therefore not waiting for it.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The same for a planned handoff, in which the old leader forwards publishes and names its successor (H1).
const IDLE_AFTER_HANDOFF: Duration = Duration::from_millis(100);
/// A publish that was created this close to the last commit shows that clients have been waiting since that commit.
const CONTINUOUS: Duration = Duration::from_secs(1);
/// After the whole cluster was down, clients have backed off and take up to this long to reconnect.
const RECONNECT: Duration = Duration::from_secs(4);
/// The maximum number of flushes remembered until their entries are applied. A leader has far fewer in flight.
const FLUSHES: usize = 64;

/// The timings of the newest election that this replica won.
#[derive(Debug, Default)]
pub(crate) struct ElectionTimings {
    /// The newest permit that names this replica, and when it first arrived.
    permit: Option<(PermitEpoch, BootTime)>,
    /// That permit is for a planned handoff.
    planned: bool,
    election: Option<Election>,
    /// An estimate of when the newest committed record was acknowledged.
    last_record: Option<BootTime>,
    /// The last index and the time of each flush whose entries are not applied yet.
    flushes: VecDeque<(LogIndex, BootTime)>,
    /// The last time at which the whole log was known to be committed.
    fully_committed: Option<BootTime>,
}

#[derive(Debug)]
struct Election {
    term: Term,
    epoch: PermitEpoch,
    permitted: BootTime,
    elected: BootTime,
    planned: bool,
    noop: Option<BootTime>,
    lease: Option<BootTime>,
    first_publish: Option<BootTime>,
    /// When the old leader acknowledged its last record, and whether entries were waiting behind it.
    served: Option<(BootTime, bool)>,
    /// The first publish shows that its client had been waiting throughout.
    client_waited: bool,
}

impl ElectionTimings {
    /// The log is flushed up to `index`.
    pub(crate) fn on_flushed(&mut self, index: LogIndex, now: BootTime) {
        match self.flushes.back() {
            Some((known, _)) if *known == index => return,
            // A new leader has truncated this log.
            Some((known, _)) if *known > index => self.flushes.clear(),
            _ => {}
        }
        if self.flushes.len() == FLUSHES {
            self.flushes.pop_front();
        }
        self.flushes.push_back((index, now));
    }

    /// A record that the current leader committed was applied. The local flush, if it came first, dates the
    /// acknowledgement better: a follower learns of the last commit only with the next heartbeat.
    pub(crate) fn on_record_applied(&mut self, index: LogIndex, now: BootTime) {
        while self.flushes.front().is_some_and(|(upto, _)| *upto < index) {
            self.flushes.pop_front();
        }
        self.last_record = Some(self.flushes.front().map_or(now, |(_, at)| *at));
    }

    /// An append arrived while the whole log was committed, so no publish was waiting before now.
    pub(crate) fn on_fully_committed(&mut self, now: BootTime) {
        self.fully_committed = Some(now);
    }

    /// A permit that names this replica arrived.
    pub(crate) fn on_permit(&mut self, epoch: PermitEpoch, planned: bool, now: BootTime) {
        if self.permit.is_none_or(|(known, _)| epoch > known) {
            (self.permit, self.planned) = (Some((epoch, now)), planned);
        }
    }

    /// The replica won `term`. `had_uncommitted`: its log holds uncommitted entries of earlier leaders.
    pub(crate) fn on_elected(&mut self, term: Term, epoch: PermitEpoch, had_uncommitted: bool, now: BootTime) {
        let permit = self.permit.filter(|(known, _)| *known == epoch);
        let (permitted, planned) = permit.map_or((now, false), |(_, at)| (at, self.planned));
        // On an idle partition the last record does not show when the old leader stopped serving.
        let served = self.last_record.max(self.fully_committed.filter(|_| had_uncommitted));
        self.election = Some(Election {
            term,
            epoch,
            permitted,
            elected: now,
            planned,
            noop: None,
            lease: None,
            first_publish: None,
            served: served.map(|at| (at, had_uncommitted)),
            client_waited: false,
        });
    }

    /// The time since the election, if nothing has been acknowledged since.
    pub(crate) fn since_elected(&self, now: BootTime) -> Option<Duration> {
        self.election.as_ref().map(|election| now.since(election.elected))
    }

    /// Leadership ended. An election that led to no acknowledgement is not reported.
    pub(crate) fn on_step_down(&mut self) {
        self.election = None;
    }

    pub(crate) fn on_noop_applied(&mut self, term: Term, now: BootTime) {
        if let Some(election) = self.election.as_mut().filter(|e| e.term == term) {
            election.noop.get_or_insert(now);
        }
    }

    pub(crate) fn on_lease(&mut self, term: Term, now: BootTime) {
        if let Some(election) = self.election.as_mut().filter(|e| e.term == term) {
            election.lease.get_or_insert(now);
        }
    }

    pub(crate) fn on_publish_admitted(&mut self, now: BootTime) {
        if let Some(election) = self.election.as_mut() {
            election.first_publish.get_or_insert(now);
        }
    }

    /// A publish arrived that its client created at `created`; the log's last entry was stamped at `last_entry`. The
    /// client's clock is not trusted: it can only confirm that the outage began with the last commit.
    pub(crate) fn date_outage(&mut self, created: BootTime, last_entry: BootTime) {
        let Some(election) = self.election.as_mut().filter(|election| !election.planned) else { return };
        // After a restart this replica has seen no commit, and only the log shows when the last one was.
        let last_commit = election.served.map_or(last_entry, |(at, _)| at);
        let is_close = created.since(last_commit).max(last_commit.since(created)) <= CONTINUOUS;
        if is_close && created < election.permitted && last_commit > BootTime::ZERO {
            election.served = Some((last_commit, true));
            election.client_waited = true;
        }
    }

    /// Whether this replica was elected without having seen a commit since its start, so recently that clients may
    /// still be reconnecting. Only their first publish can date the outage.
    pub(crate) fn awaits_reconnects(&self, now: BootTime) -> bool {
        self.election.as_ref().is_some_and(|e| e.served.is_none() && !e.planned && now.since(e.elected) < RECONNECT)
    }

    /// A publish was acknowledged. The first one after an election completes the timings.
    pub(crate) fn on_acknowledged(&mut self, group: RaftGroupId, now: BootTime) -> Option<FailoverTimings> {
        let election = self.election.take()?;
        let ready = election.noop.max(election.lease).unwrap_or(election.elected);
        let limit = if election.planned { IDLE_AFTER_HANDOFF } else { IDLE_AFTER };
        let idle = election.first_publish.map(|at| at.since(ready));
        let idle = idle.filter(|idle| *idle > limit && !election.client_waited);
        Some(election.report(group, now.since(election.permitted).saturating_sub(idle.unwrap_or_default())))
    }

    /// Completes the timings if the leader can serve and no client was waiting for it. The first acknowledgement then
    /// counts as immediate.
    pub(crate) fn finish_if_idle(&mut self, group: RaftGroupId, now: BootTime) -> Option<FailoverTimings> {
        let election = self.election.as_ref().filter(|election| election.first_publish.is_none())?;
        let ready = election.noop?.max(election.lease?);
        if now.since(ready) <= IDLE_AFTER {
            return None;
        }
        let report = election.report(group, ready.since(election.permitted));
        self.election = None;
        Some(report)
    }

    /// Whether the timings of an election are still to be reported.
    pub(crate) fn is_pending(&self) -> bool {
        self.election.is_some()
    }
}

impl Election {
    fn report(&self, group: RaftGroupId, first_ack: Duration) -> FailoverTimings {
        let since = |at: Option<BootTime>| at.map_or(Duration::ZERO, |at| at.since(self.permitted));
        FailoverTimings {
            group,
            term: self.term,
            permit_epoch: self.epoch,
            elected: self.elected.since(self.permitted),
            noop_committed: since(self.noop),
            lease: since(self.lease),
            first_ack,
            last_served: self
                .served
                .map(|(at, waited)| LastServed { last_us: at.micros_after(self.permitted), waited }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn timings_count_from_the_permit_and_are_reported_once() {
        let mut timings = ElectionTimings::default();
        timings.on_record_applied(LogIndex(5), BootTime(4 * MS));
        timings.on_permit(PermitEpoch(3), false, BootTime(10 * MS));
        timings.on_permit(PermitEpoch(3), false, BootTime(99 * MS));
        timings.on_elected(Term(7), PermitEpoch(3), true, BootTime(12 * MS));
        timings.on_noop_applied(Term(7), BootTime(15 * MS));
        timings.on_lease(Term(7), BootTime(16 * MS));
        let report = timings.on_acknowledged(RaftGroupId(2), BootTime(20 * MS)).expect("the election is complete");
        assert_eq!(report.elected, Duration::from_millis(2));
        assert_eq!(report.noop_committed, Duration::from_millis(5));
        assert_eq!(report.lease, Duration::from_millis(6));
        assert_eq!(report.first_ack, Duration::from_millis(10));
        assert_eq!(report.last_served, Some(LastServed { last_us: -6_000, waited: true }));
        assert_eq!(timings.on_acknowledged(RaftGroupId(2), BootTime(21 * MS)), None);
    }

    #[test]
    fn the_last_acknowledgement_is_dated_by_the_local_flush() {
        let mut timings = ElectionTimings::default();
        let report = |timings: &mut ElectionTimings| {
            timings.on_elected(Term(7), PermitEpoch(3), false, BootTime(900 * MS));
            let served =
                timings.on_acknowledged(RaftGroupId(2), BootTime(901 * MS)).and_then(|report| report.last_served);
            served.map(|served| served.last_us / 1_000 + 900)
        };
        timings.on_flushed(LogIndex(5), BootTime(10 * MS));
        timings.on_flushed(LogIndex(5), BootTime(11 * MS));
        timings.on_flushed(LogIndex(7), BootTime(12 * MS));
        timings.on_record_applied(LogIndex(5), BootTime(13 * MS));
        assert_eq!(report(&mut timings), Some(10));
        timings.on_record_applied(LogIndex(7), BootTime(210 * MS));
        assert_eq!(report(&mut timings), Some(12));
        timings.on_record_applied(LogIndex(8), BootTime(211 * MS));
        assert_eq!(report(&mut timings), Some(211), "committed by the others before it was flushed here");
        (0..1_000).for_each(|n| timings.on_flushed(LogIndex(100 + n), BootTime(300 * MS)));
        assert_eq!(timings.flushes.len(), FLUSHES);
    }

    #[test]
    fn time_without_a_waiting_client_does_not_count_as_failover() {
        let took = |planned: bool, asked: u64| {
            let mut timings = ElectionTimings::default();
            timings.on_permit(PermitEpoch(3), planned, BootTime(10 * MS));
            timings.on_elected(Term(7), PermitEpoch(3), true, BootTime(12 * MS));
            timings.on_noop_applied(Term(7), BootTime(15 * MS));
            timings.on_lease(Term(7), BootTime(16 * MS));
            timings.on_publish_admitted(BootTime(asked * MS));
            timings.on_publish_admitted(BootTime((asked + 1) * MS));
            timings.on_acknowledged(RaftGroupId(2), BootTime((asked + 2) * MS)).expect("complete").first_ack.as_millis()
        };
        assert_eq!(took(false, 500), 492, "the client retried late");
        assert_eq!(took(false, 6_000), 8, "the time until serving plus the publish latency");
        assert_eq!(took(true, 50), 42, "the client learned of the new leader late");
        assert_eq!(took(true, 500), 8, "the client was not waiting");
    }

    #[test]
    fn an_idle_partition_reports_its_election_timings() {
        let mut timings = ElectionTimings::default();
        timings.on_permit(PermitEpoch(3), false, BootTime(10 * MS));
        timings.on_elected(Term(7), PermitEpoch(3), false, BootTime(12 * MS));
        timings.on_noop_applied(Term(7), BootTime(15 * MS));
        assert_eq!(timings.finish_if_idle(RaftGroupId(2), BootTime(9_000 * MS)), None, "it has no lease");
        timings.on_lease(Term(7), BootTime(16 * MS));
        assert_eq!(timings.finish_if_idle(RaftGroupId(2), BootTime(1_016 * MS)), None, "a client may still retry");
        let report = timings.finish_if_idle(RaftGroupId(2), BootTime(1_017 * MS)).expect("complete");
        assert_eq!([report.elected, report.lease, report.first_ack].map(|phase| phase.as_millis()), [2, 6, 6]);
        assert_eq!(timings.on_acknowledged(RaftGroupId(2), BootTime(2_000 * MS)), None, "reported only once");
    }

    #[test]
    fn a_publish_from_the_time_of_the_last_commit_dates_the_outage() {
        let served = |created: u64| {
            let mut timings = ElectionTimings::default();
            timings.on_elected(Term(7), PermitEpoch(3), false, BootTime(20_000 * MS));
            timings.date_outage(BootTime(created * MS), BootTime(10_000 * MS));
            timings.on_acknowledged(RaftGroupId(2), BootTime(20_001 * MS)).and_then(|timings| timings.last_served)
        };
        assert_eq!(served(10_002), Some(LastServed { last_us: -10_000_000, waited: true }));
        assert_eq!([served(19_000), served(1_000)], [None, None], "an idle partition, or a wrong clock");
    }

    #[test]
    fn after_a_restart_the_outage_lasts_until_the_waiting_client_has_reconnected() {
        let mut timings = ElectionTimings::default();
        timings.on_elected(Term(7), PermitEpoch(3), false, BootTime(20_000 * MS));
        assert!(timings.awaits_reconnects(BootTime(22_400 * MS)) && !timings.awaits_reconnects(BootTime(24_000 * MS)));
        timings.on_publish_admitted(BootTime(22_400 * MS));
        timings.date_outage(BootTime(18_000 * MS), BootTime(18_000 * MS));
        let report = timings.on_acknowledged(RaftGroupId(2), BootTime(22_405 * MS)).expect("complete");
        assert_eq!(report.first_ack, Duration::from_millis(2_405));
    }

    #[test]
    fn a_deposed_leader_reports_no_timings() {
        let mut timings = ElectionTimings::default();
        timings.on_elected(Term(7), PermitEpoch(3), true, BootTime(12 * MS));
        timings.on_step_down();
        assert_eq!(timings.on_acknowledged(RaftGroupId(2), BootTime(20 * MS)), None);
    }
}
