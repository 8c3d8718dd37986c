//! Adapters that forward notifications from the write-ahead log and the peer transport to the mailbox.

use std::path::PathBuf;
use std::sync::Weak;

use quorate_consensus::envelope::TrafficClass;
use quorate_host::event_loop::MailboxSender;
use quorate_host::net::log_impersonation;
use quorate_host::transport::{Envelopes, PeerSink};
use quorate_host::wal::{exit_on_hang, exit_on_poison, Wal, WalListener, WalNotice};
use quorate_observer_core::observer::{replica_of, ObserverEvent};
use quorate_proto::control::LastHeard;
use quorate_proto::ids::NodeId;

use super::log_integrity;
use crate::event::ShellEvent;

/// Mailbox capacity. Clients and sessions are not read while this many events are queued.
pub(super) const MAILBOX_CAPACITY: usize = 16_384;

/// Time allowed for writing the last log line before the process exits.
const FINAL_LOG_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(50);

/// Forwards the notifications of the write-ahead log.
pub(super) struct WalSender {
    pub mailbox: MailboxSender<ShellEvent>,
    pub data_dir: PathBuf,
}

impl WalListener for WalSender {
    fn completed(&self, notices: Vec<WalNotice>) {
        self.mailbox.push_all(notices.into_iter().map(ShellEvent::Wal));
    }

    fn poisoned(&self, reason: &str) {
        exit_on_poison();
        self.mailbox.push(ShellEvent::WalFailed(reason.to_owned()));
        // Mark the log as suspect for the next start (B2). Use a detached thread, because the disk may hang.
        let (dir, why) = (self.data_dir.clone(), reason.to_owned());
        let mark = move || log_integrity::mark_suspect(&dir, &why);
        let _ = std::thread::Builder::new().name("marker".to_owned()).spawn(mark);
    }

    fn disk_full(&self) {
        self.mailbox.push(ShellEvent::DiskFull);
    }

    fn damaged(&self, what: &str) {
        tracing::error!(
            what,
            "the write-ahead log is damaged and can no longer be compacted; \
             see docs/runbooks/observers-lost.md, step 4"
        );
        self.mailbox.push(ShellEvent::Core(ObserverEvent::LogDamaged));
    }

    fn hung(&self, since: std::time::Duration) {
        // Leadership was transferred after the first second (B4). Log from a detached thread, because the log file may
        // hang too.
        let line = move || tracing::error!(?since, "a flush of the write-ahead log hangs; exiting with status 75");
        let _ = std::thread::Builder::new().name("last-line".to_owned()).spawn(line).map(|line| {
            std::thread::sleep(FINAL_LOG_TIMEOUT);
            line.is_finished()
        });
        exit_on_hang();
    }
}

/// Forwards the messages of the other observers.
pub(super) struct PeerSender {
    pub mailbox: MailboxSender<ShellEvent>,
    pub wal: Weak<Wal>,
}

impl PeerSink for PeerSender {
    fn deliver(&self, from: NodeId, _class: TrafficClass, mut envelopes: Envelopes) {
        envelopes.retain(|envelope| {
            let is_own = envelope.from == replica_of(from);
            if !is_own {
                log_impersonation(&format!("observer {}", from.get()), "it names another observer's replica");
            }
            is_own
        });
        self.mailbox.push_all(envelopes.into_iter().map(|e| ShellEvent::Core(ObserverEvent::Peer(e))));
    }

    fn last_heard(&self, from: NodeId, gossip: LastHeard) {
        if gossip.observer.node == from {
            self.mailbox.push(ShellEvent::Core(ObserverEvent::Gossip(gossip)));
        }
    }

    fn peer_lost(&self, peer: NodeId) {
        self.mailbox.push(ShellEvent::Core(ObserverEvent::PeerLost(peer)));
    }

    fn has_capacity(&self) -> bool {
        self.mailbox.has_capacity() && self.wal.upgrade().is_none_or(|wal| wal.has_capacity())
    }
}
