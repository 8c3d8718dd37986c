//! The cluster that a benchmark measures, and the removal of what benchmarks leave in a running one.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_client::admin::TopicOptions;
use quorate_client::Admin;
use quorate_proto::limits::KEYS_MIN_FLOOR;
use tokio::sync::OnceCell;

use super::report::Report;
use crate::cluster::{ClusterAccess, LaunchOptions};
use crate::measure::probe::{machine_limits, MachineLimits};
use crate::{group, Error};

/// The cluster to measure.
#[derive(Clone, Debug)]
pub enum Target {
    /// A running cluster.
    Running(Arc<RunningCluster>),
    /// A private cluster in a temporary directory, which is deleted afterwards.
    Private(LaunchOptions),
}

impl Target {
    /// A cluster that is already running.
    #[must_use]
    pub fn running(access: ClusterAccess) -> Self {
        Self::Running(Arc::new(RunningCluster { access, topics: Mutex::default(), machine: OnceCell::new() }))
    }

    /// Adds the kind of cluster to the settings of `report`.
    pub fn describe(&self, report: &mut Report) {
        match self {
            Self::Running(cluster) => {
                report.set("cluster", "running");
                report.set("secure", cluster.access.security.connector().is_some());
            }
            Self::Private(launch) => {
                report.set("cluster", "private");
                report.set("wal_size", launch.wal_size.as_str());
                report.set("secure", launch.secure);
            }
        }
    }

    /// Deletes the topics that were created in a running cluster since the last call, and their groups. If `report`
    /// is not clean, they stay for investigation. Each topic is named in a message to `note`.
    pub async fn clean_up(&self, report: Option<&Report>, note: ProgressFn<'_>) {
        let Self::Running(cluster) = self else { return };
        let topics = std::mem::take(&mut *cluster.topics.lock());
        for topic in topics {
            if report.is_some_and(|report| !report.is_clean()) {
                note(&format!("kept {topic} for investigation"));
                continue;
            }
            match async { delete_topic(&cluster.access.connect().await?.admin(), &topic).await }.await {
                Ok(false) => {}
                Ok(true) => note(&format!("deleted {topic}; its records are purged in 72 h")),
                Err(error) => note(&format!("cannot delete {topic}: {error}")),
            }
        }
    }
}

/// A cluster that outlives the benchmarks.
#[derive(Debug)]
pub struct RunningCluster {
    access: ClusterAccess,
    /// Topics that [`Target::clean_up`] has not seen yet.
    topics: Mutex<Vec<String>>,
    machine: OnceCell<MachineLimits>,
}

impl RunningCluster {
    pub(super) fn access(&self) -> ClusterAccess {
        self.access.clone()
    }

    /// The limits of this host and its current directory, which are measured once.
    pub(super) async fn machine(&self) -> Result<MachineLimits, Error> {
        self.machine.get_or_try_init(|| machine_limits(".".as_ref())).await.copied()
    }

    pub(super) fn add_topic(&self, topic: &str) {
        self.topics.lock().push(topic.to_owned());
    }
}

/// The names of a benchmark's groups contain that of its topic. Returns false if the topic was never created.
async fn delete_topic(admin: &Admin, topic: &str) -> Result<bool, Error> {
    if admin.describe_topic(topic).await.is_err_and(|refusal| refusal.reason == quorate_client::Reason::UnknownTopic) {
        return Ok(false);
    }
    // A principal that only publishes may not list groups, and has created none.
    for summary in admin.list_groups().await.unwrap_or_default() {
        if summary.name.contains(topic) {
            group::delete(admin, &summary.name).await?;
        }
    }
    // A deleted topic keeps its reserved key capacity, so shrink that first. This is only an optimisation.
    let fewest_keys = TopicOptions::new().keys_min(KEYS_MIN_FLOOR);
    if let Ok(plan) = admin.plan_topic_change(topic, fewest_keys.clone()).await {
        let _ = admin.alter_topic_now(topic, fewest_keys, &plan.token).await;
    }
    let plan = admin.plan_topic_deletion(topic).await?;
    admin.delete_topic(topic, &plan.token).await?;
    Ok(true)
}

/// Receives progress messages. They are not part of the result.
pub type ProgressFn<'a> = &'a (dyn Fn(&str) + Sync);
