//! When each step of an election was done, on the new leader's clock (the failover's phases).

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::control::{ElectionMarks, LastServed};
use quorate_proto::ids::{GroupId, LogIndex, PermitEpoch, Term};
use quorate_proto::time::BootTime;

/// A client that waits for a new leader sends again at once when it hears of one: a publish that comes later than this after
/// the new leader can serve is one for which nobody waited.
const NOBODY_WAITED: Duration = Duration::from_secs(1);
/// In a planned handoff the former leader forwards what it is sent, and names its successor (H1): what waited is there by then.
const NOBODY_WAITED_HANDOFF: Duration = Duration::from_millis(100);
/// A publish that was created this close to the last commit shows that clients have been waiting since that commit.
const CONTINUOUS: Duration = Duration::from_secs(1);
/// After the whole cluster was down, clients have backed off and take up to this long to reconnect.
const RECONNECT: Duration = Duration::from_secs(4);
/// Flushes remembered until their entries are applied: a leader has far fewer entries on their way.
const FLUSHES: usize = 64;

/// Marks of the newest election that this replica won.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// Newest permit that names this replica, and its first receipt.
    permit: Option<(PermitEpoch, BootTime)>,
    /// That one is for a planned handoff.
    planned: bool,
    election: Option<Election>,
    /// When the newest record that a leader committed was acknowledged, as far as this replica can tell.
    record: Option<BootTime>,
    /// Flushed up to there, at that moment; not applied yet.
    flushes: VecDeque<(LogIndex, BootTime)>,
    /// Everything in the log was committed then.
    whole: Option<BootTime>,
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
    /// The first publish came.
    asked: Option<BootTime>,
    /// The former leader's last record, and whether entries waited behind it.
    served: Option<(BootTime, bool)>,
    /// The first publish shows that its client had been waiting throughout.
    client_waited: bool,
}

impl Marks {
    /// The log is flushed up to `index`.
    pub(crate) fn flushed(&mut self, index: LogIndex, now: BootTime) {
        match self.flushes.back() {
            Some((known, _)) if *known == index => return,
            // A new leader had this log cut back.
            Some((known, _)) if *known > index => self.flushes.clear(),
            _ => {}
        }
        if self.flushes.len() == FLUSHES {
            self.flushes.pop_front();
        }
        self.flushes.push_back((index, now));
    }

    /// A record that the present leader committed was applied. It was acknowledged about when it was flushed here, if that
    /// came first: a follower hears of the commit with the leader's next message, and after the last record that is a
    /// heartbeat.
    pub(crate) fn record_applied(&mut self, index: LogIndex, now: BootTime) {
        while self.flushes.front().is_some_and(|(upto, _)| *upto < index) {
            self.flushes.pop_front();
        }
        self.record = Some(self.flushes.front().map_or(now, |(_, at)| *at));
    }

    /// An entry comes, and everything before it is committed: until now nothing waited.
    pub(crate) fn log_whole(&mut self, now: BootTime) {
        self.whole = Some(now);
    }

    /// A permit that names this replica came.
    pub(crate) fn permitted(&mut self, epoch: PermitEpoch, planned: bool, now: BootTime) {
        if self.permit.is_none_or(|(known, _)| epoch > known) {
            (self.permit, self.planned) = (Some((epoch, now)), planned);
        }
    }

    /// It won `term`; `waited`: its log holds entries of former leaders that are not committed.
    pub(crate) fn elected(&mut self, term: Term, epoch: PermitEpoch, waited: bool, now: BootTime) {
        let permit = self.permit.filter(|(known, _)| *known == epoch);
        let (permitted, planned) = permit.map_or((now, false), |(_, at)| (at, self.planned));
        // On a partition at rest the last record says nothing of when its leader stopped to serve.
        let served = self.record.max(self.whole.filter(|_| waited)).map(|at| (at, waited));
        self.election = Some(Election {
            term,
            epoch,
            permitted,
            elected: now,
            planned,
            noop: None,
            lease: None,
            asked: None,
            served,
            client_waited: false,
        });
    }

    /// How long ago it was elected, if nothing was acknowledged since.
    pub(crate) fn since_elected(&self, now: BootTime) -> Option<Duration> {
        self.election.as_ref().map(|election| now.since(election.elected))
    }

    /// It leads no more: an election without any acknowledgement is not reported.
    pub(crate) fn deposed(&mut self) {
        self.election = None;
    }

    /// The no-op of `term` is applied.
    pub(crate) fn noop_applied(&mut self, term: Term, now: BootTime) {
        if let Some(election) = self.election.as_mut().filter(|e| e.term == term) {
            election.noop.get_or_insert(now);
        }
    }

