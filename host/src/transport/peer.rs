//! The event loop's view of one peer: its control and bulk connections and its snapshot transfers.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_proto::control::LastHeard;
use quorate_proto::ids::{NodeId, RaftGroupId, ReplicaId};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use super::link::{FrameSender, Link};
use super::{snapshot, ConnectionStatus, PeerSink, SnapshotPart, TransportConfig};

/// The senders for one peer.
pub(super) struct Peer {
    link: Arc<Link>,
    control: FrameSender,
    bulk: FrameSender,
    /// The latest transfer to each replica.
    snapshots: BTreeMap<(RaftGroupId, ReplicaId), AbortHandle>,
    /// Whether the last push or flush overflowed a queue.
    overflowed: bool,
}

impl Peer {
    pub(super) fn connect(
        config: Arc<TransportConfig>,
        sink: Arc<dyn PeerSink>,
        peer: NodeId,
        address: String,
    ) -> Self {
        let (control_limit, bulk_limit) = (config.control_queue_bytes, config.bulk_queue_bytes);
        let link = Arc::new(Link { config, sink, peer, address, snapshots: Semaphore::new(1) });
        Self {
            control: FrameSender::start(&link, TrafficClass::Control, control_limit),
            bulk: FrameSender::start(&link, TrafficClass::Bulk, bulk_limit),
            snapshots: BTreeMap::new(),
            link,
            overflowed: false,
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.link.address
    }

    pub(super) fn push(&mut self, class: TrafficClass, envelope: &Envelope) {
        let out = if class == TrafficClass::Control { &mut self.control } else { &mut self.bulk };
        let fits = out.push(envelope);
        self.note_overflow(fits);
    }

    pub(super) fn gossip(&mut self, heard: &LastHeard) {
        self.control.gossip(heard);
    }

    pub(super) fn flush(&mut self) {
        let fits = self.control.flush() & self.bulk.flush();
        self.note_overflow(fits);
    }

    fn note_overflow(&mut self, fits: bool) {
        if !fits && !self.overflowed {
            self.link.sink.peer_lost(self.link.peer);
        }
        // Report an overflow again only after a frame has fitted in between.
        self.overflowed = !fits;
    }

    pub(super) fn send_snapshot(
        &mut self,
        envelope: Envelope,
        parts: impl FnOnce() -> Result<Vec<SnapshotPart>, String> + Send + 'static,
    ) {
        self.snapshots.retain(|_, transfer| !transfer.is_finished());
        let (parts, replica) = (snapshot::blocking(parts), (envelope.group, envelope.to));
        let transfer = tokio::spawn(snapshot::send(Arc::clone(&self.link), envelope, parts));
        // Cancel an earlier transfer to this replica. It is from a past term, and could block the new one for hours.
        if let Some(earlier) = self.snapshots.insert(replica, transfer.abort_handle()) {
            earlier.abort();
        }
    }

    pub(super) fn status(&self) -> [ConnectionStatus; 2] {
        [self.control.status(self.link.peer), self.bulk.status(self.link.peer)]
    }
}
