//! Text and JSON of `group reset`, `skip` and `undo`.

use quorate_client::admin::{GroupResetReport, OffsetChange};
use quorate_client::{Offset, PartitionNo};
use quorate_proto::names::TopicName;
use serde_json::{json, Value};

use super::status::offset;
use crate::support::output::{escape, number_ranges, plural, Text};

/// The command that was given.
pub enum Change<'a> {
    Reset { to: &'a str, partitions: &'a [u32] },
    Skip(PartitionNo, Offset),
    Undo,
}

impl Change<'_> {
    pub fn lines(&self, group: &str, report: &GroupResetReport) -> Text {
        let mut text = Text::default();
        let (topic, target) = (&report.topic, escape(&report.target));
        let is_undo = matches!(self, Self::Undo);
        if report.plan.is_some() {
            text.line(&format!("{group}: nothing was changed. The plan would do the following:"));
            if report.creates_group {
                text.item(&format!("create group {group}, which does not exist"));
            }
            text.item(&format!("{} {topic} to {target}", if is_undo { "undo the reset of" } else { "reset" }));
        } else {
            let verb = if is_undo { "Undid the reset of" } else { "Reset" };
            text.line(&format!("{verb} {group} in {topic} to {target}."));
        }
        let row = |change: &OffsetChange| {
            let (redelivered, skipped) = (change.redelivered.to_string(), change.skipped.to_string());
            vec![change.partition.get().to_string(), offset(change.before), offset(change.after), redelivered, skipped]
        };
        let header = ["partition", "before", "after", "redelivered", "skipped"];
        text.table(&header, report.partitions.iter().map(row).collect(), &[0, 1, 2, 3, 4]);
        self.effect(&mut text, report);
        let short_topic = topic.parse::<TopicName>().map_or_else(|_| topic.clone(), |name| name.short());
        if let Some(plan) = &report.plan {
            text.line(&format!("plan {plan}, valid 10 min. To execute it:"));
            text.command(self.command(group, &short_topic).into_iter().chain([format!("--plan {plan}")]));
        } else if !is_undo {
            text.line("It is recorded in `quorate audit show`. To reverse it:");
            text.command(Self::Undo.command(group, &short_topic));
        }
        text
    }

    /// Explains the table.
    fn effect(&self, text: &mut Text, report: &GroupResetReport) {
        let (redelivered, skipped) = totals(report);
        let (redelivered, verb) = (plural(redelivered, "record"), if report.plan.is_some() { "would" } else { "will" });
        let partitions = |select: &dyn Fn(&OffsetChange) -> bool| {
            let selected: Vec<_> = report.partitions.iter().filter(|change| select(change)).collect();
            let numbers = selected.iter().map(|change| u64::from(change.partition.get()));
            let noun = if selected.len() == 1 { "partition" } else { "partitions" };
            (!selected.is_empty()).then(|| format!("{noun} {}", number_ranges(numbers.map(|n| n..n + 1))))
        };
        text.line(&format!("{redelivered} {verb} be redelivered, and {skipped} skipped."));
        if let Self::Undo = self {
            text.line("Earlier acknowledgements above these offsets return too, and are not counted.");
        } else if let Some(kept) = partitions(&|change| change.before == change.after && change.redelivered > 0) {
            text.line(&format!(
                "Where the offset stays ({kept}), the acknowledgements above it are dropped, so those records are \
                 redelivered too."
            ));
        }
        if let Some(unset) = partitions(&|change| change.after.is_none()) {
            text.line(&format!("Without an offset ({unset}), the next consumer's start position applies."));
        }
        if let Some(pending) = partitions(&|change| report.pending.contains(&change.partition)) {
            text.line(&format!(
                "Not confirmed yet: {pending}. A partition applies the change before it serves the group again."
            ));
        }
    }

    /// The command without its plan token, and each of its flags.
    fn command(&self, group: &str, topic: &str) -> Vec<String> {
        let verb = match self {
            Self::Reset { .. } => "reset",
            Self::Skip(..) => "skip",
            Self::Undo => "undo",
        };
        let mut parts = vec![format!("quorate group {verb} {group}"), format!("--topic {topic}")];
        if let Self::Reset { to, partitions } = self {
            parts.push(format!("--to {}", shlex::try_quote(to).unwrap_or_default()));
            let numbers: Vec<String> = partitions.iter().map(u32::to_string).collect();
            parts.extend((!numbers.is_empty()).then(|| format!("--partition {}", numbers.join(","))));
        }
        if let Self::Skip(partition, offset) = self {
            parts.push(format!("--offset {}:{}", partition.get(), offset.get()));
        }
        parts
    }

    pub fn json(&self, group: &str, report: &GroupResetReport) -> Value {
        let partition = |change: &OffsetChange| {
            json!({
                "partition": change.partition.get(),
                "before": change.before.map(Offset::get),
                "after": change.after.map(Offset::get),
                "redelivered": change.redelivered,
                "skipped": change.skipped,
            })
        };
        let (redelivered, skipped) = totals(report);
        json!({
            "schema": "quorate.group_reset.v1",
            "group": group,
            "topic": report.topic,
            "target": report.target,
            "undo": matches!(self, Self::Undo),
            "done": report.plan.is_none(),
            "plan": report.plan.as_deref().unwrap_or_default(),
            "creates_group": report.creates_group,
            "redelivered": redelivered,
            "skipped": skipped,
            "partitions": report.partitions.iter().map(partition).collect::<Value>(),
            "pending": report.pending.iter().map(|partition| partition.get()).collect::<Value>(),
        })
    }
}

/// The numbers of redelivered and of skipped records.
fn totals(report: &GroupResetReport) -> (u64, u64) {
    let changes = || report.partitions.iter();
    (changes().map(|change| change.redelivered).sum(), changes().map(|change| change.skipped).sum())
}
