//! The shell's end of the sessions with the observers. [`crate::session`] keeps the connections open.

use std::collections::BTreeMap;

use quorate_host::net::accept::ConnectionUsage;
use quorate_node_core::node::effect::ObserverTarget;
use quorate_node_core::node::NodeEvent;
use quorate_proto::control::{SessionDown, SessionUp};
use quorate_proto::ids::NodeId;
use quorate_proto::internal;
use tokio::sync::mpsc::{self, error::TrySendError};

use crate::object_store::ObjectStore;
use crate::session::SessionEvent;

/// The open sessions.
pub struct ObserverSessions {
    queues: BTreeMap<NodeId, mpsc::Sender<internal::SessionUp>>,
    /// The last logged reason of each observer that refuses this node.
    refusals: BTreeMap<NodeId, String>,
    /// Heartbeats report when the client listener is at its connection limit.
    client_connections: ConnectionUsage,
    /// They also report the ID of the node's object store.
    store: ObjectStore,
}

impl ObserverSessions {
    /// Starts without sessions.
    pub fn new(client_connections: ConnectionUsage, store: ObjectStore) -> Self {
        Self { queues: BTreeMap::new(), refusals: BTreeMap::new(), client_connections, store }
    }

    /// Whether any observer is connected.
    pub fn any_open(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Tracks a session event, and returns it for the core.
    pub fn on_event(&mut self, event: SessionEvent) -> NodeEvent {
        match event {
            SessionEvent::Opened { observer, queue } => {
                if !self.refusals.contains_key(&observer) {
                    tracing::info!(%observer, "session opened");
                }
                self.queues.insert(observer, queue);
                NodeEvent::SessionOpened(observer)
            }
            SessionEvent::Message { observer, message } => {
                self.log_refusal(observer, &message);
                NodeEvent::Session { observer, message }
            }
            SessionEvent::Closed { observer } => {
                self.queues.remove(&observer);
                NodeEvent::SessionLost(observer)
            }
        }
    }

    /// A refused node reconnects every second, possibly for days. Each reason is logged only once.
    fn log_refusal(&mut self, observer: NodeId, message: &SessionDown) {
        match message {
            SessionDown::Refused { reason, fatal: false, .. } if self.refusals.get(&observer) != Some(reason) => {
                tracing::warn!(%observer, reason, "an observer refused this node; retrying");
                self.refusals.insert(observer, reason.clone());
            }
            SessionDown::Welcome { .. } => drop(self.refusals.remove(&observer)),
            _ => {}
        }
    }

    /// Queues a message. Observers without an open session miss it.
    pub fn send(&mut self, to: ObserverTarget, mut message: SessionUp) {
        if let SessionUp::Heartbeat(heartbeat) = &mut message {
            heartbeat.connection_limit_reached = self.client_connections.limit_reached();
            heartbeat.object_store = self.store.id();
        }
        let message = internal::SessionUp::from(message);
        self.queues.retain(|observer, queue| {
            if matches!(to, ObserverTarget::One(recipient) if recipient != *observer) {
                return true;
            }
            // A full queue means minutes without progress. Dropping it ends the stream, and the session reconnects.
            let full = matches!(queue.try_send(message.clone()), Err(TrySendError::Full(_)));
            if full {
                tracing::warn!(%observer, "the session's send queue is full: reconnecting");
            }
            !full
        });
    }
}
