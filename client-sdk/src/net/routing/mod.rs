//! Keeps the routes current. `dns` expands observer names, and `route_watch` receives their routes.

pub(super) mod dns;
pub(super) mod route_watch;
