//! Rules of the replica, each by a small scene; and a random walk that looks for two serving leaders.

mod boot;
mod election;
mod fence;
mod harness;
mod log;
mod quiescence;
mod random_walk;
mod reads;
mod release;
mod self_electing;
mod suspect;