    /// The lease of `term` is in hand.
    pub(crate) fn leased(&mut self, term: Term, now: BootTime) {
        if let Some(election) = self.election.as_mut().filter(|e| e.term == term) {
            election.lease.get_or_insert(now);
        }
    }

    /// A publish was admitted.
    pub(crate) fn asked(&mut self, now: BootTime) {
        if let Some(election) = self.election.as_mut() {
            election.asked.get_or_insert(now);
        }
    }

    /// A publish arrived that its client created at `created`; the log's last entry was stamped at `last_entry`. The
    /// client's clock is not trusted: it can only confirm that the outage began with the last commit.
    pub(crate) fn waiting_since(&mut self, created: BootTime, last_entry: BootTime) {
        let Some(election) = self.election.as_mut().filter(|election| !election.planned) else { return };
        // After a restart this replica has seen no commit, and the log is all that it has.
        let last_commit = election.served.map_or(last_entry, |(at, _)| at);
        let is_close = created.since(last_commit).max(last_commit.since(created)) <= CONTINUOUS;
        if is_close && created < election.permitted && last_commit > BootTime::ZERO {
            election.served = Some((last_commit, true));
            election.client_waited = true;
        }
    }

    /// Whether this replica was elected without having seen a commit since its start, so recently that clients may still
    /// be reconnecting. Only their first publish can date the outage.
    pub(crate) fn awaits_reconnects(&self, now: BootTime) -> bool {
        self.election.as_ref().is_some_and(|e| e.served.is_none() && !e.planned && now.since(e.elected) < RECONNECT)
    }

    /// A publish was acknowledged: the first one of an election completes its marks.
    pub(crate) fn acknowledged(&mut self, group: GroupId, now: BootTime) -> Option<ElectionMarks> {
        let election = self.election.take()?;
        let able = election.noop.max(election.lease).unwrap_or(election.elected);
        let limit = if election.planned { NOBODY_WAITED_HANDOFF } else { NOBODY_WAITED };
        let rest =
            election.asked.map(|asked| asked.since(able)).filter(|rest| *rest > limit && !election.client_waited);
        Some(election.marks(group, now.since(election.permitted).saturating_sub(rest.unwrap_or_default())))
    }

    /// It can serve, and for so long nobody published that nobody can have waited: that completes them as well, and the first
    /// acknowledgement takes no time.
    pub(crate) fn unasked(&mut self, group: GroupId, now: BootTime) -> Option<ElectionMarks> {
        let election = self.election.as_ref().filter(|election| election.asked.is_none())?;
        let able = election.noop?.max(election.lease?);
        if now.since(able) <= NOBODY_WAITED {
            return None;
        }
        let marks = election.marks(group, able.since(election.permitted));
        self.election = None;
        Some(marks)
    }

    /// The marks of an election are yet to be told.
    pub(crate) fn has_election(&self) -> bool {
        self.election.is_some()
    }
}

