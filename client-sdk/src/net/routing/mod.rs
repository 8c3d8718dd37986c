//! Finds leaders. `dns` expands observer names, `route_watch` receives their routes, and `leader_client` sends
//! requests to a partition's current leader.

pub(super) mod dns;
pub(super) mod leader_client;
pub(super) mod route_watch;
