//! The access policy as a part of the directory (protocol A1). `quorate_proto::access` decides what a change does.

use std::sync::Arc;

use quorate_proto::access::{AccessPolicy, PolicyChange};
use quorate_proto::ids::OperationId;

use super::outcome::{Applied, ApplyResult};
use super::Directory;

impl Directory {
    /// The access policy. Its version is that of the directory at its last change, or zero if there was none.
    #[must_use]
    pub fn access_policy(&self) -> &Arc<AccessPolicy> {
        &self.access
    }

    /// Applies a change. It is checked here, because two changes that are each safe may together remove all admins.
    pub(super) fn change_access(&mut self, operation: OperationId, change: &PolicyChange) -> ApplyResult {
        // A retry that was proposed before the original was applied must not undo a change that came between them.
        if self.operations.contains(operation) {
            return Ok(Applied::Unchanged);
        }
        self.access = Arc::new(self.access.changed(change, self.version.next())?);
        // The topology version stays, so that the nodes get no new assignments.
        self.bump_version();
        Ok(Applied::AccessChanged)
    }

    /// Gives the policy the directory's version, so that after a rebuild it replaces every other one (A2).
    pub(super) fn reissue_access_policy(&mut self) {
        self.access = Arc::new(self.access.with_version(self.version));
    }
}
