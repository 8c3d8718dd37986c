//! Times that follow from the members' events. All instants are readings of [`now`](super::now).
//!
//! Takeovers and pauses end with a delivery, so they include up to one interval between two records of a partition.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::event::{Event, EventKind, MemberNo};

/// The time from `since` until each of the victim's `partitions` had delivered a record to another member. `None` if
/// one of them never did.
#[must_use]
pub fn takeover(events: &[Event], victim: MemberNo, partitions: &[u32], since: Duration) -> Option<Duration> {
    let resumed = |partition: &u32| {
        let others = events.iter().filter(|event| event.member != victim);
        let deliveries = others.filter(|event| event.delivery().is_some_and(|record| record.partition == *partition));
        deliveries.filter_map(|event| event.at.checked_sub(since)).min()
    };
    partitions.iter().map(resumed).collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// The longest time between two deliveries under one grant that overlaps `period`, among the `included` partitions.
/// So the move of a partition is not a pause.
#[must_use]
pub fn longest_pause(events: &[Event], period: &Range<Duration>, included: impl Fn(u32) -> bool) -> Option<Duration> {
    let mut last_delivery = BTreeMap::new();
    let pause = |event: &Event| {
        let record = event.delivery().filter(|record| included(record.partition))?;
        let since = last_delivery.insert((record.partition, record.epoch), event.at)?;
        (since < period.end && event.at > period.start).then(|| event.at.saturating_sub(since))
    };
    events.iter().filter_map(pause).max()
}

/// The longest time from the commit of a record until a member's ack of it was durable.
///
/// `commits` has the number of each record and the time at which its publisher got the receipt. If a member was killed
/// before it learned the outcome of the record's last ack, the time of that ack counts. If a record was never
/// processed, `end` counts.
#[must_use]
pub fn effect_gap(events: &[Event], commits: impl Iterator<Item = (u64, Duration)>, end: Duration) -> Option<Duration> {
    // A durable ack ranks above all others.
    let mut effects = BTreeMap::<u64, (bool, Duration)>::new();
    for event in events {
        if let EventKind::Processed(record) | EventKind::Acked(record) = &event.kind {
            let effect = effects.entry(record.index).or_default();
            *effect = (*effect).max((matches!(event.kind, EventKind::Acked(_)), event.at));
        }
    }
    commits.map(|(index, at)| effects.get(&index).map_or(end, |effect| effect.1).saturating_sub(at)).max()
}

#[cfg(test)]
mod tests {
    use super::EventKind::{Acked, Delivered, Processed};
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// Member 1 is killed at 100 ms. Member 2 keeps partition 2, and takes over partition 0 and then partition 1.
    fn kill() -> Vec<Event> {
        let deliveries = [(2, 0, 2, 2), (2, 90, 2, 2), (1, 95, 0, 1), (2, 130, 2, 2), (2, 300, 0, 3), (2, 400, 1, 3)];
        deliveries
            .map(|(member, at, partition, epoch)| Event::example(member, at, Delivered, (partition, at), epoch))
            .into()
    }

    #[test]
    fn a_takeover_ends_with_the_last_of_the_victims_partitions() {
        assert_eq!(takeover(&kill(), MemberNo(1), &[0, 1], MS(100)), Some(MS(300)));
        assert_eq!(takeover(&kill(), MemberNo(1), &[0, 3], MS(100)), None);
    }

    #[test]
    fn a_pause_counts_only_under_one_grant_and_within_the_period() {
        assert_eq!(longest_pause(&kill(), &(MS(100)..MS(500)), |_| true), Some(MS(40)));
        assert_eq!(longest_pause(&kill(), &(MS(100)..MS(500)), |partition| partition != 2), None);
    }

    #[test]
    fn the_effect_gap_ends_with_the_durable_ack_or_else_with_the_run() {
        let events = [
            Event::example(1, 20, Processed, (0, 0), 1),
            Event::example(2, 70, Acked, (0, 0), 2),
            Event::example(1, 500, Processed, (0, 0), 1),
            Event::example(2, 90, Processed, (0, 1), 2),
        ];
        let gap = |index| effect_gap(&events, [(index, MS(10))].into_iter(), MS(1_000));
        assert_eq!([0, 1, 2].map(gap), [60, 80, 990].map(MS).map(Some));
    }
}
