//! Invariant: a topic contains only records published to it, and none meant for a deleted or re-created topic with the
//! same name.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::ids::{Offset, RaftGroupId, TopicId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "re-created topics are isolated";

/// Checks the `log` of one partition of `topic`. `sent_to` maps each record to the topic that it was published to.
///
/// # Errors
/// A record is from another topic.
pub fn check(
    now: Instant,
    topic: TopicId,
    group: RaftGroupId,
    log: &BTreeMap<Offset, Bytes>,
    sent_to: &BTreeMap<Bytes, TopicId>,
) -> Result<(), Violation> {
    match log.iter().find(|(_, value)| sent_to.get(*value).is_some_and(|sent| *sent != topic)) {
        Some((offset, value)) => Err(Violation::new(
            NAME,
            now,
            format!("{group} {offset}: {value:?} was published to another topic with the same name"),
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_another_topic_is_a_violation() {
        let value = Bytes::from_static(b"k1/1");
        let log = BTreeMap::from([(Offset(0), value.clone())]);
        let sent = |topic| BTreeMap::from([(value.clone(), TopicId(topic))]);
        assert!(check(Instant(1), TopicId(2), RaftGroupId(5), &log, &sent(2)).is_ok());
        assert!(check(Instant(1), TopicId(2), RaftGroupId(5), &log, &sent(1)).is_err());
    }
}
