//! `quorate topic recover`: brings a topic from a bucket into this cluster (protocol T5).
//!
//! The objects are copied first, and the topic is created last. So a failed recovery leaves no incomplete topic,
//! and the same command continues with the copies that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_bucket::recovery::{list_topics, Attempt, PartitionCopy, RecoveryError, StoredTopic};
use quorate_bucket::{Bucket, PartitionFolder};
use quorate_client::admin::{Partitioner, TopicSpec};
use quorate_client::{Client, Offset, PartitionNo, Reason, StartAt, TopicId};
use quorate_proto::control::RetentionChange;
use quorate_proto::groups::{GroupName, OffsetSet};
use quorate_proto::internal::Manifest;
use quorate_proto::names::TopicName;
use quorate_proto::v1::TopicRecovery;
use quorate_server::storage::object_keys;
use serde_json::{json, Value};

use super::args::RecoverArgs;
use super::tiering::object_store_url;
use crate::support::connect::{admin_of, client};
use crate::support::error::CliError;
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, plural, Output, Text};
use crate::support::signals::Interrupt;
use crate::support::time::{format_timestamp, now_micros};
use crate::support::units::format_size;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// A failure of a store ends the command only if it lasts this long.
const RETRY_WINDOW: Duration = Duration::from_secs(120);

/// A topic in a bucket, with the newest manifest of each partition.
struct Source {
    bucket: Bucket,
    topic: StoredTopic,
    manifests: Vec<Manifest>,
}

pub async fn run(args: &RecoverArgs, global: &GlobalArgs, output: &Output) -> Result<(), CliError> {
    let bucket = Bucket::open(&args.from)?.with_retries(RETRY_WINDOW);
    let topics = list_topics(&bucket).await?;
    if topics.is_empty() {
        return Err(CliError::error(format!("{} has no topics", bucket.url_of("")))
            .with_hint("--from takes the old cluster's `object_store_url`, without a cluster ID."));
    }
    let Some(old_name) = &args.topic else {
        output.result(|| list_json(&topics), || list_text(&topics));
        return Ok(());
    };
    let name = full_name(args.new_name.as_ref().unwrap_or(old_name))?;
    let topic = select(topics, &full_name(old_name)?, args.id.as_deref())?;
    let only: BTreeMap<_, _> = args.offsets.iter().cloned().collect();
    if only.len() < args.offsets.len() {
        return Err(CliError::usage("--offsets takes one range for each partition"));
    }
    if name.parse().is_ok_and(|name: TopicName| name.is_reserved()) {
        // The observers would refuse it too, but only after everything has been copied.
        return Err(CliError::usage(format!("{name}: namespaces that start with `_` are reserved")));
    }
    if let Err(error) = &topic.manifest {
        let hint = "No partition of the topic has a readable manifest. Restore an earlier version of it in the bucket.";
        return Err(CliError::from(error.clone()).with_hint(hint));
    }
    let mut manifests = topic.manifests(&bucket, &only).await?;
    let now = now_micros();
    for manifest in &mut manifests {
        manifest.topic.clone_from(&name);
        manifest.recovered_at_us = now;
    }
    let source = Source { bucket, topic, manifests };
    if !args.dry_run {
        source.recover(&name, &client(global).await?, global, output).await?;
    }
    output.result(|| source.to_json(&name, !args.dry_run), || source.to_text(&name, !args.dry_run));
    Ok(())
}

impl From<RecoveryError> for CliError {
    fn from(error: RecoveryError) -> Self {
        let Some((partition, offsets)) = error.damage else { return error.cause.into() };
        let other_way = match offsets {
            Some(lost) if lost.start == 0 => format!("recover the records after it with `--offsets {partition}={}..`", lost.end),
            Some(lost) => format!(
                "recover the records before it with `--offsets {partition}=..{}`, or those after it with `--offsets {partition}={}..`",
                lost.start, lost.end
            ),
            None => format!("leave its partition empty with `--offsets {partition}=0..0`"),
        };
        Self::from(error.cause).with_hint(&format!("Restore the object, or {other_way}."))
    }
}

