//! `quorate verify`: compares the replicas of a running cluster, or checks a stopped node's data directory.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use quorate_client::admin::PartitionDescription;
use quorate_ops::verify::{verify, verify_remote, Comparison, Difference, ReplicaResult, ScanProgress, VerifyError};
use quorate_server::{check, CheckedDir, CheckedPartition};
use serde_json::{json, Value};

use crate::commands::partition::topic_or_partition;
use crate::commands::topic::tiering::uses_object_store;
use crate::support::connect::{admin_of, client};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::units::format_size;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
#[command(after_help = "\
Every replica reads its files from disk, validates all checksums and computes the digest chain.
Differences are reported by partition, offsets and node. A damaged replica is then repaired
automatically.

With --remote, the leaders of tiered topics read every object from the object store instead, and
check it against the digest chain in the partition's log.

With --data-dir, the directory of a stopped node is checked instead, without changing it.

The exit code is 12 if anything differs or is damaged, and 10 if a replica did not answer.

Examples:
  quorate verify
  quorate verify orders/0 --output json
  quorate verify ledger --remote
  quorate verify --data-dir /var/lib/quorate/node-1")]
pub struct VerifyArgs {
    /// Topics or partitions (orders, orders/0); a final slash marks a topic [default: all]
    targets: Vec<String>,
    /// Maximum read rate of each node, in MiB per second
    #[arg(long, value_name = "MIB", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=65_536))]
    rate: u64,
    /// Check the records in the object store instead of those on the replicas
    #[arg(long)]
    remote: bool,
    /// Check this data directory of a stopped node
    #[arg(long, value_name = "DIR", conflicts_with_all = ["targets", "rate", "remote"])]
    pub data_dir: Option<PathBuf>,
    /// The node's `wal_dir` [default: `wal` in the data directory]
    #[arg(long, value_name = "DIR", requires = "data_dir")]
    pub wal_dir: Option<PathBuf>,
}

pub async fn online(args: VerifyArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let client = client(global).await?;
    let topics = admin_of(&client, global).list_topics().await?.topics;
    let tiered: Vec<String> =
        topics.iter().filter(|topic| uses_object_store(topic)).map(|topic| topic.name.clone()).collect();
    let all: Vec<PartitionDescription> = topics.into_iter().flat_map(|topic| topic.partitions).collect();
    let mut chosen = select_partitions(all, &args.targets)?;
    if args.remote {
        chosen.retain(|partition| tiered.contains(&partition.topic));
        if chosen.is_empty() {
            return Err(CliError::usage("there is nothing to verify: --remote is for tiered topics"));
        }
    }
    let has_remote = chosen.iter().any(|partition| tiered.contains(&partition.topic));
    let progress = ScanProgress::default();
    let work = async {
        let mut comparisons = Vec::with_capacity(chosen.len());
        for (n, partition) in chosen.iter().enumerate() {
            let name = format!("{}/{} ({} of {})", partition.topic, partition.partition.get(), n + 1, chosen.len());
            let one = async {
                match args.remote {
                    true => verify_remote(&client, partition, args.rate << 20, &progress).await,
                    false => verify(&client, partition, args.rate << 20, &progress).await,
                }
            };
            comparisons.push(with_progress(one, &name, &progress, output).await?);
        }
        Ok::<_, CliError>(comparisons)
    };
    let comparisons = match global.timeout {
        Some(limit) => tokio::time::timeout(global.time_left().unwrap_or(limit), work).await.unwrap_or_else(|_| {
            Err(CliError::deadline(format!(
                "verify: not done within {limit:?}; name fewer partitions, or raise --timeout"
            )))
        }),
        None => work.await,
    };
    output.progress("");
    let comparisons = comparisons?;
    if output.json {
        output.json(&json!({
            "schema": "quorate.verify.v1",
            "identical": comparisons.iter().all(|v| v.differences.is_empty() && v.is_complete()),
            "partitions": comparisons.iter().map(to_json).collect::<Vec<_>>(),
        }));
    } else if args.remote {
        show_remote(&comparisons, output);
    } else {
        show(&comparisons, progress.get().0, output);
        if has_remote {
            output.note("The object store was not read. `quorate verify --remote` checks it.");
        }
    }
    Ok(if comparisons.iter().any(|comparison| !comparison.differences.is_empty()) {
        Exit::VerificationFailed.into()
    } else if comparisons.iter().all(Comparison::is_complete) {
        Exit::Ok.into()
    } else {
        Exit::Unhealthy.into()
    })
}

