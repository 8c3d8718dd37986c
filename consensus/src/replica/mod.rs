//! One replica of one Raft group: raft-rs plus Quorate's protocol rules, without IO.
//!
//! [`Replica`] is the public API. It owns the parts below and routes events between them. Each part keeps its state
//! private, borrows what else it needs, and does not know `Replica`.
//!
//! | module | concern | protocol rules |
//! |---|---|---|
//! | `router` | `Replica`, and the loop that turns raft-rs's `Ready` into ordered effects | |
//! | `raft_node` | raft-rs, the configuration and the membership: the context that all parts work on | |
//! | `election` | vote gate, permits, campaign, election timer | V1–V4, P1, P2 |
//! | `leadership` | fence, lease, step-down, read-index, handoff, membership changes | C1, C2, F1–F3, L2, R1, H1, M1 |
//! | `log` | entry cache, persist before send, apply, compaction, snapshots | W1, W2 |
//! | `follower` | messages from the leader | C1, V2, M3 |
//! | `recovery` | a log that may have lost flushed entries | B2 |
//! | `peers`, `plausibility` | liveness of the peers, and validation of their messages | M3, S1 |
//! | `outbound` | protocol fields of outgoing messages | C1, V2, F3 |
//! | `membership` | the applied membership and its history | M1 |
//! | `disk_space` | replication to and from full disks | B5 |
//! | `quiescence` | fast path for the heartbeats of an idle group | |
//! | `changes` | which state changes are announced immediately | P2 |
//!
//! In [`Mode::SelfElecting`] (the observers' own group) there is no vote gate, permit, lease or step-down. Quorum
//! contact and read-index work as in a partition.

mod changes;
mod config;
mod disk_space;
mod election;
mod follower;
mod leadership;
mod log;
mod membership;
mod outbound;
mod peers;
mod plausibility;
mod quiescence;
mod raft_node;
mod recovery;
mod router;
mod ticks;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

pub use config::{Mode, ObserverLoss, ProposeError, Quarantine, ReplicaConfig, CACHE_BYTES};
pub use disk_space::truncate_at_records;
pub use log::catch_up::SnapshotImage;
pub use log::meta::{bootstrap, empty_learner, encode_meta, recover_log, BOOTSTRAP_INDEX, BOOTSTRAP_TERM, META_KEY};
pub use quiescence::QuiescentEffect;
pub use router::Replica;