fn full_name(name: &str) -> Result<String, CliError> {
    name.parse::<TopicName>().map(|name| name.to_string()).map_err(|bad| CliError::usage(bad.to_string()))
}

fn select(mut topics: Vec<StoredTopic>, name: &str, id: Option<&str>) -> Result<StoredTopic, CliError> {
    topics.retain(|topic| id.map_or(!topic.is_unfinished_copy, |id| TopicId::from_hex(id) == Some(topic.id)));
    // A topic without a readable manifest may be the one that is meant.
    topics.retain(|topic| topic.manifest.as_ref().ok().is_none_or(|manifest| manifest.topic == name));
    let hint = "Run the command without a topic to list those in the bucket.";
    match topics.len() {
        0 => Err(CliError::usage(format!("the bucket has no such topic: {name}")).with_hint(hint)),
        1 => Ok(topics.remove(0)),
        count => Err(CliError::usage(format!("{count} topics in the bucket may be {name}; select one with --id"))
            .with_hint(hint)),
    }
}

fn list_json(topics: &[StoredTopic]) -> Value {
    let one = |topic: &StoredTopic| {
        let manifest = topic.manifest.as_ref().ok();
        json!({
            "topic": manifest.map(|manifest| &manifest.topic),
            "topic_id": topic.id.to_string(),
            "cluster_id": topic.cluster.to_string(),
            "partitions": manifest.map(|manifest| manifest.partition_count),
            "deleted": manifest.map(|manifest| manifest.deleted),
            "unfinished_copy": topic.is_unfinished_copy,
            "error": topic.manifest.as_ref().err().map(ToString::to_string),
        })
    };
    json!({ "schema": "quorate.bucket_topics.v1", "topics": topics.iter().map(one).collect::<Value>() })
}

fn list_text(topics: &[StoredTopic]) -> Text {
    let mut text = Text::default();
    for of_cluster in topics.chunk_by(|left, right| left.cluster == right.cluster) {
        text.line(&format!("cluster {}:", of_cluster[0].cluster));
        let row = |topic: &StoredTopic| {
            let name = match &topic.manifest {
                _ if topic.is_unfinished_copy => "(unfinished recovery)".to_owned(),
                Ok(found) => escape(&found.topic) + if found.deleted { " (deleted)" } else { "" },
                Err(_) => "(no readable manifest)".to_owned(),
            };
            let partitions = topic.manifest.as_ref().map(|found| found.partition_count.to_string()).unwrap_or_default();
            vec![name, partitions, topic.id.to_string()]
        };
        text.table(&["topic", "partitions", "id"], of_cluster.iter().map(row).collect(), &[1]);
    }
    text.line("Nothing was recovered. Repeat the command with a topic's name.");
    text
}

impl Source {
    async fn recover(&self, name: &str, client: &Client, global: &GlobalArgs, output: &Output) -> Result<(), CliError> {
        let spec = self.spec(name)?;
        let cluster = destination(client, name, global).await?;
        let attempt = Attempt::open(&cluster, self.topic.id, name).await?;
        let id = attempt.topic();
        let copies = cluster.folder(id).url_of("");
        let interrupt = Interrupt::install("interrupted")?;
        let copied = tokio::select! {
            copied = self.copy(&cluster, id, output) => copied.map_err(CliError::from),
            () = interrupt.received() => Err(CliError::error("interrupted")),
        };
        output.progress("");
        let resume = format!("The topic was not created. The next attempt reuses the copies in {copies}.");
        copied.map_err(|failure| failure.with_hint(&resume))?;
        attempt.forget().await?;
        match client.admin().unstable().recover_topic(spec, self.recovery(id)).await {
            Ok(_) => self.wait_until_served(client, name).await,
            Err(refusal)
                if matches!(refusal.reason, Reason::Forbidden | Reason::LimitExceeded | Reason::InvalidArgument)
                    && attempt.remember().await.is_ok() =>
            {
                Err(CliError::from(refusal).with_hint(&resume))
            }
            // A repeated request may have created the topic, which then needs its objects.
            Err(refusal) => {
                Err(CliError::from(refusal).with_hint(&format!("Unless a topic has the ID {id}, delete {copies}.")))
            }
        }
    }

