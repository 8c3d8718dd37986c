//! The preview of a `topic alter` that deletes records, idempotency keys or trace history.
//!
//! The observers issue and check the plan token. This file only counts what the change would delete.

use std::time::Duration;

use futures::future::join_all;
use quorate_client::admin::{PartitionDescription, TopicDescription};
use quorate_client::{Client, LogTime, Offset, StartAt};
use quorate_proto::control::{Retention, RetentionChange};
use quorate_proto::limits::KEY_WINDOW;
use serde_json::json;

use crate::support::error::print_stderr;
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};

/// A token is valid for this many minutes. Records that expire within that time count as deleted by the change.
const PLAN_MINUTES: i64 = 10;
const MINUTE_MICROS: i64 = 60_000_000;
/// After this time without an answer from a leader, assume the worst for its partition.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// A requested change of one topic's retention.
pub struct Change<'a> {
    topic: &'a TopicDescription,
    requested: RetentionChange,
    before: Retention,
    after: Retention,
    /// Cluster time, in microseconds.
    now: i64,
}

/// What a change deletes.
#[derive(Default)]
pub struct Loss {
    /// Records that the topic holds.
    stored: u64,
    /// Those of them that are beyond the new limits.
    records: u64,
    /// Upper bound of the idempotency keys that are forgotten.
    keys: u64,
    /// Whether a partition may have more trace history than the new size allows.
    history: bool,
    /// Partitions that did not answer; all their reported records are counted.
    unanswered: usize,
}

impl<'a> Change<'a> {
    pub fn new(topic: &'a TopicDescription, requested: RetentionChange) -> Self {
        let before = topic.enforced_settings.as_ref().unwrap_or(&topic.settings).retention;
        let now = topic.partitions.iter().map(|partition| partition.as_of.0).max().unwrap_or_default();
        Self { topic, requested, before, after: requested.apply_to(before), now }
    }

    /// `None` if the change deletes nothing.
    pub async fn loss(&self, client: &Client, global: &GlobalArgs) -> Option<Loss> {
        let keeps_less = !self.new_starts().is_empty() || self.keeps_fewer_keys() || self.keeps_less_history();
        if !keeps_less {
            return None;
        }
        let limit = global.time_left().map_or(COUNT_TIMEOUT, |left| left.min(COUNT_TIMEOUT));
        let count = |partition| async move {
            let counted = tokio::time::timeout(limit, self.count(client, partition)).await;
            counted.ok().flatten().unwrap_or_else(|| self.worst_case(partition))
        };
        let mut total = Loss::default();
        for loss in join_all(self.topic.partitions.iter().map(count)).await {
            total.stored += loss.stored;
            total.records += loss.records;
            total.keys += loss.keys;
            total.history |= loss.history;
            total.unanswered += loss.unanswered;
        }
        (total.records > 0 || total.keys > 0 || total.history || total.unanswered > 0).then_some(total)
    }

    /// Where the log begins under each limit that the change tightens.
    fn new_starts(&self) -> Vec<StartAt> {
        // Records that were kept for a consumer group may be beyond limits that do not change.
        let ends_hold = self.before.until_consumed && !self.after.until_consumed;
        let before = if ends_hold { Retention::default() } else { self.before };
        let age = self.after.age.filter(|age| before.age.is_none_or(|before| *age < before));
        let bytes = self.after.bytes.filter(|bytes| before.bytes.is_none_or(|before| *bytes < before));
        let by_age = age.map(|age| time_before(self.now + PLAN_MINUTES * MINUTE_MICROS, age));
        by_age.into_iter().chain(bytes.map(StartAt::LastBytes)).collect()
    }

    fn keeps_fewer_keys(&self) -> bool {
        self.after.key_window_limits().min < self.before.key_window_limits().min
    }

    fn keeps_less_history(&self) -> bool {
        self.after.trace_history_bytes() < self.before.trace_history_bytes()
    }

    /// Upper bound for a partition that has had `ever` records, `recent` of them within the key window.
    fn keys_forgotten(&self, ever: u64, recent: u64) -> u64 {
        let remembered = |retention: Retention| {
            let window = retention.key_window_limits();
            recent.clamp(window.min.into(), window.max.into()).min(ever)
        };
        remembered(self.before).saturating_sub(remembered(self.after))
    }

    async fn count(&self, client: &Client, partition: &PartitionDescription) -> Option<Loss> {
        let number = partition.partition;
        let offset = |at| async move { client.list_offset(&self.topic.name, number, at).await.ok() };
        let mut kept_from = Offset::ZERO;
        for start in self.new_starts() {
            kept_from = kept_from.max(offset(start).await?);
        }
        let window_from = offset(time_before(self.now, KEY_WINDOW)).await?;
        let log = client.partition_offsets(&self.topic.name, number).await.ok()?;
        let records_from = |offset| log.records_in(offset..log.high_watermark);
        let ever = records_from(Offset::ZERO);
        let stored = records_from(log.low_watermark);
        // If retention has deleted the start of the key window, any older record may belong to it.
        let recent = Some(records_from(window_from)).filter(|recent| *recent < stored).unwrap_or(ever);
        Some(Loss {
            stored,
            records: log.records_in(log.low_watermark..kept_from),
            keys: self.keys_forgotten(ever, recent),
            history: stored > 0 && self.keeps_less_history(),
            unanswered: 0,
        })
    }

    fn worst_case(&self, partition: &PartitionDescription) -> Loss {
        let end = partition.high_watermark.get();
        let stored = partition.records;
        let records = if self.new_starts().is_empty() { 0 } else { stored };
        let keys = self.keys_forgotten(end, end).max(self.keys_forgotten(end, 0));
        Loss { stored, records, keys, history: self.keeps_less_history(), unanswered: 1 }
    }

