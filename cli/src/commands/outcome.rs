//! `quorate outcome` and `quorate resolve`: look up or decide a record's outcome by its idempotency key.

use std::borrow::Cow;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use quorate_client::{Client, KeyLookup, KeyOutcome, LogTime};
use quorate_proto::names::TopicName;
use serde_json::{json, Value};

use crate::support::connect::{client, within_timeout};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::time::{format_timestamp, parse_past_time};

/// Applies without `--timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
/// Time limit for the partitions that the keys do not select.
const OTHER_PARTITIONS_TIMEOUT: Duration = Duration::from_secs(3);

pub const OUTCOME_HELP: &str = "\
Changes nothing. The answer is one of:
  committed       the record is in the log, once
  unknown         not seen so far; it may still be in flight, and `quorate resolve` decides it
  void            it was not committed, and never will be
  outside_window  keys of that age are no longer kept (exit code 3)
  may_be_lost     not in the log, but it may have been acknowledged and lost (exit code 3)
  indeterminate   the partition did not answer within --timeout (exit code 3)

Examples:
  quorate outcome payments payment-17 --key account-7
  quorate outcome orders 2047:13 --key 2047 --output json";

pub const RESOLVE_HELP: &str = "\
If the record is not in the log, its idempotency key becomes void in every partition. Copies that
are still in flight are then refused (KEY_VOID), so it is safe to publish it under a new key.
The command is idempotent. The exit code is 3 if the outcome could not be decided.

Examples:
  quorate resolve payments payment-17 --key account-7
  quorate resolve payments payment-17 --key account-7 --created-at 3h";

#[derive(Debug, Args)]
pub struct KeyArgs {
    /// Topic: [namespace/]name
    pub topic: String,
    /// The record's idempotency key
    pub idempotency_key: String,
    /// Its record key, which selects the partition to ask first. The other partitions are asked too
    #[arg(long, value_name = "RECORD_KEY")]
    pub key: Option<String>,
    /// A time before the record was first sent: 2026-01-31T09:30:00Z, or how long ago (3h). Needed only if the
    /// partition has evicted keys or lost records
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    pub created_at: Option<i64>,
}

pub async fn outcome(args: KeyArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let query = KeyQuery::new(args, global).await?;
    let found = query.look_up_all_partitions().await?;
    Ok(query.show(&found, output).into())
}

pub async fn resolve(args: KeyArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let query = KeyQuery::new(args, global).await?;
    if query.partitions > 1 {
        // Void nothing if some partition has the record or cannot rule it out.
        let found = query.look_up_all_partitions().await?;
        if !matches!(found, KeyOutcome::NotSeenYet { .. } | KeyOutcome::Voided { .. }) {
            return Ok(query.show(&found, output).into());
        }
    }
    let mut decided = query.lookup(None).resolve().await?;
    if matches!(decided, KeyOutcome::Voided { .. }) {
        // The record key may be missing or mistyped, so a copy may be in flight to any partition.
        decided = merge_outcomes(decided, query.lookup(None).resolve_in_other_partitions().await?);
    }
    Ok(query.show(&decided, output).into())
}

/// Looks up one idempotency key, and prints the answer.
pub struct KeyQuery<'a> {
    args: KeyArgs,
    global: &'a GlobalArgs,
    client: Client,
    partitions: usize,
}

impl<'a> KeyQuery<'a> {
    pub async fn new(args: KeyArgs, global: &'a GlobalArgs) -> Result<Self, CliError> {
        let client = client(global).await?;

        let partitions = within_timeout(global, "topic lookup", client.list_partitions(&args.topic)).await?.len();
        Ok(Self { args, global, client, partitions })
    }

    pub fn into_client(self) -> Client {
        self.client
    }

    /// A lookup that ends after `limit`, and with `--timeout` at the latest.
    fn lookup(&self, limit: Option<Duration>) -> KeyLookup {
        let left = self.global.time_left().unwrap_or(DEFAULT_TIMEOUT);
        let lookup = self.client.key_lookup(self.args.topic.as_str(), self.args.idempotency_key.clone());
        let mut lookup = lookup.timeout(limit.map_or(left, |limit| limit.min(left)));
        if let Some(key) = &self.args.key {
            lookup = lookup.record_key(key.clone());
        }
        if let Some(at) = self.args.created_at {
            lookup = lookup.created_at(LogTime(at));
        }
        lookup
    }