impl Election {
    fn marks(&self, group: GroupId, first_ack: Duration) -> ElectionMarks {
        let since = |at: Option<BootTime>| at.map_or(Duration::ZERO, |at| at.since(self.permitted));
        ElectionMarks {
            group,
            term: self.term,
            permit_epoch: self.epoch,
            elected: self.elected.since(self.permitted),
            noop_committed: since(self.noop),
            lease: since(self.lease),
            first_ack,
            served: self.served.map(|(at, waited)| LastServed { last_us: at.micros_after(self.permitted), waited }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn marks_count_from_the_permit_and_are_told_once() {
        let mut marks = Marks::default();
        marks.record_applied(LogIndex(5), BootTime(4 * MS));
        marks.permitted(PermitEpoch(3), false, BootTime(10 * MS));
        marks.permitted(PermitEpoch(3), false, BootTime(99 * MS));
        marks.elected(Term(7), PermitEpoch(3), true, BootTime(12 * MS));
        marks.noop_applied(Term(7), BootTime(15 * MS));
        marks.leased(Term(7), BootTime(16 * MS));
        let told = marks.acknowledged(GroupId(2), BootTime(20 * MS)).expect("the election is complete");
        assert_eq!(told.elected, Duration::from_millis(2));
        assert_eq!(told.noop_committed, Duration::from_millis(5));
        assert_eq!(told.lease, Duration::from_millis(6));
        assert_eq!(told.first_ack, Duration::from_millis(10));
        assert_eq!(told.served, Some(LastServed { last_us: -6_000, waited: true }));
        assert_eq!(marks.acknowledged(GroupId(2), BootTime(21 * MS)), None);
    }

    #[test]
    fn the_last_record_was_acknowledged_when_it_was_flushed_not_when_a_heartbeat_told_of_it() {
        let mut marks = Marks::default();
        let told = |marks: &mut Marks| {
            marks.elected(Term(7), PermitEpoch(3), false, BootTime(900 * MS));
            let served = marks.acknowledged(GroupId(2), BootTime(901 * MS)).and_then(|told| told.served);
            served.map(|served| served.last_us / 1_000 + 900)
        };
        marks.flushed(LogIndex(5), BootTime(10 * MS));
        marks.flushed(LogIndex(5), BootTime(11 * MS));
        marks.flushed(LogIndex(7), BootTime(12 * MS));
        marks.record_applied(LogIndex(5), BootTime(13 * MS));
        assert_eq!(told(&mut marks), Some(10));
        marks.record_applied(LogIndex(7), BootTime(210 * MS));
        assert_eq!(told(&mut marks), Some(12));
        marks.record_applied(LogIndex(8), BootTime(211 * MS));
        assert_eq!(told(&mut marks), Some(211), "committed by the others before it was flushed here");
        (0..1_000).for_each(|n| marks.flushed(LogIndex(100 + n), BootTime(300 * MS)));
        assert_eq!(marks.flushes.len(), FLUSHES);
    }

    #[test]
    fn time_in_which_nobody_waited_is_no_part_of_a_failover() {
        let took = |planned: bool, asked: u64| {
            let mut marks = Marks::default();
            marks.permitted(PermitEpoch(3), planned, BootTime(10 * MS));
            marks.elected(Term(7), PermitEpoch(3), true, BootTime(12 * MS));
            marks.noop_applied(Term(7), BootTime(15 * MS));
            marks.leased(Term(7), BootTime(16 * MS));
            marks.asked(BootTime(asked * MS));
            marks.asked(BootTime((asked + 1) * MS));
            marks.acknowledged(GroupId(2), BootTime((asked + 2) * MS)).expect("complete").first_ack.as_millis()
        };
        assert_eq!(took(false, 500), 492, "a client that tried again late");
        assert_eq!(took(false, 6_000), 8, "until it could serve, and what the publish took");
        assert_eq!(took(true, 50), 42, "one that heard late of the new leader");
        assert_eq!(took(true, 500), 8, "everybody else had heard of it");
    }

    #[test]
    fn a_partition_that_nobody_publishes_to_tells_its_marks_as_well() {
        let mut marks = Marks::default();
        marks.permitted(PermitEpoch(3), false, BootTime(10 * MS));
        marks.elected(Term(7), PermitEpoch(3), false, BootTime(12 * MS));
        marks.noop_applied(Term(7), BootTime(15 * MS));
        assert_eq!(marks.unasked(GroupId(2), BootTime(9_000 * MS)), None, "it has no lease");
        marks.leased(Term(7), BootTime(16 * MS));
        assert_eq!(marks.unasked(GroupId(2), BootTime(1_016 * MS)), None, "a client may still try again");
        let told = marks.unasked(GroupId(2), BootTime(1_017 * MS)).expect("complete");
        assert_eq!([told.elected, told.lease, told.first_ack].map(|span| span.as_millis()), [2, 6, 6]);
        assert_eq!(marks.acknowledged(GroupId(2), BootTime(2_000 * MS)), None, "told once");
    }

    #[test]
    fn a_publish_from_the_time_of_the_last_commit_dates_the_outage() {
        let served = |created: u64| {
            let mut marks = Marks::default();
            marks.elected(Term(7), PermitEpoch(3), false, BootTime(20_000 * MS));
            marks.waiting_since(BootTime(created * MS), BootTime(10_000 * MS));
            marks.acknowledged(GroupId(2), BootTime(20_001 * MS)).and_then(|marks| marks.served)
        };
        assert_eq!(served(10_002), Some(LastServed { last_us: -10_000_000, waited: true }));
        assert_eq!([served(19_000), served(1_000)], [None, None], "an idle partition, or a wrong clock");
    }

    #[test]
    fn after_a_restart_the_outage_lasts_until_the_waiting_client_has_reconnected() {
        let mut marks = Marks::default();
        marks.elected(Term(7), PermitEpoch(3), false, BootTime(20_000 * MS));
        assert!(marks.awaits_reconnects(BootTime(22_400 * MS)) && !marks.awaits_reconnects(BootTime(24_000 * MS)));
        marks.asked(BootTime(22_400 * MS));
        marks.waiting_since(BootTime(18_000 * MS), BootTime(18_000 * MS));
        let told = marks.acknowledged(GroupId(2), BootTime(22_405 * MS)).expect("complete");
        assert_eq!(told.first_ack, Duration::from_millis(2_405));
    }

    #[test]
    fn a_deposed_leader_tells_nothing() {
        let mut marks = Marks::default();
        marks.elected(Term(7), PermitEpoch(3), true, BootTime(12 * MS));
        marks.deposed();
        assert_eq!(marks.acknowledged(GroupId(2), BootTime(20 * MS)), None);
    }
}
