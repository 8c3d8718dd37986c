//! The calls that preview and start a rebalance or a removal of nodes (protocol M6).

use std::sync::Arc;

use bytes::Bytes;
use quorate_host::security::Access;
use quorate_observer_core::balance::Preview;
use quorate_observer_core::observer::event::AdminRequest;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;

use super::directory::parse_operation_id;
use super::{tasks, DirectoryService};

impl DirectoryService {
    /// Removes the nodes `remove`, or rebalances if there are none. A task begins only if its preview succeeds.
    pub(super) async fn scale(
        &self,
        access: &Access,
        remove: Vec<String>,
        execute: bool,
        operation_id: &Bytes,
    ) -> Result<v1::ScalingResponse, Refusal> {
        let operation = parse_operation_id("the cluster", operation_id)?;
        let mut response = v1::ScalingResponse::default();
        // The preview of a retry would be refused, because the task is already running.
        let request = |planned_moves| AdminRequest::Idempotent {
            operation,
            request: Box::new(AdminRequest::Scale { remove: remove.clone(), planned_moves }),
        };
        let principal = access.principal().to_string();
        let unplanned = request(0);
        let is_retry = self.core.query(move |core, _, _| core.knows_operation(&principal, &unplanned)).await?;
        if !is_retry || !execute {
            Preview { nodes: response.nodes, moves: response.moves } = self.preview(remove.clone()).await?;
        }
        if execute {
            self.core.admin(access, request(response.moves)).await?;
            response.task = self.core.query(|core, _, _| tasks::newest_scaling(core)).await?;
        }
        Ok(response)
    }

    async fn preview(&self, remove: Vec<String>) -> Result<Preview, Refusal> {
        let running = Arc::clone(&self.previews).lock_owned().await;
        let layout = self.core.query(move |core, _, now| core.scaling_layout(now, &remove)).await?;
        let layout = layout.map_err(|refusal| self.core.with_leader_address(refusal))?;
        // The event loop must keep renewing leases.
        let preview = tokio::task::spawn_blocking(move || (layout.preview(), running).0).await;
        let stopping =
            |_| Refusal::new(Reason::Busy, "the observer is stopping", self.core.subject(), "repeat the call");
        preview.map_err(stopping)?
    }
}
