//! Resolves a DNS name that stands for several observers, and connects to each of its addresses.
//!
//! A connection to the name alone is not enough. It goes to the first address that accepts TCP, and the kernel accepts
//! connections for a process that is frozen.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};

use super::route_watch::Watchers;
use crate::net::transport::channels::Channels;

/// Resolve a name again after this time, because observers can move.
const REFRESH: Duration = Duration::from_secs(30);
/// Retry a failed lookup after this time.
const RETRY: Duration = Duration::from_secs(1);
/// Follow at most this many addresses of one name.
const ADDRESSES_MAX: usize = 16;

/// Runs `follow` for every address of `name` while the name has more than one. Runs until it is dropped.
pub(crate) async fn follow_addresses<F, Fut>(watchers: Arc<Watchers>, channels: Arc<Channels>, name: String, follow: F)
where
    F: Fn(String) -> Fut,
    Fut: Future<Output = ()> + Send + 'static,
{
    if name.parse::<SocketAddr>().is_ok() {
        return;
    }
    let mut tasks = JoinSet::new();
    let mut followed: BTreeMap<String, AbortHandle> = BTreeMap::new();
    loop {
        let Some(mut addresses) = lookup(&name).await else {
            tokio::time::sleep(RETRY).await;
            continue;
        };
        if addresses.len() == 1 {
            // The connection to the name covers it.
            addresses.clear();
        }
        channels.set_addresses(&name, &addresses);
        followed.iter().filter(|(address, _)| !addresses.contains(*address)).for_each(|(_, task)| task.abort());
        followed.retain(|address, _| addresses.contains(address));
        while tasks.try_join_next().is_some() {}
        for address in &addresses {
            followed.entry(address.clone()).or_insert_with(|| tasks.spawn(follow(address.clone())));
        }
        // No route has changed, so receivers are not woken.
        watchers.state.send_if_modified(|state| {
            state.resolved.insert(name.clone(), addresses);
            false
        });
        tokio::time::sleep(REFRESH).await;
    }
}

async fn lookup(name: &str) -> Option<BTreeSet<String>> {
    let found = tokio::net::lookup_host(name).await.ok()?;
    Some(found.take(ADDRESSES_MAX).map(|address| address.to_string()).collect())
}