    async fn copy(&self, cluster: &Bucket, id: TopicId, output: &Output) -> Result<(), RecoveryError> {
        let copied = AtomicU64::new(0);
        let total = format_size(self.manifests.iter().map(bytes).sum());
        let mut work = std::pin::pin!(async {
            for (number, manifest) in (0..).zip(&self.manifests) {
                let from = self.topic.partition(&self.bucket, number);
                let to = PartitionFolder::new(cluster, id, PartitionNo(number));
                PartitionCopy { from, to, manifest, read_keys: object_keys, copied: &copied }.run().await?;
            }
            Ok(())
        });
        loop {
            if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
                return result;
            }
            output.progress(&format!("copied {} of {total}", format_size(copied.load(Ordering::Relaxed))));
        }
    }

    fn groups(&self) -> BTreeSet<String> {
        let names = self.manifests.iter().flat_map(|manifest| &manifest.groups).map(|offset| &offset.group);
        names.filter(|name| name.parse::<GroupName>().is_ok()).cloned().collect()
    }

    fn spec(&self, name: &str) -> Result<TopicSpec, CliError> {
        let newest = self.manifests.iter().max_by_key(|manifest| manifest.written_at_us);
        let partitioner = Partitioner::try_from(newest.map_or(0, |manifest| manifest.partitioner))
            .map_err(|_| CliError::error("the topic has a partitioner that this version does not know"))?;
        let settings = RetentionChange::from(newest.and_then(|manifest| manifest.settings));
        Ok(TopicSpec::new(name)
            .partitions(self.manifests.len() as u32)
            .partitioner(partitioner)
            .options(settings.into()))
    }

    fn recovery(&self, id: TopicId) -> TopicRecovery {
        let origin_id = self.manifests.first().map(|manifest| manifest.origin_id.clone()).unwrap_or_default();
        TopicRecovery {
            origin_id,
            topic_id: id.to_bytes().to_vec().into(),
            groups: self.groups().into_iter().collect(),
        }
    }

    /// A partition answers only once it has loaded its history.
    async fn wait_until_served(&self, client: &Client, name: &str) -> Result<(), CliError> {
        for partition in (0..).map(PartitionNo).take(self.manifests.len()) {
            client.list_offset(name, partition, StartAt::Latest).await.map_err(|refusal| {
                CliError::from(refusal)
                    .with_hint("The topic was created, but is not served yet. See `quorate topic describe`.")
            })?;
        }
        Ok(())
    }

    fn to_json(&self, name: &str, done: bool) -> Value {
        let partition = |manifest: &Manifest| {
            let groups = manifest.groups.iter().map(|one| (one.group.clone(), one.offset));
            json!({
                "partition": manifest.partition,
                "low_watermark": manifest.low_watermark,
                "end_offset": manifest.end,
                "next_offset": manifest.resume_offset().get(),
                "bytes": bytes(manifest),
                "last_record_us": manifest.extents.last().map(|last| last.last_time_us),
                "manifest_written_at_us": manifest.written_at_us,
                "known_lost_records": known_lost(manifest),
                "keys_complete_since_us": manifest.keys_complete_since().0,
                "voids": manifest.voids.as_ref().map_or(0, |voids| voids.times_us.len()),
                "dead_letters_redelivered": redelivered(manifest),
                "dead_letters_lost": lost_dead_letters(manifest),
                "groups": groups.collect::<Value>(),
            })
        };
        json!({
            "schema": "quorate.topic_recover.v1",
            "done": done,
            "topic": name,
            "source_cluster_id": self.topic.cluster.to_string(),
            "source_topic_id": self.topic.id.to_string(),
            "partition": self.manifests.iter().map(partition).collect::<Value>(),
        })
    }

    fn to_text(&self, name: &str, done: bool) -> Text {
        let mut text = Text::default();
        let verb = if done { "recovered" } else { "would recover" };
        text.line(&format!("{verb} {name} from cluster {}", self.topic.cluster));
        let row = |manifest: &Manifest| {
            let last =
                manifest.extents.last().map_or_else(|| "-".to_owned(), |last| format_timestamp(last.last_time_us));
            vec![
                manifest.partition.to_string(),
                manifest.low_watermark.to_string(),
                manifest.end.to_string(),
                format_size(bytes(manifest)),
                last,
            ]
        };
        let rows = self.manifests.iter().map(row).collect();
        text.table(&["partition", "first", "end", "size", "last record"], rows, &[0, 1, 2, 3]);
        if let Some(next) = self.manifests.iter().map(Manifest::resume_offset).min().filter(|_| done) {
            text.line(&format!("New records start after a gap, at offset {} or above.", next.get()));
        }
        for (title, items) in [("Recovered:", self.recovered()), ("May have been lost:", self.lost())] {
            text.line("");
            text.line(title);
            items.iter().for_each(|item| text.column("  - ", item));
        }
        text
    }

    fn recovered(&self) -> Vec<String> {
        let since = self.manifests.iter().map(Manifest::keys_complete_since).max().filter(|since| since.0 > 0);
        let since = since.map(|since| format!(", from {} on", format_timestamp(since.0))).unwrap_or_default();
        let mut items = vec![format!("The idempotency keys of these records, and the voids{since}.")];
        let groups = self.groups().into_iter().collect::<Vec<_>>().join(", ");
        if !groups.is_empty() {
            items.push(format!("The offsets and acknowledgements of the groups {groups}."));
        }
        if let count @ 1.. = self.manifests.iter().map(redelivered).sum::<u64>() {
            let letters = plural(count, "unsettled dead letter");
            items.push(format!("{letters}: each record is delivered to its group again."));
        }
        items
    }

    fn lost(&self) -> Vec<String> {
        let known = match self.manifests.iter().map(known_lost).sum::<u64>() {
            0 => String::new(),
            lost => format!(" The old cluster had at least {} there.", plural(lost, "record")),
        };
        let written_at = self.manifests.iter().map(|manifest| manifest.written_at_us).min().unwrap_or_default();
        let mut items = vec![
            format!(
                "Records from each end on, even if they were acknowledged and processed.{known} Publish them again \
                 with the same idempotency keys."
            ),
            format!("Acknowledgements, voids and dead letters after {}.", format_timestamp(written_at)),
        ];
        if let count @ 1.. = self.manifests.iter().map(lost_dead_letters).sum::<u64>() {
            items.push(format!("{} of records that are not recovered.", plural(count, "unsettled dead letter")));
        }
        items.push("Settled dead letters, the delivery history, and the positions of named producers.".to_owned());
        items
    }
}

