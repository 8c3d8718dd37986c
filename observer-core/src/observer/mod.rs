//! The pure core of an observer: one of the controllers that replicate the directory, permit elections and grant
//! leases.
//!
//! ```text
//! node sessions ──► cluster view ──► controller ──► directory log ──► directory ──► permits, leases,
//!                   (soft state)     (proposes)     (Raft commit)     (applied)     assignments, routes
//! ```
//!
//! Every observer maintains the cluster view, so a new observer leader can decide immediately. Only the leader
//! proposes. A permit or lease leaves it only after it is committed and applied (protocol P1, L3).
//!
//! | module | contents |
//! |---|---|
//! | [`event`], [`effect`], `config` | the interface to the shell |
//! | `core` | [`ObserverCore`]: the public API, and the routing of events to the parts |
//! | `context` | the state that all parts read, and the context through which they propose and emit effects |
//! | `log` | the Raft group that replicates the directory: proposals, snapshots, leadership |
//! | `nodes` | sessions with data nodes, their registration, and exit notices |
//! | `control` | the leader's control of partitions: elections, leases, handoffs, repairs |
//! | `groups` | the leader's coordination of consumer groups: member sessions, resets |
//! | `outages` | failover and stall records |
//! | `health` | the observer's own health: disk, rejoin barrier, leadership transfer |
//! | `time` | cluster time and steady time |
//! | `admin` | administrative requests, their plans, and the input of `why` |
//! | `audit` | the audit records of calls in progress, and denials that wait to be recorded |
//!
//! To add a part, write a type with private state whose methods take a `Context`, make it a field of
//! [`ObserverCore`], and call it from `core/routing.rs`. A part never refers to [`ObserverCore`].

mod admin;
mod audit;
mod config;
mod context;
mod control;
mod core;
pub mod effect;
pub mod event;
mod groups;
mod health;
mod log;
mod nodes;
mod outages;
mod plan_token;
mod time;

pub use self::config::{observer_of, replica_of, Balancing, ObserverConfig, StartError, SNAPSHOT_ENTRIES};
pub use self::core::ObserverCore;
pub use admin::accept_time::TimePlan;
pub use admin::break_glass::BreakGlassPlan;
pub use admin::rebuild::RebuildPlan;
pub use admin::topics::TopicPlan;
pub use effect::{GroupEvent, GroupEventKind, ObserverEffect, RemovalCause};
pub use event::ObserverEvent;

#[cfg(test)]
mod tests;
