//! Administration calls to the observers: `cluster` has the handle, its retries and the cluster-wide calls; `topics`
//! has the topic calls; `topic_wait` waits for the routes of a topic. `groups`, `group_reset` and `dead_letters` manage
//! consumer groups, and also call the partition leaders. `security` manages users, roles and ACLs, and `audit` reads
//! the audit log. `scaling` rebalances and removes nodes, and `settings` reads and changes the configuration.

mod audit;
pub(super) mod cluster;
pub(super) mod dead_letters;
pub(super) mod group_reset;
pub(super) mod groups;
mod scaling;
mod security;
mod settings;
pub(super) mod topic_wait;
mod topics;
