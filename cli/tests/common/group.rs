//! A consumer group of real processes under an audited load.

use quorate_chaos::audit::Ledger;
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::group::{Behaviour, Event, GroupAudit, GroupLoad};
use quorate_chaos::workload::{LoadSpec, LoadStats, OpenLoop};
use quorate_client::admin::TopicSpec;
use quorate_client::Client;

pub const TOPIC: &str = "payments";
pub const GROUP: &str = "settlement";
/// Records per second.
const RATE: f64 = 50.0;

/// A stable group on a new topic, and the load that it consumes.
pub struct GroupTest {
    pub client: Client,
    pub view: ClusterView,
    pub group: GroupLoad,
    load: Option<OpenLoop>,
}

impl GroupTest {
    /// Starts one member for each behaviour, and then the load.
    pub async fn start(cluster: &Cluster, partitions: u32, members: &[Behaviour]) -> Self {
        Self::start_at_rate(cluster, partitions, members, RATE).await
    }

    /// Like [`Self::start`], with `rate` records per second.
    pub async fn start_at_rate(cluster: &Cluster, partitions: u32, members: &[Behaviour], rate: f64) -> Self {
        let client = cluster.client().await.expect("an observer answers");
        client.admin().create_topic(TopicSpec::new(TOPIC).partitions(partitions)).await.expect("a new topic");
        let view = ClusterView::new(&client);
        for partition in 0..partitions {
            view.leader(TOPIC, partition).await.expect("a leader");
        }
        let group = GroupLoad::new(super::binary(), &client, &cluster.access().expect("readable"), TOPIC, GROUP);
        for behaviour in members {
            group.join(*behaviour).expect("the binary runs");
        }
        group.wait_until_stable().await.expect("a stable group");
        let spec = LoadSpec { keys: 4 * partitions, ..LoadSpec::one_producer(TOPIC, 1, 100) };
        let load = OpenLoop::start(&client, spec, rate, None).await.expect("a producer");
        Self { client, view, group, load: Some(load) }
    }

    /// Waits for the first event that matches.
    pub async fn wait_for(&self, what: &str, matches: impl Fn(&Event) -> bool) -> Event {
        super::eventually(what, async || self.group.events().iter().find(|event| matches(event)).cloned()).await
    }

    pub async fn stop_load(&mut self) -> Ledger {
        self.stop_load_with_stats().await.ledger
    }

    pub async fn stop_load_with_stats(&mut self) -> LoadStats {
        self.load.take().expect("the load runs").stop().await.expect("the load ends")
    }

    /// Stops the load, lets the group catch up, and fails unless the group's audit is clean.
    pub async fn audit(&mut self) -> GroupAudit {
        let ledger = self.stop_load().await;
        let (audit, findings) = self.group.finish(&ledger, self.group.drain().await).await;
        println!("{audit:?}");
        assert!(audit.violations(true).is_empty() && ledger.acknowledged() > 0, "{audit:?}\n{findings:#?}");
        audit
    }
}
