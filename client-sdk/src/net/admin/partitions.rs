//! [`Admin`] calls that describe partitions and move their leaders.

use std::time::Duration;

use quorate_proto::enums::{DiskState, LoadShedding, ReplicaState};
use quorate_proto::ids::{NodeId, Offset, PartitionNo, Term};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::directory_client::DirectoryClient;

use super::handle::Admin;
use crate::net::context::full_name;
use crate::net::observer_client::{new_operation_id, rpc};
use crate::net::wire::{fields, from_wire};

/// A partition and its replicas, according to their latest reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionDescription {
    /// The topic, as `namespace/name`.
    pub topic: String,
    /// The partition.
    pub partition: PartitionNo,
    /// The ID of the leader's node. `None` while there is no leader.
    pub leader_node: Option<NodeId>,
    /// The name of that node.
    pub leader: Option<String>,
    /// Increases with every change of the leader.
    pub leader_epoch: Term,
    /// The name of the node that the leader is pinned to.
    pub pinned_to: Option<String>,
    /// The time left of the leader's lease. Only the observer leader knows it.
    pub lease_remaining: Option<Duration>,
    /// The replicas, including one that is being added.
    pub replicas: Vec<ReplicaDescription>,
    /// The first offset that can still be read; 0 unless the leader has reported.
    pub low_watermark: Offset,
    /// The end of the committed log: the offset that the next record gets.
    pub high_watermark: Offset,
    /// The number of retained records. Gaps make it less than the difference between the watermarks.
    pub records: u64,
    /// The hexadecimal digest of the log up to `high_watermark`, if it is known.
    pub digest: Option<String>,
    /// Log time of the oldest readable record, if there is one and it is known.
    pub oldest_record_at: Option<LogTime>,
    /// All idempotency keys after this log time are retained. `None` if none is known to have been evicted.
    pub keys_since: Option<LogTime>,
    /// Keys younger than the guaranteed 24 h have been evicted.
    pub key_window_shortened: bool,
    /// What the leader refuses because it is overloaded.
    pub shed_priorities: LoadShedding,
    /// Set if the topic is tiered or still has uploaded records, and the leader has reported.
    pub tiering: Option<TieringStatus>,
    /// The observer leader answered, from recent reports.
    pub authoritative: bool,
    /// Cluster time of the answer.
    pub as_of: LogTime,
    #[doc(hidden)]
    pub raft_group_id: u64,
    #[doc(hidden)]
    pub term: u64,
    #[doc(hidden)]
    pub permit_epoch: u64,
}

fields!(v1::PartitionDescription => PartitionDescription {
    topic, partition, leader_node, leader, leader_epoch: epoch, pinned_to, lease_remaining: lease_remaining_ms,
    replicas, low_watermark, high_watermark, digest, oldest_record_at: oldest_record_us, keys_since: keys_since_us,
    key_window_shortened, shed_priorities, tiering, authoritative, as_of: as_of_us, raft_group_id, term, permit_epoch,
    records,
});

/// One replica of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaDescription {
    /// The ID of its node.
    pub node: NodeId,
    /// The name of its node.
    pub node_name: String,
    /// What it is doing.
    pub state: ReplicaState,
    /// The number of Raft entries by which it trails the leader.
    pub lag: u64,
    /// The condition of its node's disk.
    pub disk: DiskState,
    #[doc(hidden)]
    pub replica: u64,
    #[doc(hidden)]
    pub last_index: u64,
}

fields!(v1::ReplicaDescription => ReplicaDescription { node, node_name, state, lag, disk, replica, last_index });

/// Where a partition of a tiered topic has its records, according to its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TieringStatus {
    /// The size of the leader's segments.
    pub local_bytes: u64,
    /// The size in the object store. Some records are in both places.
    pub remote_bytes: u64,
    /// Records below this offset are read from the object store.
    pub local_start: Offset,
    /// The first offset that has not been uploaded.
    pub remote_end: Offset,
    /// The size of the records that have not been uploaded.
    pub pending_bytes: u64,
    /// Log time of the oldest of them.
    pub pending_since: Option<LogTime>,
    /// Why the leader's work on the object store fails at present.
    pub error: Option<String>,
    /// The error is a missing or corrupt object, and not an outage.
    pub damaged: bool,
}

fields!(v1::TieringStatus => TieringStatus {
    local_bytes, remote_bytes, local_start, remote_end, pending_bytes, pending_since: pending_since_us, error, damaged,
});

impl TieringStatus {
    /// The age of the oldest record that is not uploaded, at [`PartitionDescription::as_of`]. Zero if there is none.
    #[must_use]
    pub fn upload_lag(&self, as_of: LogTime) -> Duration {
        as_of.since(self.pending_since.unwrap_or(as_of))
    }
}

impl Admin {
    /// Describes a partition and its replicas.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if there is no such topic or partition.
    pub async fn describe_partition(
        &self,
        topic: &str,
        partition: PartitionNo,
    ) -> Result<PartitionDescription, Refusal> {
        let request = v1::DescribePartitionRequest { topic: full_name(topic)?, partition: partition.get() };
        self.observers().query(request, rpc!(DirectoryClient::describe_partition)).await.map(from_wire)
    }

    /// Moves a partition's leadership to the node with this name or ID, without failing any request. Returns once that
    /// node is the leader.
    ///
    /// # Errors
    /// `LAGGING` if the target is too far behind; `REFUSED_UNSAFE` if it is draining, unhealthy, or had a fault in the
    /// last 30 s; `HANDOFF` if it did not take over; `BUSY`; `NO_LEADER`.
    pub async fn handoff(
        &self,
        topic: &str,
        partition: PartitionNo,
        to_node: &str,
    ) -> Result<PartitionDescription, Refusal> {
        self.send_handoff(handoff_request(topic, partition, to_node)?).await
    }

    /// Like [`Self::handoff`], and the leadership returns to that node after a failover, until [`Self::unpin_leader`].
    ///
    /// # Errors
    /// As [`Self::handoff`].
    pub async fn pin_leader(
        &self,
        topic: &str,
        partition: PartitionNo,
        to_node: &str,
    ) -> Result<PartitionDescription, Refusal> {
        self.send_handoff(v1::HandoffRequest { pin: true, ..handoff_request(topic, partition, to_node)? }).await
    }

    async fn send_handoff(&self, request: v1::HandoffRequest) -> Result<PartitionDescription, Refusal> {
        let response = self.observers().call(request, rpc!(AdminClient::handoff)).await?;
        Ok(from_wire(response.partition.unwrap_or_default()))
    }

    /// Removes a leader pin, so that the cluster chooses the partition's leader again.
    ///
    /// # Errors
    /// As [`Self::describe_partition`].
    pub async fn unpin_leader(&self, topic: &str, partition: PartitionNo) -> Result<PartitionDescription, Refusal> {
        let topic = full_name(topic)?;
        let request = v1::UnpinLeaderRequest { topic, partition: partition.get(), operation_id: new_operation_id() };
        let response = self.observers().call(request, rpc!(AdminClient::unpin_leader)).await?;
        Ok(from_wire(response.partition.unwrap_or_default()))
    }
}

fn handoff_request(topic: &str, partition: PartitionNo, to_node: &str) -> Result<v1::HandoffRequest, Refusal> {
    Ok(v1::HandoffRequest {
        topic: full_name(topic)?,
        partition: partition.get(),
        to_node: to_node.to_owned(),
        pin: false,
        operation_id: new_operation_id(),
    })
}