    pub fn preview(&self, loss: &Loss, token: &str, output: &Output) {
        let name = &self.topic.name;
        let effect = self.effect(loss);
        if output.json {
            output.json(&json!({
                "schema": "quorate.topic_alter.v1",
                "done": false,
                "plan": token,
                "effect": effect,
                "records_stored": loss.stored,
                "records_deleted": loss.records,
                "keys_forgotten": loss.keys,
                "trace_history_shortened": loss.history,
            }));
        } else {
            output.line(&format!("{name}: nothing was changed. The plan would do the following:"));
            effect.iter().for_each(|line| output.item(line));
            output.line(&format!("plan {token}, valid {PLAN_MINUTES} min. To execute it:"));
            output.line(&format!("  quorate topic alter {name}{} --plan {token}", self.flags()));
        }
        print_stderr(&format!("error: {name} was not changed: this change deletes data and needs --plan"));
    }

    fn effect(&self, loss: &Loss) -> Vec<String> {
        let Loss { stored, records, keys, history, unanswered } = *loss;
        let mut lines = vec![format!("Records are kept {} (now: {}).", self.after, self.before)];
        if records > 0 {
            let by_size = self.new_starts().iter().any(|start| matches!(start, StartAt::LastBytes(_)));
            lines.push(format!(
                "Beyond that limit, now or within {PLAN_MINUTES} min: {}{} of {stored}. Such records are \
                 deleted segment by segment and cannot be restored.",
                if by_size { "about " } else { "" },
                plural(records, "record")
            ));
            if self.after.until_consumed {
                lines.push("Each of them is deleted only once every consumer group has acknowledged it.".to_owned());
            } else if self.before.until_consumed {
                lines.push("They are deleted even if a consumer group has not acknowledged them.".to_owned());
            }
        }
        if history {
            lines.push(format!(
                "Trace history: {} (now: {}). The oldest deliveries and acknowledgements beyond that are forgotten.",
                self.after.describe_trace_history(),
                self.before.describe_trace_history()
            ));
        }
        if keys > 0 {
            lines.push(format!(
                "Forgets up to {}; their duplicates are no longer detected.",
                plural(keys, "idempotency key")
            ));
        }
        if unanswered > 0 {
            let partitions = plural(unanswered, "partition");
            lines.push(format!("{partitions} did not answer; the count includes all records last reported there."));
        }
        lines
    }

    /// The flags that request this change.
    fn flags(&self) -> String {
        let limit = |flag: &str, value: Option<String>| format!(" --{flag} {}", value.as_deref().unwrap_or("forever"));
        let [age, local_age] =
            [("retention-age", self.requested.age), ("local-retention-age", self.requested.local_age)]
                .map(|(flag, age)| Some(limit(flag, age?.map(|age| format!("{}s", age.as_secs_f64())))));
        let [bytes, local_bytes] =
            [("retention-bytes", self.requested.bytes), ("local-retention-bytes", self.requested.local_bytes)]
                .map(|(flag, bytes)| Some(limit(flag, bytes?.map(|bytes| format!("{bytes}B")))));
        let tiered = self.requested.tiered.map(|tiered| format!(" --tiered={tiered}"));
        let keys = self.requested.keys.map(|keys| format!(" --keys {keys}"));
        let hold = self.requested.until_consumed.map(|hold| format!(" --retain-until-consumed={hold}"));
        let history = self.requested.trace_bytes.map(|bytes| format!(" --trace-history {bytes}B"));
        [age, bytes, keys, hold, history, tiered, local_age, local_bytes].into_iter().flatten().collect()
    }
}

fn time_before(micros: i64, duration: Duration) -> StartAt {
    let duration = i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
    StartAt::Time(LogTime(micros.saturating_sub(duration).max(0)))
}

#[cfg(test)]
mod tests {
    use quorate_client::{filled, TopicId};

    use super::*;

    fn topic(id: u128, minute: i64) -> TopicDescription {
        let partitions = vec![filled!(PartitionDescription { as_of: LogTime(minute * MINUTE_MICROS) })];
        filled!(TopicDescription { id: TopicId(id), partitions })
    }

    #[test]
    fn ending_the_hold_for_consumer_groups_counts_the_records_beyond_the_unchanged_limits() {
        let held = Retention { bytes: Some(1 << 20), until_consumed: true, ..Retention::default() };
        let topic = filled!(TopicDescription { settings: held.into(), ..topic(1, 0) });
        let hold = |hold| Change::new(&topic, RetentionChange { until_consumed: Some(hold), ..Default::default() });
        assert!(hold(true).new_starts().is_empty());
        assert!(matches!(hold(false).new_starts()[..], [StartAt::LastBytes(0x10_0000)]));
        assert_eq!(hold(false).flags(), " --retain-until-consumed=false");
        let effect = hold(false).effect(&Loss { stored: 9, records: 5, ..Loss::default() });
        assert!(effect[2].contains("even if a consumer group has not acknowledged"), "{effect:?}");
    }

    #[test]
    fn a_smaller_key_window_counts_the_keys_that_no_longer_fit() {
        let topic = topic(1, 0);
        let change = Change::new(&topic, RetentionChange { keys: Some(10_000), ..Default::default() });
        assert_eq!(change.keys_forgotten(50_000, 50_000), 0);
        assert_eq!(change.keys_forgotten(50_000, 0), 40_000);
        assert_eq!(change.keys_forgotten(150_000, 150_000), 50_000);
    }
}
