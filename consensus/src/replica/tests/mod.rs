//! Scenario tests of the replica's rules, and a random walk that searches for two serving leaders.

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