/// The named partitions in order, or all partitions if none is named.
fn select_partitions(all: Vec<PartitionDescription>, named: &[String]) -> Result<Vec<PartitionDescription>, CliError> {
    if named.is_empty() {
        return Ok(all);
    }
    let mut chosen = Vec::new();
    for name in named {
        let full = |topic: &str| if topic.contains('/') { topic.to_owned() } else { format!("default/{topic}") };
        let (topic, number) = topic_or_partition(name, |topic| all.iter().any(|p| full(&p.topic) == full(topic)))?;
        let is_named =
            |p: &&PartitionDescription| full(&p.topic) == full(&topic) && number.is_none_or(|n| p.partition.get() == n);
        let before = chosen.len();
        chosen.extend(all.iter().filter(is_named).cloned());
        if chosen.len() == before {
            return Err(CliError::usage(format!("there is no topic or partition `{name}` (`quorate topic list`)")));
        }
    }
    Ok(chosen)
}

/// Runs `work`, and shows its progress meanwhile.
async fn with_progress(
    work: impl std::future::Future<Output = Result<Comparison, VerifyError>>,
    name: &str,
    progress: &ScanProgress,
    output: &Output,
) -> Result<Comparison, CliError> {
    tokio::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return Ok(done?),
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {
                let (read, total) = progress.get();
                output.progress(&format!("{name}: {} of {} read", format_size(read), format_size(total)));
            }
        }
    }
}

fn to_json(comparison: &Comparison) -> Value {
    let compared = comparison.compared();
    json!({
        "topic": comparison.topic,
        "partition": comparison.partition,
        "raft_group_id": comparison.group,
        "from_offset": comparison.from,
        "to_offset": comparison.to,
        "compared_to": compared.as_ref().map(|(offset, _)| offset),
        "digest": compared.map(|(_, digest)| hex(&digest)),
        "complete": comparison.is_complete(),
        "replicas": comparison.results.iter().map(result).collect::<Vec<_>>(),
        "differences": comparison.differences.iter().map(difference).collect::<Vec<_>>(),
    })
}

fn result(result: &ReplicaResult) -> Value {
    let scan = result.scan.as_ref().ok();
    json!({
        "node": result.node,
        "replica": result.replica,
        "disk_id": scan.map(|scan| &scan.identity.disk_id),
        "end_offset": scan.map(|scan| scan.identity.end_offset),
        "digest": scan.and_then(|scan| scan.digests.last_key_value()).map(|(_, digest)| hex(digest)),
        "bytes_read": scan.map(|scan| scan.read),
        "read_at_us": scan.map(|scan| scan.read_at_us),
        "error": result.scan.as_ref().err(),
    })
}

fn difference(difference: &Difference) -> Value {
    json!({
        "from_offset": difference.from,
        "to_offset": difference.to,
        "nodes": difference.nodes,
        "message": difference.what,
    })
}