/// This cluster's folder in its object store. Fails before anything is copied if the name is taken.
async fn destination(client: &Client, name: &str, global: &GlobalArgs) -> Result<Bucket, CliError> {
    let admin = admin_of(client, global);
    match admin.describe_topic(name).await {
        Ok(_) => return Err(CliError::usage(format!("{name} exists already; choose another name with --as"))),
        Err(refusal) if refusal.reason != Reason::UnknownTopic => return Err(refusal.into()),
        Err(_) => {}
    }
    let unknown = || CliError::error("no data node reports its object store; this needs `describe` on the cluster");
    let url = object_store_url(&admin).await?.ok_or_else(unknown)?;
    let folder = Bucket::open(&url)?.with_retries(RETRY_WINDOW).folder(client.cluster_id());
    folder.check_local_owner()?;
    Ok(folder)
}

fn bytes(manifest: &Manifest) -> u64 {
    manifest.extents.iter().map(|extent| extent.bytes).sum()
}

/// The records that existed when the manifest was written, and are not recovered.
fn known_lost(manifest: &Manifest) -> u64 {
    OffsetSet::from_wire(&manifest.gaps).count_missing_in(Offset(manifest.end)..Offset(manifest.high_watermark))
}

/// The unsettled dead letters whose records are delivered again.
fn redelivered(manifest: &Manifest) -> u64 {
    manifest.groups.iter().map(|group| manifest.redelivered(group).count()).sum()
}

/// The unsettled dead letters whose records are not in the bucket.
fn lost_dead_letters(manifest: &Manifest) -> u64 {
    let unsettled: u64 = manifest.groups.iter().map(|group| OffsetSet::from_wire(&group.dead_lettered).count()).sum();
    unsettled - redelivered(manifest)
}
