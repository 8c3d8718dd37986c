//! Retention and consumer groups. The test in `trace` runs these cases.

use std::path::Path;

use quorate_chaos::cluster::Cluster;
use quorate_client::{Client, Offset, PartitionNo, Reason, Record, StartAt};

use super::fixture::{next, next_error};
use super::trace::{acknowledge, json, reset, run};
use crate::common::{eventually, scrape, until};

/// Counts the index files below `path`. Each closed segment has one.
fn closed_segments(path: &Path) -> usize {
    let below = std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| closed_segments(&entry.path()));
    below.sum::<usize>() + usize::from(path.extension().is_some_and(|extension| extension == "index"))
}

/// A topic with one partition and a size limit of 1 MiB.
struct SmallTopic<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
    name: &'static str,
    checks: u32,
}

impl<'a> SmallTopic<'a> {
    /// Creates the topic, and the groups at offset 0.
    fn create(cluster: &'a Cluster, client: &'a Client, name: &'static str, flags: &str, groups: &[&str]) -> Self {
        json(cluster, &format!("topic create {name} --retention-bytes 1MiB{flags}"));
        groups.iter().for_each(|group| reset(cluster, group, name, "earliest"));
        Self { cluster, client, name, checks: 0 }
    }

    /// Any change of the settings starts a retention check, which otherwise runs every 10 s.
    fn check_retention(&mut self) {
        self.checks += 1;
        json(self.cluster, &format!("topic alter {} --trace-history {}", self.name, (1 << 20) + self.checks));
    }

    /// Publishes five records. The first three get a segment each, and the last two fill the size limit.
    async fn fill(&mut self) {
        let group = json(self.cluster, &format!("partition describe {}/0", self.name))["raft_group_id"].to_string();
        let folders =
            [1, 2, 3].map(|id| self.cluster.files().data(&format!("node-{id}")).join("partitions").join(&group));
        let producer = self.client.producer(self.name).build().await.expect("a producer");
        for (index, kib) in [260, 260, 260, 600, 600].into_iter().enumerate() {
            let sent = producer.send(Record::new(vec![0; kib << 10])).await.expect("buffered");
            sent.await.expect("committed");
            if index < 3 {
                until("the segment is closed on every node", || {
                    self.check_retention();
                    folders.iter().all(|folder| closed_segments(folder) > index).then_some(())
                });
            }
        }
    }

    /// Waits until the low watermark is above `low`, and returns it.
    async fn trimmed_beyond(&mut self, low: u64) -> u64 {
        eventually("a trim", async || {
            self.check_retention();
            let earliest = self.client.list_offset(self.name, PartitionNo(0), StartAt::Earliest).await;
            Some(earliest.expect("an offset").get()).filter(|earliest| *earliest > low)
        })
        .await
    }
}

/// Without the groups, the first trim would delete three records.
pub async fn the_slowest_group_holds_records_back(cluster: &Cluster, client: &Client) {
    let mut topic = SmallTopic::create(cluster, client, "held", " --retain-until-consumed", &["fast", "slow"]);
    assert_eq!(json(cluster, "topic describe held")["retain_until_consumed"], true);
    topic.fill().await;
    acknowledge(client, "held", "fast", "worker", 5).await;
    for low in 0..2 {
        acknowledge(client, "held", "slow", "worker", 1).await;
        assert_eq!(topic.trimmed_beyond(low).await, low + 1, "only the acknowledged record is deleted");
    }
    json(cluster, "group delete slow");
    assert_eq!(topic.trimmed_beyond(2).await, 3, "a deleted group holds nothing back");
}

pub async fn a_trimmed_offset_is_an_error_and_stays(cluster: &Cluster, client: &Client) {
    let mut topic = SmallTopic::create(cluster, client, "unheld", "", &["late", "failing"]);
    // The topic holds its records back until the first one is a dead letter.
    json(cluster, "topic alter unheld --retain-until-consumed");
    topic.fill().await;
    let mut failing = client.consumer("unheld").group("failing").build().await.expect("joins");
    next(&mut failing).await.dead_letter("no such account").await.expect("committed");
    for _ in 1..5 {
        next(&mut failing).await.ack().await.expect("committed");
    }
    let is_stored = || json(cluster, "group lag failing")["lag"] == 0;
    until("the dead letter", || is_stored().then_some(()));
    let alter = "topic alter unheld --retain-until-consumed=false";
    if let Some(plan) =
        run(cluster, &format!("{alter} --output json")).json()["plan"].as_str().filter(|plan| !plan.is_empty())
    {
        json(cluster, &format!("{alter} --plan {plan}"));
    }
    let mut low = 0;
    while low < 3 {
        low = topic.trimmed_beyond(low).await;
    }
    let member = || client.consumer("unheld").group("late").start_at(StartAt::Earliest);
    let mut consumer = member().build().await.expect("joins");
    assert_eq!(next_error(&mut consumer).await.reason, Reason::OffsetOutOfRange);
    consumer.close().await.expect("closed");
    let status = client.admin().describe_group("late").await.expect("described");
    assert_eq!(status.partitions[0].progress.as_ref().expect("reachable").offset, Some(Offset(0)));
    let lag = json(cluster, "group lag late");
    assert!(lag["lag"] == 2 && lag["deleted_unread"] == 3, "{lag}");
    let warning = "group late: retention has deleted 3 unacknowledged records";
    until("a warning", || run(cluster, "cluster health").text().contains(warning).then_some(()));
    let trace = client.trace("unheld", PartitionNo(0), Offset(0)).await;
    assert_eq!(trace.expect_err("the record is deleted").reason, Reason::OffsetOutOfRange);

    let mut consumer = member().on_out_of_range(StartAt::Earliest).build().await.expect("joins");
    assert_eq!(next(&mut consumer).await.offset, Offset(3));
    consumer.close().await.expect("closed");
    let audit = run(cluster, "audit export").ok().text();
    assert!(audit.contains("from 0; unacknowledged records that retention had deleted: 3"), "{audit}");
    let pages: String = (1..=3).map(|node| scrape(cluster.ports().node_metrics(node))).collect();
    assert!(pages.contains("quorate_group_deleted_unread_skipped_total 3\n"));

    json(cluster, "dlq retry failing 0");
    let copy = next(&mut failing).await;
    assert_eq!((copy.offset, copy.value.len(), copy.headers.len()), (Offset(0), 260 << 10, 0));
    copy.ack().await.expect("committed");
    assert!(is_stored());
    failing.close().await.expect("closed");
}
