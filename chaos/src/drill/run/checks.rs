//! After the faults: read the canary back, and check that all partitions serve and that their replicas agree.

use futures::stream::{self, StreamExt};
use quorate_client::admin::PartitionDescription;
use quorate_client::{Client, StartAt};
use quorate_ops::verify::compare_newest;

use super::topology::{summarise, Topology};
use super::{canary, cluster_lock, Runner};
use crate::audit::{read_back, Ledger, PartitionOffsets};
use crate::drill::report::{Check, Failover, Phase};
use crate::Error;

/// Partitions that are checked at the same time. A node reads for one of them at a time.
const CONCURRENCY: usize = 4;
/// The observers keep this many failovers.
pub(super) const MAX_FAILOVERS: u32 = 1_000;

/// Reads the canary from `from` to its end into the ledger. Returns whether the reader reached the end.
pub(super) async fn read_canary(
    reader: &Client,
    topic: &str,
    from: &PartitionOffsets,
    ledger: &mut Ledger,
) -> Result<bool, Error> {
    let mut starts = from.clone();
    for (partition, start) in &mut starts {
        // Records that are no longer there count as lost; they must not stop the reader.
        *start = (*start).max(reader.list_offset(topic, *partition, StartAt::Earliest).await?);
    }
    read_back(reader, topic, &starts, ledger).await
}

/// Checks every partition of every topic.
///
/// # Errors
/// The drill was interrupted.
pub(super) async fn check_partitions(runner: &Runner<'_>, client: &Client) -> Result<Vec<Check>, Error> {
    let check = |name: &str, problems: Vec<String>, detail: String| Check {
        name: name.to_owned(),
        passed: problems.is_empty(),
        detail: if problems.is_empty() { detail } else { summarise(&problems) },
    };
    let partitions = match Topology::fetch(client).await {
        Ok(topology) => topology.partitions,
        Err(error) => return Ok(vec![check("Every partition serves", vec![error.to_string()], String::new())]),
    };
    let (mut not_serving, mut differing, mut bytes) = (Vec::new(), Vec::new(), 0);
    let results =
        stream::iter(&partitions).map(|partition| async move { (partition, examine(client, partition).await) });
    let mut results = results.buffered(CONCURRENCY);
    while let Some((partition, result)) = results.next().await {
        runner.check_interrupt()?;
        let name = format!("{}/{}", partition.topic, partition.partition.get());
        match result {
            Finding::Agrees { bytes_read } => bytes += bytes_read,
            Finding::NotServing(error) => {
                not_serving.push(format!("{name}: {error}"));
                differing.push(format!("{name}: not compared"));
            }
            Finding::Differs(error) => differing.push(format!("{name}: {error}")),
        }
    }
    let own = |topic: &str| topic.starts_with(canary::TOPIC_PREFIX) || topic == cluster_lock::TOPIC;
    let (all, real) = (partitions.len(), partitions.iter().filter(|partition| !own(&partition.topic)).count());
    Ok(vec![
        check(
            "Every partition serves",
            not_serving,
            format!("{all} partitions answered, {real} of them of real topics"),
        ),
        check("Replica digests agree", differing, format!("{all} partitions compared, {} KiB read", bytes >> 10)),
    ])
}

enum Finding {
    Agrees { bytes_read: u64 },
    NotServing(Error),
    Differs(Error),
}

async fn examine(client: &Client, partition: &PartitionDescription) -> Finding {
    // A linearizable read: only a leader with a lease and a majority answers it.
    match client.list_offset(&partition.topic, partition.partition, StartAt::Latest).await {
        Ok(end) => match compare_newest(client, partition, end.get()).await {
            Ok(bytes_read) => Finding::Agrees { bytes_read },
            Err(error) => Finding::Differs(error.into()),
        },
        // The topic was deleted in the meantime.
        Err(refusal) if refusal.reason == quorate_client::Reason::UnknownTopic => Finding::Agrees { bytes_read: 0 },
        Err(refusal) => Finding::NotServing(refusal.into()),
    }
}

/// Reports the deletion of one of the drill's groups.
pub(super) fn group_deleted(group: &str, result: Result<(), Error>) -> Check {
    Check {
        name: "Consumer group deleted".to_owned(),
        passed: result.is_ok(),
        detail: result.map_or_else(|error| error.to_string(), |()| format!("group {group} and its offsets are gone")),
    }
}

/// The ID of the newest failover on record.
pub(super) async fn newest_failover(client: &Client) -> Result<u64, Error> {
    Ok(client.admin().unstable().list_failovers(1).await?.failovers.last().map_or(0, |failover| failover.id))
}

/// The failovers of `topic` after the one with ID `after`.
pub(super) async fn failovers(
    client: &Client,
    topology: &Topology,
    topic: &str,
    after: u64,
) -> Result<Vec<Failover>, Error> {
    let all = client.admin().unstable().list_failovers(MAX_FAILOVERS).await?.failovers.into_iter();
    let ours = all.filter(|failover| failover.id > after && failover.topic == topic && !failover.withdrawn);
    let phase = |phase: quorate_proto::v1::Phase| Phase {
        name: phase.name().to_string(),
        duration_ms: phase.duration_us as f64 / 1e3,
    };
    let convert = |failover: quorate_proto::v1::Failover| Failover {
        partition: failover.partition,
        from: topology.data_node_name(failover.old_leader_node),
        to: topology.data_node_name(failover.new_leader_node),
        cause: failover.cause().to_string(),
        phases: failover.phases.into_iter().map(phase).collect(),
    };
    Ok(ours.map(convert).collect())
}