fn show_remote(comparisons: &[Comparison], output: &Output) {
    let name = |comparison: &Comparison| format!("{}/{}", comparison.topic, comparison.partition);
    let rows = comparisons.iter().map(|comparison| {
        let read = comparison.results.iter().flat_map(|result| &result.scan).map(|scan| scan.read).sum();
        let result = match (comparison.differences.is_empty(), comparison.is_complete()) {
            (false, _) => "DAMAGED",
            (true, true) => "intact",
            (true, false) => "not verified",
        };
        vec![name(comparison), range(comparison.from, comparison.to), format_size(read), result.to_owned()]
    });
    output.table(&["partition", "remote offsets", "size", "result"], rows.collect(), &[2]);
    for comparison in comparisons {
        for found in &comparison.differences {
            // A fault of the manifest has no offsets.
            let offsets = (found.from < found.to).then(|| format!(", offsets {}", range(found.from, found.to)));
            output.item(&format!("{}{}: {}", name(comparison), offsets.unwrap_or_default(), found.what));
        }
        for why in comparison.results.iter().filter_map(|result| result.scan.as_ref().err()) {
            output.item(&format!("{}: {why}", name(comparison)));
        }
    }
    if comparisons.iter().any(|comparison| !comparison.differences.is_empty()) {
        output.line("Runbook: docs/runbooks/object-damaged.md");
    }
}

fn show(comparisons: &[Comparison], read: u64, output: &Output) {
    let rows = comparisons.iter().map(|comparison| {
        let answered = comparison.results.iter().filter(|result| result.scan.is_ok()).count();
        let result = match (comparison.differences.is_empty(), comparison.is_complete()) {
            (false, _) => "DIFFERENT",
            (true, true) => "identical",
            (true, false) => "not all compared",
        };
        vec![
            format!("{}/{}", comparison.topic, comparison.partition),
            range(comparison.from, comparison.to),
            format!("{answered} of {}", comparison.results.len()),
            result.to_owned(),
        ]
    });
    output.table(&["partition", "offsets", "replicas", "result"], rows.collect(), &[]);
    for comparison in comparisons {
        let name = format!("{}/{}", comparison.topic, comparison.partition);
        for found in &comparison.differences {
            output.line(&format!("{name}, offsets {}, {}:", range(found.from, found.to), found.nodes.join(" and ")));
            output.item(&found.what);
        }
        for result in &comparison.results {
            match &result.scan {
                Ok(scan) if scan.identity.end_offset < comparison.to => {
                    output
                        .line(&format!("{name}: {} has only reached offset {}", result.node, scan.identity.end_offset));
                }
                Ok(_) => {}
                Err(why) => output.line(&format!("{name}: {} did not answer: {why}", result.node)),
            }
        }
    }
    let differences: usize = comparisons.iter().map(|comparison| comparison.differences.len()).sum();
    output.line(&format!("{} read from disk, {}", format_size(read), plural(differences, "difference")));
}

/// `quorate verify --data-dir`.
pub fn offline(dir: &Path, wal: Option<&Path>, output: &Output) -> Result<ExitCode, CliError> {
    let wal = wal.map_or_else(|| dir.join("wal"), Path::to_owned);
    if dir.join("partitions").is_dir() && !wal.is_dir() {
        return Err(CliError::usage(format!(
            "there is no write-ahead log at {}; if the node's configuration sets wal_dir, name it with --wal-dir DIR",
            wal.display()
        )));
    }
    let mut last_update = Instant::now();
    let checked = check(dir, &wal, &mut |read, total| {
        if last_update.elapsed() >= PROGRESS_INTERVAL {
            last_update = Instant::now();
            output.progress(&format!("{} of {} read", format_size(read), format_size(total)));
        }
    });
    output.progress("");
    let checked = checked.map_err(|error| CliError::error(error.to_string()))?;
    if output.json {
        output.json(&directory(&checked));
    } else {
        show_directory(&checked, output);
    }
    if !checked.unchecked.is_empty() {
        let wal = wal.display();
        output.note(&format!("The log was read from {wal}. If the node's wal_dir is elsewhere, use --wal-dir DIR."));
    }
    Ok(if checked.is_intact() { Exit::Ok.into() } else { Exit::VerificationFailed.into() })
}

