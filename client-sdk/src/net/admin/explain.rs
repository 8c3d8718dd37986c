//! [`Admin`] calls that explain the state of partitions, as `quorate why` does.

use std::time::Duration;

use quorate_proto::enums::{FailoverCause, PartitionState};
use quorate_proto::ids::PartitionNo;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1;
use quorate_proto::v1::directory_client::DirectoryClient;

use super::handle::Admin;
use crate::net::context::full_name;
use crate::net::observer_client::rpc;
use crate::net::wire::{fields, from_wire};

/// Whether partitions are served, and if not, why. Any observer can answer, even without a quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExplainReport {
    /// The requested partition. For a topic or the cluster, up to 200 partitions that are not plainly serving.
    pub explanations: Vec<Explanation>,
    /// The number of partitions that were examined.
    pub partitions: u32,
    /// How many of them acknowledge publishes.
    pub serving: u32,
    /// Warnings about nodes and observers.
    pub remarks: Vec<Remark>,
    /// The name of the observer that answered.
    pub observer: String,
    /// The observer leader answered. Another observer may lag.
    pub authoritative: bool,
    /// The observers have a quorum, as far as this one knows.
    pub observers_have_majority: bool,
    /// The observers have lost the directory. Nothing is served until an operator rebuilds it.
    pub directory_lost: bool,
    /// Cluster time of the answer.
    pub as_of: LogTime,
    #[doc(hidden)]
    pub directory_version: u64,
}

fields!(v1::ExplainResponse => ExplainReport {
    explanations, partitions, serving, remarks, observer, authoritative, observers_have_majority, directory_lost,
    as_of: as_of_us, directory_version,
});

/// The state of one partition. The texts are for humans.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Explanation {
    /// The topic, as `namespace/name`.
    pub topic: String,
    /// The partition.
    pub partition: PartitionNo,
    /// Its state.
    pub state: PartitionState,
    /// While there is no leader, why the last one ended.
    pub cause: Option<FailoverCause>,
    /// It acknowledges publishes.
    pub serving: bool,
    /// The name of the serving leader's node.
    pub leader: Option<String>,
    /// How long it has been served, or not served, if that is known.
    pub since: Option<Duration>,
    /// The situation.
    pub summary: String,
    /// What the partition waits for.
    pub waits_for: String,
    /// What will happen without intervention.
    pub next: String,
    /// What the operator should do.
    pub action: String,
    /// The page of the documentation to follow.
    pub runbook: Option<String>,
    /// Further warnings.
    pub remarks: Vec<Remark>,
}

fields!(v1::Explanation => Explanation {
    topic, partition, state, cause, serving, leader, since: since_ms, summary, waits_for, next, action, runbook,
    remarks,
});

/// A warning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Remark {
    /// The warning, for humans.
    pub text: String,
    /// The page of the documentation to follow.
    pub runbook: Option<String>,
    /// It explains why a leader cannot be moved off its node.
    pub blocks_handoff: bool,
}

fields!(v1::Remark => Remark { text, runbook, blocks_handoff });

impl Admin {
    /// Explains all partitions that the caller may describe.
    pub async fn explain_cluster(&self) -> Result<ExplainReport, Refusal> {
        self.explain(v1::ExplainRequest::default()).await
    }

    /// Explains the partitions of a topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`.
    pub async fn explain_topic(&self, topic: &str) -> Result<ExplainReport, Refusal> {
        self.explain(v1::ExplainRequest { topic: full_name(topic)?, partition: None }).await
    }

    /// Explains one partition, even if it is healthy.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if there is no such topic or partition.
    pub async fn explain_partition(&self, topic: &str, partition: PartitionNo) -> Result<ExplainReport, Refusal> {
        self.explain(v1::ExplainRequest { topic: full_name(topic)?, partition: Some(partition.get()) }).await
    }

    async fn explain(&self, request: v1::ExplainRequest) -> Result<ExplainReport, Refusal> {
        self.observers().query(request, rpc!(DirectoryClient::explain)).await.map(from_wire)
    }
}
