//! Adapters that forward notifications from the write-ahead log and the peer transport to the mailbox.

use std::path::PathBuf;
use std::sync::Weak;

use quorate_consensus::envelope::Lane;
use quorate_consensus::observer::ObserverEvent;
use quorate_host::event_loop::Post;
use quorate_host::transport::{Envelopes, PeerSink};
use quorate_host::wal::{exit_on_hang, exit_on_poison, Wal, WalNotice, WalNotices};
use quorate_proto::control::LastHeard;
use quorate_proto::ids::NodeId;

use super::log_integrity;
use crate::event::ShellEvent;

/// Mailbox capacity. Clients and sessions are not read while this many events are queued.
pub(super) const MAILBOX: usize = 16_384;

/// Time allowed for writing the last log line before the process exits.
const LAST_LINE: std::time::Duration = std::time::Duration::from_millis(50);

/// Forwards the notifications of the write-ahead log.
pub(super) struct FromWal {
    pub post: Post<ShellEvent>,
    pub data_dir: PathBuf,
}

impl WalNotices for FromWal {
    fn completed(&self, notices: Vec<WalNotice>) {
        self.post.push_all(notices.into_iter().map(ShellEvent::Wal));
    }

    fn poisoned(&self, reason: &str) {
        exit_on_poison();
        self.post.push(ShellEvent::Poisoned(reason.to_owned()));
        // Mark the log as suspect for the next start (B2). Use a detached thread, because the disk may hang.
        let (dir, why) = (self.data_dir.clone(), reason.to_owned());
        let mark = move || log_integrity::write_suspicion(&dir, &why);
        let _ = std::thread::Builder::new().name("marker".to_owned()).spawn(mark);
    }

    fn full(&self) {
        self.post.push(ShellEvent::DiskFull);
    }

    fn damaged(&self, what: &str) {
        tracing::error!(
            what,
            "the write-ahead log is damaged, and grows from now on: see docs/runbooks/observers-lost.md, step 4"
        );
        self.post.push(ShellEvent::Core(ObserverEvent::LogDamaged));
    }

    fn hung(&self, since: std::time::Duration) {
        // Leadership was transferred after the first second (B4). Log from a detached thread, because the log file may
        // hang too.
        let line = move || tracing::error!(?since, "a flush of the write-ahead log hangs: leaving with status 75");
        let _ = std::thread::Builder::new().name("last-line".to_owned()).spawn(line).map(|line| {
            std::thread::sleep(LAST_LINE);
            line.is_finished()
        });
        exit_on_hang();
    }
}

/// Forwards the messages of the other observers.
pub(super) struct FromPeers {
    pub post: Post<ShellEvent>,
    pub wal: Weak<Wal>,
}

impl PeerSink for FromPeers {
    fn deliver(&self, _from: NodeId, _lane: Lane, envelopes: Envelopes) {
        self.post.push_all(envelopes.into_iter().map(|e| ShellEvent::Core(ObserverEvent::Peer(e))));
    }

    fn last_heard(&self, from: NodeId, heard: LastHeard) {
        if heard.observer.node == from {
            self.post.push(ShellEvent::Core(ObserverEvent::LastHeard(heard)));
        }
    }

    fn lost(&self, peer: NodeId) {
        self.post.push(ShellEvent::Core(ObserverEvent::PeerLost(peer)));
    }

    fn has_room(&self) -> bool {
        self.post.has_room() && self.wal.upgrade().is_none_or(|wal| wal.has_room())
    }
}