    /// The answer of the partition that the keys select, unless another one has the record or cannot rule it out.
    pub async fn look_up_all_partitions(&self) -> Result<KeyOutcome, CliError> {
        let elsewhere = self.lookup(Some(OTHER_PARTITIONS_TIMEOUT));
        let others = tokio::spawn(async move { elsewhere.outcome_in_other_partitions().await });
        let found = self.lookup(None).outcome().await?;
        if matches!(found, KeyOutcome::Committed { .. }) {
            return Ok(found);
        }
        let mut others = others.await.map_err(|error| CliError::error(error.to_string()))??;
        if self.args.key.is_some() {
            // An SDK voids a key only in the partition of its record key.
            others.retain(|other| !matches!(other, KeyOutcome::NotSeenYet { .. }));
        }
        if matches!(found, KeyOutcome::Voided { .. }) && self.args.key.is_some() {
            // A recovered void is final in the partition of its record key, whatever the others have lost.
            others.retain(|other| !matches!(other, KeyOutcome::MayBeLost { .. }));
        }
        Ok(merge_outcomes(found, others))
    }

    /// Whether the record is committed in another partition than the one that `--key` selects.
    pub fn has_other_record_key(&self, outcome: &KeyOutcome) -> bool {
        let selected = || {
            let name: TopicName = self.args.topic.parse().ok()?;
            let routes = self.client.routes();
            routes.topic(&name.to_string())?.partition_of(Some(self.args.key.as_ref()?.as_bytes()), None)
        };
        matches!(outcome, KeyOutcome::Committed { .. }) && selected().is_some_and(|own| own != outcome.partition())
    }

    pub fn show(&self, outcome: &KeyOutcome, output: &Output) -> Exit {
        if output.json {
            output.json(&self.json(outcome));
        } else {
            let partition_name = format!("{}/{}", self.args.topic, outcome.partition().get());
            let (answer, advice) = self.describe(outcome, &partition_name);
            output.line(&format!("{}: {answer}", outcome_name(outcome)));
            output.note(&advice);
        }
        exit(outcome)
    }

    fn json(&self, outcome: &KeyOutcome) -> Value {
        let mut value = json!({
            "schema": "quorate.outcome.v1",
            "outcome": outcome_name(outcome),
            "topic": self.args.topic,
            "partition": outcome.partition().get(),
            "offset": null,
            "epoch": null,
            "other_record_key": self.has_other_record_key(outcome),
        });
        match outcome {
            KeyOutcome::Committed { offset, epoch_and_time: at, .. } => {
                value["offset"] = offset.get().into();
                value["epoch"] = at.map(|(epoch, _)| epoch.get()).into();
                value["committed_at_us"] = at.map(|(_, time)| time.0).into();
            }
            KeyOutcome::NotSeenYet { as_of, .. } => value["as_of_us"] = as_of.0.into(),
            KeyOutcome::OutsideWindow { window_start: remembers_since, .. } => {
                value["retained_since_us"] = remembers_since.0.into();
            }
            KeyOutcome::MayBeLost { lost_through, .. } => value["lost_through_us"] = lost_through.0.into(),
            KeyOutcome::Indeterminate { cause: why, .. } => {
                value["reason"] = why.reason.as_str().into();
                value["message"] = why.to_string().into();
            }
            KeyOutcome::Voided { .. } => {}
        }
        value
    }

    /// Returns the answer and the advice, in words.
    fn describe(&self, outcome: &KeyOutcome, partition_name: &str) -> (String, String) {
        let args = &self.args;
        let (topic, key) = (&args.topic, shell_quote(&args.idempotency_key));
        match outcome {
            KeyOutcome::Committed { offset, epoch_and_time: at, .. } => {
                let when = at.map_or_else(String::new, |(_, time)| format!(", since {}", format_timestamp(time.0)));
                let advice = if self.has_other_record_key(outcome) {
                    "That copy has a different record key from --key. Check --key before you send the record\nagain: \
                     duplicates are detected only within a partition."
                } else {
                    "The record is committed once. Sending it again with this key adds nothing."
                };
                (format!("{partition_name} has it at offset {}{when}", offset.get()), advice.to_owned())
            }
            KeyOutcome::NotSeenYet { as_of, .. } => {
                let record_key =
                    args.key.as_ref().map_or_else(String::new, |key| format!(" --key {}", shell_quote(key)));
                let advice = format!(
                    "It is not committed so far, but a copy may be in flight. To decide its outcome:\n  \
                     quorate resolve {topic} {key}{record_key}"
                );
                (format!("{partition_name} has not seen this key as of {}", format_timestamp(as_of.0)), advice)
            }
            KeyOutcome::Voided { .. } => {
                let advice = "Copies that are still in flight are refused (KEY_VOID). If the record is still\nneeded, \
                              send it under a new idempotency key.";
                (format!("{partition_name} does not have it and never will"), advice.to_owned())
            }
            KeyOutcome::OutsideWindow { window_start: remembers_since, .. } => {
                let advice = format!(
                    "An older copy may be in the log. If you know a time before the record was first\nsent, add it: \
                     --created-at 3h. Otherwise search the log:\n  quorate consume {topic} --partition {} --format \
                     '%T %i %v' --until end",
                    outcome.partition().get()
                );
                (format!("{partition_name} only has keys since {}", format_timestamp(remembers_since.0)), advice)
            }
            KeyOutcome::MayBeLost { lost_through, .. } => {
                let advice = format!(
                    "Records from before {} may have been lost in a recovery,\nin a break-glass, or with an earlier \
                     topic of this name. Consumers may have\nprocessed this one. If you send it again, keep its \
                     idempotency key.\nIf it was first sent after that time, ask again with --created-at.",
                    format_timestamp(lost_through.0)
                );
                (format!("{partition_name} does not have it, but it may have been lost"), advice)
            }
            KeyOutcome::Indeterminate { cause: why, .. } => {
                let advice = format!(
                    "{} ({})\nThe record may or may not be committed. `quorate why {partition_name}` shows the cause; \
                     then ask again.",
                    why.message,
                    why.reason.as_str()
                );
                (format!("{partition_name} did not answer in time"), advice)
            }
        }
    }
}

