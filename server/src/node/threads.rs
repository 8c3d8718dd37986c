//! The node's runtimes, and the threads of the shards other than the primary.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_host::event_loop::{self, Mailbox, MailboxSender};
use tokio::runtime::{Builder, Handle, Runtime};

use super::events::ShellEvent;
use super::shell::Shell;
use crate::config::ThreadCounts;

/// The core's tick interval. Its finest deadline is a candidate's retry after 50 ms (protocol P2).
pub(super) const TICK: Duration = Duration::from_millis(10);
/// Time allowed for each runtime's threads to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// The threads that read and write snapshots.
const SNAPSHOT_THREADS: usize = 8;
/// The threads that read segments for uploads, resolve host names, and access a `file://` store.
const OBJECT_STORE_BLOCKING_THREADS: usize = 64;
/// Under CPU contention, the object store's threads get a tenth of a normal thread's share.
const OBJECT_STORE_NICE: i32 = 10;

/// Clients and peers have separate threads, so that no client can delay a heartbeat.
pub(super) struct Runtimes {
    /// Runs the primary shard and the sessions with the observers, on the calling thread.
    pub main: Runtime,
    client_io: Runtime,
    peer_io: Option<Runtime>,
    object_store: Option<Runtime>,
}

impl Runtimes {
    pub fn start(counts: ThreadCounts, has_object_store: bool) -> io::Result<Self> {
        let pool = |name: &str, threads| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(threads).thread_name(name).enable_all();
            builder
        };
        let peer_io =
            (counts.peer > 0).then(|| pool("peer-io", counts.peer).max_blocking_threads(SNAPSHOT_THREADS).build());
        let object_store = has_object_store.then(|| {
            // On Linux this affects only the calling thread. If it fails, the rate limits still apply.
            let lower_priority = || {
                let _ = rustix::process::setpriority_process(None, OBJECT_STORE_NICE);
            };
            pool("object-store", counts.catch_up)
                .max_blocking_threads(OBJECT_STORE_BLOCKING_THREADS)
                .on_thread_start(lower_priority)
                .build()
        });
        Ok(Self {
            object_store: object_store.transpose()?,
            main: Builder::new_current_thread().enable_all().max_blocking_threads(SNAPSHOT_THREADS).build()?,
            client_io: pool("client-io", counts.client).build()?,
            peer_io: peer_io.transpose()?,
        })
    }

    pub fn client_io(&self) -> &Handle {
        self.client_io.handle()
    }

    pub fn peer_io(&self) -> &Handle {
        self.peer_io.as_ref().unwrap_or(&self.main).handle()
    }

    pub fn object_store(&self) -> Option<&Handle> {
        self.object_store.as_ref().map(Runtime::handle)
    }

    /// Only connections and abandoned blocking reads remain by now.
    pub fn shut_down(self) {
        // An interrupted upload is repeated by the next leader.
        self.object_store.into_iter().for_each(Runtime::shutdown_background);
        let all = [Some(self.client_io), self.peer_io, Some(self.main)];
        all.into_iter().flatten().for_each(|runtime| runtime.shutdown_timeout(SHUTDOWN_TIMEOUT));
    }
}

/// A shard on its own thread. A panic there aborts the process.
pub(super) struct ShardThread {
    mailbox: MailboxSender<ShellEvent>,
    thread: JoinHandle<()>,
}

impl ShardThread {
    pub fn start(mailbox: Mailbox<ShellEvent>, mut shell: Shell) -> io::Result<Self> {
        let (sender, name) = (mailbox.sender(), format!("shard-{}", shell.core.config().shard.index()));
        let runtime = Builder::new_current_thread().enable_time().build()?;
        let run = move || runtime.block_on(event_loop::run(&mailbox, TICK, &mut shell));
        Ok(Self { mailbox: sender, thread: std::thread::Builder::new().name(name).spawn(run)? })
    }

    /// Ends the event loop after its queued events, and waits for that. Its pending client requests fail.
    pub fn stop(self) -> std::thread::Result<()> {
        self.mailbox.push(ShellEvent::Stop);
        self.thread.join()
    }
}
