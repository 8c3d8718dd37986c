//! Batches the lease requests of the node's leaders (protocol L3, L4).

use std::collections::BTreeSet;

use quorate_consensus::timing::Timing;
use quorate_proto::control::{LeaseItem, LeaseRequest};
use quorate_proto::ids::RaftGroupId;
use quorate_proto::time::BootTime;

use crate::node::effect::NodeEffect;
use crate::node::hosting::HostedReplicas;
use crate::node::wal_health::WalHealth;

/// Decides which leases to request.
#[derive(Debug, Default)]
pub(crate) struct LeaseRequester {
    /// Partitions whose request waits for proof that the WAL can be written (L4).
    awaiting_proof: BTreeSet<RaftGroupId>,
    /// When all partitions were last scanned for early renewals.
    last_scan: BootTime,
}

impl LeaseRequester {
    /// One request for all leases that are due among `groups`. Without a recent flush, this writes a canary instead.
    pub(crate) fn next_request(
        &mut self,
        groups: &[RaftGroupId],
        replicas: &HostedReplicas,
        wal: &mut WalHealth,
        timing: &Timing,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) -> Option<LeaseRequest> {
        if !wal.is_ok() {
            return None;
        }
        let mut items: Vec<LeaseItem> =
            groups.iter().filter_map(|group| replicas.live(*group)?.local().lease_due(now)).collect();
        if items.is_empty() {
            return None;
        }
        if !wal.has_write_proof(now, timing) {
            self.awaiting_proof.extend(items.iter().map(|item| item.group));
            if wal.issue_canary(now) {
                out.push(NodeEffect::Canary);
            }
            return None;
        }
        // Renewals that are due soon go along. A node with hundreds of leaders thus converges on a single request,
        // which costs the observers one read index.
        let lookahead = timing.lease_retry * 2;
        if now.since(self.last_scan) >= lookahead {
            self.last_scan = now;
            let soon = replicas.iter_live().filter_map(|p| p.local().raft().renewal_due(now + lookahead));
            let soon: Vec<LeaseItem> = soon.filter(|item| items.iter().all(|due| due.group != item.group)).collect();
            items.extend(soon);
        }
        Some(LeaseRequest { sent: now, write_proof: true, items })
    }

    /// The canary is flushed. Returns the partitions that can request their leases now.
    pub(crate) fn on_write_proof(&mut self) -> BTreeSet<RaftGroupId> {
        std::mem::take(&mut self.awaiting_proof)
    }
}