/// Quotes an argument of a command that the user may copy into a shell.
fn shell_quote(word: &str) -> Cow<'_, str> {
    // Only NUL cannot be quoted, and no argument can contain it.
    shlex::try_quote(word).unwrap_or(Cow::Borrowed(word))
}

/// Combines the answers of several partitions. A commit takes precedence, and then the least certain answer.
fn merge_outcomes(found: KeyOutcome, others: Vec<KeyOutcome>) -> KeyOutcome {
    let weight = |outcome: &KeyOutcome| match outcome {
        KeyOutcome::Committed { .. } => 5,
        KeyOutcome::Indeterminate { .. } => 4,
        KeyOutcome::OutsideWindow { .. } => 3,
        KeyOutcome::MayBeLost { .. } => 2,
        KeyOutcome::NotSeenYet { .. } => 1,
        KeyOutcome::Voided { .. } => 0,
    };
    others.into_iter().fold(found, |best, other| if weight(&other) > weight(&best) { other } else { best })
}

/// The outcome's name in text and JSON output.
fn outcome_name(outcome: &KeyOutcome) -> &'static str {
    match outcome {
        KeyOutcome::Committed { .. } => "committed",
        KeyOutcome::NotSeenYet { .. } => "unknown",
        KeyOutcome::Voided { .. } => "void",
        KeyOutcome::OutsideWindow { .. } => "outside_window",
        KeyOutcome::MayBeLost { .. } => "may_be_lost",
        KeyOutcome::Indeterminate { .. } => "indeterminate",
    }
}

fn exit(outcome: &KeyOutcome) -> Exit {
    match outcome {
        KeyOutcome::Committed { .. } | KeyOutcome::NotSeenYet { .. } | KeyOutcome::Voided { .. } => Exit::Ok,
        KeyOutcome::OutsideWindow { .. } | KeyOutcome::MayBeLost { .. } | KeyOutcome::Indeterminate { .. } => {
            Exit::OutcomeUnknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::{Offset, PartitionNo, Refusal};
    use quorate_proto::refusal::Reason;

    #[test]
    fn a_key_can_be_copied_into_a_shell() {
        assert_eq!([shell_quote("pay-7"), shell_quote("o'hara 7")], ["pay-7", "\"o'hara 7\""]);
    }

    #[test]
    fn an_indeterminate_partition_leaves_the_outcome_undecided() {
        let partition = PartitionNo;
        let unseen = |no| KeyOutcome::NotSeenYet { partition: partition(no), as_of: LogTime(5) };
        let silent = KeyOutcome::Indeterminate {
            partition: partition(2),
            cause: Refusal::new(Reason::Deadline, "no answer", "t/2", "ask again"),
        };
        let committed = KeyOutcome::Committed { partition: partition(3), offset: Offset(7), epoch_and_time: None };
        let partition_name = |found: &KeyOutcome| found.partition().get();
        assert_eq!(partition_name(&merge_outcomes(unseen(0), vec![unseen(1), silent.clone()])), 2);
        assert_eq!(partition_name(&merge_outcomes(unseen(0), vec![silent.clone(), committed])), 3);
        assert_eq!(
            partition_name(&merge_outcomes(KeyOutcome::Voided { partition: partition(0) }, vec![unseen(1)])),
            1,
            "a copy may still arrive in partition 1"
        );
        assert_eq!(
            exit(&merge_outcomes(KeyOutcome::Voided { partition: partition(0) }, vec![silent])),
            Exit::OutcomeUnknown
        );
    }
}