fn directory(checked: &CheckedDir) -> Value {
    let partition = |p: &CheckedPartition| {
        let faults = p.faults.iter();
        let faults = faults.map(|f| json!({ "from_offset": f.from.get(), "to_offset": f.to.get(), "message": f.what }));
        json!({
            "topic": p.topic,
            "partition": p.partition,
            "raft_group_id": p.group.get(),
            "replica": p.replica.get(),
            "from_offset": p.first.get(),
            "to_offset": p.end.get(),
            "records_in_log": p.wal_records,
            "digest": p.digest,
            "differences": faults.collect::<Vec<_>>(),
        })
    };
    json!({
        "schema": "quorate.verify_directory.v1",
        "intact": checked.is_intact(),
        "cluster_id": checked.identity.cluster.to_string(),
        "node": checked.identity.node.get(),
        "disk_id": checked.identity.disk.to_string(),
        "faults": checked.faults,
        "remarks": checked.remarks,
        "unchecked": checked.unchecked.iter().map(|group| group.get()).collect::<Vec<_>>(),
        "partitions": checked.partitions.iter().map(partition).collect::<Vec<_>>(),
    })
}

fn show_directory(checked: &CheckedDir, output: &Output) {
    let identity = &checked.identity;
    output.line(&format!("data directory of {} in cluster {}", identity.node, identity.cluster));
    let rows = checked.partitions.iter().map(|p| {
        let result = if p.faults.is_empty() { "intact" } else { "DAMAGED" };
        let name = format!("{}/{}", p.topic, p.partition);
        let files = range(p.first.get(), p.end.get());
        vec![name, p.replica.get().to_string(), files, p.wal_records.to_string(), result.to_owned()]
    });
    output.table(&["partition", "replica", "offsets in segments", "records in wal", "result"], rows.collect(), &[1, 3]);
    if checked.partitions.iter().any(|p| p.wal_records > 0) {
        output.line("WAL counts include duplicates. The next start writes these records to segments.");
    }
    for p in &checked.partitions {
        for fault in &p.faults {
            output.line(&format!("{}/{}, offsets {}:", p.topic, p.partition, range(fault.from.get(), fault.to.get())));
            output.item(&fault.what);
        }
    }
    checked.faults.iter().for_each(|fault| output.line(&format!("DAMAGED: {fault}")));
    for group in &checked.unchecked {
        output.line(&format!("not checked: the files of {group}, which the write-ahead log does not mention"));
    }
    checked.remarks.iter().for_each(|remark| output.line(remark));
}

/// Formats `from..to` as an inclusive range.
fn range(from: u64, to: u64) -> String {
    match to.saturating_sub(from) {
        0 => "none".to_owned(),
        1 => from.to_string(),
        _ => format!("{from}-{}", to - 1),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use quorate_client::{filled, PartitionNo};

    use super::*;

    #[test]
    fn a_topic_selects_all_its_partitions_and_unknown_names_are_refused() {
        let partition = |topic: &str, partition| {
            filled!(PartitionDescription { topic: topic.into(), partition: PartitionNo(partition) })
        };
        let all = vec![partition("default/a", 0), partition("default/a", 1), partition("bank/a", 0)];
        let chosen = |named: &[&str]| {
            let named: Vec<String> = named.iter().map(|name| (*name).to_owned()).collect();
            Some(
                select_partitions(all.clone(), &named)
                    .ok()?
                    .iter()
                    .map(|p| format!("{}/{}", p.topic, p.partition.get()))
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(chosen(&[]).map(|c| c.len()), Some(3));
        assert_eq!(chosen(&["a"]), Some(vec!["default/a/0".to_owned(), "default/a/1".to_owned()]));
        assert_eq!(chosen(&["a/1", "bank/a"]), Some(vec!["default/a/1".to_owned(), "bank/a/0".to_owned()]));
        assert_eq!(chosen(&["b"]), None);
        assert_eq!(chosen(&["a/7"]), None);
    }

    #[test]
    fn ranges_are_shown_with_both_ends() {
        assert_eq!([range(3, 3), range(3, 4), range(3, 7)], ["none", "3", "3-6"]);
    }
}
