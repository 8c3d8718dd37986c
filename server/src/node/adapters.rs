//! The adapters through which other threads post events to the shards' mailboxes.

use std::path::PathBuf;
use std::sync::Weak;

use quorate_consensus::envelope::TrafficClass;
use quorate_host::transport::{Envelopes, PeerSink};
use quorate_host::wal::{exit_on_hang, exit_on_poison, Wal, WalListener, WalNotice};
use quorate_node_core::node::NodeEvent;
use quorate_proto::control::Shard;
use quorate_proto::ids::{NodeId, RaftGroupId, ReplicaId};

use super::events::{ProcessEvent, ShellEvent};
use super::mailboxes::Mailboxes;
use super::recovery::SUSPECT_FILE;
use crate::storage::{Scrubber, StorageIds, StorageNotice};

/// Time allowed for writing the last log line.
const FINAL_LOG_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(50);

/// Posts the WAL's notices.
pub(super) struct WalEvents {
    pub post: Mailboxes,
    pub data_dir: PathBuf,
}

impl WalListener for WalEvents {
    fn completed(&self, notices: Vec<WalNotice>) {
        self.post.push_all(notices.into_iter().map(ShellEvent::Wal));
    }

    fn poisoned(&self, reason: &str) {
        on_disk_failure(&self.post, &self.data_dir, reason);
    }

    fn disk_full(&self) {
        self.post.push(ShellEvent::from(ProcessEvent::DiskFull));
    }

    fn damaged(&self, what: &str) {
        on_wal_damage(&self.post, &self.data_dir, what.to_owned());
    }

    fn hung(&self, since: std::time::Duration) {
        // The leaders stepped down after one second (protocol B4). Logging may hang with the disk, so do it on another
        // thread.
        let line = move || tracing::error!(?since, "a write-ahead log flush is hung; exiting with status 75");
        let _ = std::thread::Builder::new().name("last-line".to_owned()).spawn(line).map(|line| {
            std::thread::sleep(FINAL_LOG_TIMEOUT);
            line.is_finished()
        });
        exit_on_hang();
    }
}

/// Posts the storage thread's notices.
pub(super) fn from_storage(post: Mailboxes, data_dir: PathBuf) -> impl Fn(StorageNotice) + Clone + Send {
    move |notice| match notice {
        // Bypass the mailbox: the event loop may be busy, and the process must exit within 200 ms (protocol B3).
        StorageNotice::Failed(error) => on_disk_failure(&post, &data_dir, &error.to_string()),
        StorageNotice::DiskFull => post.push(ShellEvent::from(ProcessEvent::DiskFull)),
        notice => post.push(ShellEvent::Storage(notice)),
    }
}

/// Closes the fences, marks the WAL as suspect, and exits with status 74 within 200 ms (protocol B3).
fn on_disk_failure(post: &Mailboxes, data_dir: &std::path::Path, reason: &str) {
    exit_on_poison();
    post.push(ShellEvent::from(ProcessEvent::DiskFailed(reason.to_owned())));
    let marker = data_dir.join(SUSPECT_FILE);
    let reason = reason.to_owned();
    // The failed disk may hang, so do not wait. The exit status carries the same information to the supervisor.
    let _ = std::thread::Builder::new().name("marker".to_owned()).spawn(move || {
        let _ = std::fs::write(marker, reason);
    });
}

/// Marks the WAL as suspect for the next start, and stops this process from leading (protocol B6).
pub(super) fn on_wal_damage(post: &Mailboxes, dir: &std::path::Path, damage: String) {
    let marker = dir.join(SUSPECT_FILE);
    let written = std::fs::write(&marker, &damage).and_then(|()| std::fs::File::open(&marker)?.sync_all());
    if let Err(error) = written {
        tracing::error!(%error, "cannot write the marker of a suspect log");
    }
    post.push(ShellEvent::from(ProcessEvent::WalDamaged(damage)));
}

/// Posts the events of one shard's outgoing connections, and the messages of all incoming ones.
pub(super) struct PeerEvents {
    pub shard: Shard,
    pub post: Mailboxes,
    pub wal: Weak<Wal>,
    pub storage_ids: StorageIds,
    pub scrubber: Scrubber,
}

impl PeerSink for PeerEvents {
    fn deliver(&self, from: NodeId, _class: TrafficClass, envelopes: Envelopes) {
        let event = |envelope| ShellEvent::Core(NodeEvent::Peer { from, envelope });
        self.post.push_all(envelopes.into_iter().map(event));
    }

    fn peer_lost(&self, peer: NodeId) {
        self.post.of(self.shard).push(ShellEvent::Core(NodeEvent::PeerLost(peer)));
    }

    fn snapshot_sent(&self, _peer: NodeId, group: RaftGroupId, to: ReplicaId, ok: bool) {
        self.post.push(ShellEvent::Core(NodeEvent::SnapshotSent { group, to, ok }));
    }

    fn snapshot_refused(&self, _peer: NodeId, group: RaftGroupId) {
        // The receiver verifies every file, so a refusal hints at local damage. Scrub now, not in the next daily pass.
        self.scrubber.request(self.storage_ids.current(group));
    }

    fn snapshot_resumed(&self, _peer: NodeId, bytes: u64) {
        metrics::counter!("quorate_snapshot_resumed_bytes_total").increment(bytes);
    }

    fn has_capacity(&self) -> bool {
        self.post.have_capacity() && self.wal.upgrade().is_none_or(|wal| wal.has_capacity())
    }
}
