//! What only Quorate's own command line, console and drills need. None of it is part of the SDK's stable API, and it
//! may change in any release.

use quorate_proto::enums::{AuditChain, DiskState, NodeHealth, NodeStatus, ReplicaState};
use quorate_proto::ids::{NodeId, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::directory_client::DirectoryClient;

use super::dead_letters::StoredDeadLetter;
use super::groups::GroupPartition;
use super::handle::Admin;
use super::nodes::NodeDescription;
use super::partitions::{PartitionDescription, ReplicaDescription};
use super::topic_spec::TopicSpec;
use super::topics::TopicDescription;
use crate::net::context::full_name;
use crate::net::observer_client::rpc;

/// Calls that take or return protobuf messages. `directory.proto` describes them. A call without a plan is a dry run.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Unstable<'a>(&'a Admin);

#[doc(hidden)]
impl Admin {
    pub fn unstable(&self) -> Unstable<'_> {
        Unstable(self)
    }
}

impl Unstable<'_> {
    /// Lists the `limit` most recent failovers, newest last.
    pub async fn list_failovers(self, limit: u32) -> Result<v1::ListFailoversResponse, Refusal> {
        self.0.observers().call(v1::ListFailoversRequest { limit }, rpc!(DirectoryClient::list_failovers)).await
    }

    /// Like [`Admin::list_audit`], in the form whose hashes can be checked.
    pub async fn list_audit(self, chain: AuditChain, after: u64) -> Result<Vec<v1::AuditRecord>, Refusal> {
        self.0.read_audit(None, chain, after).await
    }

    /// Returns a whole chain as the observer at `address` has it. It does not retry.
    pub async fn list_audit_at(self, address: &str, chain: AuditChain) -> Result<Vec<v1::AuditRecord>, Refusal> {
        self.0.read_audit(Some(address), chain, 0).await
    }

    /// Creates a topic whose records are already in the cluster's bucket.
    pub async fn recover_topic(self, spec: TopicSpec, from: v1::TopicRecovery) -> Result<TopicDescription, Refusal> {
        self.0.create(spec, Some(from)).await
    }

    /// Issues a break-glass permit (`docs/runbooks/needs-operator.md`).
    pub async fn break_glass(
        self,
        topic: &str,
        partition: PartitionNo,
        node: &str,
        plan: Option<&str>,
    ) -> Result<v1::BreakGlassResponse, Refusal> {
        let request = v1::BreakGlassRequest {
            topic: full_name(topic)?,
            partition: partition.get(),
            node: node.to_owned(),
            plan: plan.unwrap_or_default().to_owned(),
        };
        self.0.observers().call_non_idempotent(request, rpc!(AdminClient::break_glass)).await
    }

    /// Rebuilds the observers' directory from the data nodes (`docs/runbooks/observers-rebuild.md`).
    pub async fn rebuild_directory(self, plan: Option<&str>) -> Result<v1::RebuildDirectoryResponse, Refusal> {
        let request = v1::RebuildDirectoryRequest { plan: plan.unwrap_or_default().to_owned() };
        self.0.observers().call_non_idempotent(request, rpc!(AdminClient::rebuild_directory)).await
    }

    /// Accepts a jump of cluster time and resumes expiry (`docs/runbooks/clock-jump.md`).
    pub async fn accept_time(self, plan: Option<&str>) -> Result<v1::AcceptTimeResponse, Refusal> {
        let request = v1::AcceptTimeRequest { plan: plan.unwrap_or_default().to_owned() };
        self.0.observers().call(request, rpc!(AdminClient::accept_time)).await
    }
}

#[doc(hidden)]
impl NodeDescription {
    /// The state in words. Empty for a data node in normal service, and for an observer that is not up.
    pub fn state_text(&self) -> &'static str {
        match self.state {
            NodeStatus::Active => "",
            NodeStatus::Unknown if self.health != NodeHealth::Up => "",
            NodeStatus::LogSuspect => "no vote: log suspect",
            NodeStatus::LogLost => "no vote: log lost",
            NodeStatus::DiskEmpty => "no vote: disk empty",
            state => state.as_str(),
        }
    }

    pub fn disk_problem(&self) -> Option<&'static str> {
        disk_problem(self.disk, self.health == NodeHealth::Up)
    }
}

#[doc(hidden)]
impl PartitionDescription {
    /// The number of the leader's node, or 0 if there is no leader.
    pub fn leader_id(&self) -> u64 {
        self.leader_node.map_or(0, NodeId::get)
    }
}

#[doc(hidden)]
impl ReplicaDescription {
    pub fn disk_problem(&self) -> Option<&'static str> {
        disk_problem(self.disk, matches!(self.state, ReplicaState::Leader | ReplicaState::Follower))
    }
}

/// An unknown disk is a problem of its own only on a node that otherwise looks healthy.
fn disk_problem(disk: DiskState, looks_healthy: bool) -> Option<&'static str> {
    match disk {
        DiskState::Healthy => None,
        DiskState::NearlyFull => Some("disk nearly full"),
        DiskState::Full => Some("disk full"),
        DiskState::Stalled => Some("disk stalled"),
        DiskState::Failed => Some("disk failed"),
        _ => looks_healthy.then_some("disk unknown"),
    }
}

// Starting points for `filled!`, in the tests of the command line.
#[doc(hidden)]
impl Default for GroupPartition {
    fn default() -> Self {
        Self { topic: String::new(), partition: PartitionNo::ZERO, progress: Ok(Default::default()) }
    }
}

#[doc(hidden)]
impl Default for StoredDeadLetter {
    fn default() -> Self {
        let letter = Err(Refusal::new(Reason::Unknown, "", "", ""));
        Self { id: Default::default(), stored_at: Default::default(), is_settled: false, letter }
    }
}
