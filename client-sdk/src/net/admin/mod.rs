//! Administration calls to the observers: `cluster` has the handle, its retries and the cluster-wide calls; `topics`
//! has the topic calls; `topic_wait` waits for the routes of a topic.

pub(super) mod cluster;
mod topic_wait;
mod topics;
