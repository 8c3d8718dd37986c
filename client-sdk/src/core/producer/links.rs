//! Connection state as the producer core sees it: which links are needed, and when to reconnect.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::ids::{NodeId, PartitionNo};
use quorate_proto::time::BootTime;

use crate::core::backoff::Jitter;
use crate::core::effect::Effect;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down { retry_at: BootTime },
    Connecting,
    Up,
}

#[derive(Debug)]
struct Link {
    state: State,
    /// Consecutive connection failures since the last response.
    failures: u32,
    /// Partitions that are waiting for this link.
    waiting: BTreeSet<PartitionNo>,
}

/// All links of a producer.
#[derive(Debug, Default)]
pub(super) struct Links {
    links: BTreeMap<NodeId, Link>,
}

impl Links {
    /// Returns true if the link is up. Otherwise registers `partition` as waiting, and connects once the backoff
    /// allows.
    pub(super) fn ensure_connected<T>(
        &mut self,
        now: BootTime,
        node: NodeId,
        partition: PartitionNo,
        out: &mut Vec<Effect<T>>,
    ) -> bool {
        let link = self.links.entry(node).or_insert_with(|| Link {
            state: State::Down { retry_at: BootTime::ZERO },
            failures: 0,
            waiting: BTreeSet::new(),
        });
        if link.state == State::Up {
            return true;
        }
        link.waiting.insert(partition);
        link.connect_if_due(now, node, out);
        false
    }

    /// Marks the link as up and returns the partitions that were waiting for it.
    pub(super) fn on_up(&mut self, node: NodeId) -> BTreeSet<PartitionNo> {
        let Some(link) = self.links.get_mut(&node) else { return BTreeSet::new() };
        link.state = State::Up;
        std::mem::take(&mut link.waiting)
    }

    pub(super) fn on_lost(&mut self, now: BootTime, node: NodeId, jitter: &mut Jitter) {
        if let Some(link) = self.links.get_mut(&node) {
            link.state = State::Down { retry_at: now + jitter.delay(link.failures) };
            link.failures = link.failures.saturating_add(1);
        }
    }

    /// Resets the backoff, so that the node can be dialled immediately.
    pub(super) fn reset_backoff(&mut self, node: NodeId) {
        if let Some(link) = self.links.get_mut(&node) {
            link.failures = 0;
            if let State::Down { retry_at } = &mut link.state {
                *retry_at = BootTime::ZERO;
            }
        }
    }

    /// Resets the failure count after any response from the node.
    pub(super) fn on_response(&mut self, node: NodeId) {
        if let Some(link) = self.links.get_mut(&node) {
            link.failures = 0;
        }
    }

    /// Reconnects every link that is needed and whose backoff has expired.
    pub(super) fn retry<T>(&mut self, now: BootTime, out: &mut Vec<Effect<T>>) {
        for (node, link) in &mut self.links {
            if !link.waiting.is_empty() {
                link.connect_if_due(now, *node, out);
            }
        }
    }

    /// Removes the partition from all wait lists.
    pub(super) fn remove_waiter(&mut self, partition: PartitionNo) {
        for link in self.links.values_mut() {
            link.waiting.remove(&partition);
        }
    }

    pub(super) fn deadline(&self) -> Option<BootTime> {
        let due = |link: &Link| match link.state {
            State::Down { retry_at } if !link.waiting.is_empty() => Some(retry_at),
            _ => None,
        };
        self.links.values().filter_map(due).min()
    }
}

impl Link {
    fn connect_if_due<T>(&mut self, now: BootTime, node: NodeId, out: &mut Vec<Effect<T>>) {
        if matches!(self.state, State::Down { retry_at } if retry_at <= now) {
            self.state = State::Connecting;
            out.push(Effect::Connect { node });
        }
    }
}
