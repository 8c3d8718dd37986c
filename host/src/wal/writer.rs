//! Opens the log and runs the writer thread. Each group commit appends all queued requests, flushes once, and reports
//! once.

use std::collections::BTreeSet;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::path::Path;
use std::sync::mpsc;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use protobuf::Message;
use quorate_consensus::effect::PersistWrite;
use quorate_proto::ids::RaftGroupId;
use quorate_proto::time::BootTime;
use raft_engine::{Command, Config, Engine, Error, LogBatch, ReadableSize, RecoveryMode};

use super::file_system::{flush_all, flush_and_evict, truncate_torn_record, WalFileSystem};
use super::flush_counter::FlushCounter;
use super::mount::discard_mount;
use super::purge::Purger;
use super::queue::{weight, Shared};
use super::recover::{self, RaftEntry, FLUSHES, HARD_STATE, META_GROUP};
use super::recycle;
use super::verify::log_files;
use super::watchdog::watch;
use super::{FaultPolicy, Recovered, Wal, WalConfig, WalError, WalListener, WalNotice, WalProfile, WalRequest};
use crate::clock::Clock;
use crate::file_deleter::FileDeleter;
use crate::space;

/// A group commit is split into records of about this many bytes, because raft-engine reads and verifies a whole record
/// to fetch or rewrite one entry.
const RECORD_BYTES: usize = 256 << 10;
/// During a purge, a group commit is a single record of at most this many bytes. raft-engine deletes a file once its
/// index no longer points into it, so an unflushed record must not supersede data in that file.
const BATCH_BYTES_DURING_PURGE: usize = 1 << 20;
/// While the queue is never idle, purge at this multiple of `purge_interval`.
const BUSY_PURGE_FACTOR: u32 = 2;

impl WalProfile {
    fn recycles(self) -> bool {
        !matches!(self, Self::Dev | Self::Observer)
    }

    fn config(self, dir: &Path) -> Config {
        let (file, limit) = match self {
            Self::Production => (ReadableSize::mb(128), ReadableSize::gb(2)),
            Self::Dev | Self::Observer => (ReadableSize::mb(16), ReadableSize::mb(64)),
            #[cfg(test)]
            Self::SmallProduction => (ReadableSize::mb(1), ReadableSize::mb(4)),
        };
        Config {
            dir: dir.to_string_lossy().into_owned(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            recovery_threads: 2,
            // Producers compress their payloads, and LZ4 would slow down the writer thread.
            batch_compression_threshold: ReadableSize(0),
            target_file_size: file,
            purge_threshold: limit,
            enable_log_recycle: self.recycles(),
            prefill_for_recycle: self.recycles(),
            ..Config::default()
        }
    }
}

/// Implements [`Wal::open`]. raft-engine runs only on this log's own threads: its per-thread read cache is keyed by
/// file position, so two logs must not share a thread.
pub(super) fn open(
    config: WalConfig,
    faults: Arc<dyn FaultPolicy>,
    clock: Arc<dyn Clock>,
    notices: Arc<dyn WalListener>,
) -> Result<(Wal, Recovered), WalError> {
    let io = |what: &'static str| {
        let dir = config.dir.clone();
        move |source| WalError::Io { dir, what, source }
    };
    std::fs::create_dir_all(&config.dir).map_err(io("create directory"))?;
    let shared = Arc::new(Shared::new(config.queue_bytes, clock, notices));
    let (opened, result) = mpsc::sync_channel(1);
    let thread_shared = Arc::clone(&shared);
    let thread_config = config.clone();
    let writer = thread::Builder::new()
        .name("wal".into())
        .spawn(move || {
            let recovered = catch_unwind(AssertUnwindSafe(|| recover_log(&thread_config, &thread_shared, faults)));
            match recovered {
                Ok(Ok(Opened { engine, files, flush_counter: mark, flushes, recovered })) => {
                    let _ = opened.send(Ok(recovered));
                    start_watch(&thread_shared, thread_config.hang_timeout);
                    let (engine, config, shared) = (Arc::new(engine), thread_config, thread_shared);
                    let writer = Writer { engine, files, flush_counter: mark, flushes, config, shared };
                    writer.run();
                }
                Ok(Err(error)) => drop(opened.send(Err(error))),
                // Dropping the sender reports the panic; see below.
                Err(_panic) => {}
            }
        })
        .map_err(io("start the writer thread"))?;
    match result.recv() {
        Ok(Ok(recovered)) => Ok((Wal { shared, writer: Some(writer) }, recovered)),
        Ok(Err(error)) => Err(error),
        Err(mpsc::RecvError) => {
            Err(WalError::Engine { dir: config.dir, reason: "recovery panicked (see the log above)".into() })
        }
    }
}

fn start_watch(shared: &Arc<Shared>, hang_timeout: Duration) {
    let watched = Arc::clone(shared);
    let run = move || watch(&watched, hang_timeout);
    if let Err(error) = thread::Builder::new().name("wal-watch".into()).spawn(run) {
        // Tokens still detect stalls. Only the exit after a long stall is lost.
        tracing::error!(%error, "write-ahead log: cannot start the watchdog for hung flushes");
    }
}

fn recover_log(config: &WalConfig, shared: &Arc<Shared>, faults: Arc<dyn FaultPolicy>) -> Result<Opened, WalError> {
    let engine_error = |reason: String| WalError::Engine { dir: config.dir.clone(), reason };
    let io = |what: &'static str| move |source| WalError::Io { dir: config.dir.clone(), what, source };
    flush_and_evict(&config.dir).map_err(io("flush the previous process's files"))?;
    let deleter = FileDeleter::start(&config.dir).map_err(io("start the file deleter"))?;
    let recycles = config.profile.recycles();
    if let Some(mount) = discard_mount(&config.dir).filter(|_| recycles) {
        let (dir, mount) = (config.dir.display(), mount.display());
        tracing::warn!(
            %dir, %mount,
            "the log's file system is mounted with `discard`: deleting files will stall flushes; \
             remove the option and run fstrim off-peak"
        );
    }
    let recycled = recycles || recycle::was_recycled(&config.dir).map_err(io("list its files"))?;
    recycle::reserve(&config.dir).map_err(io("prepare recycled files"))?;
    let torn = truncate_torn_record(&config.dir, recycled).map_err(io("truncate a torn record"))?;
    let files = Arc::new(WalFileSystem::new(Arc::clone(shared), faults, recycled, deleter));
    let mut settings = config.profile.config(&config.dir);
    if recycles {
        // raft-engine prefills 1.5 times its limit.
        let wanted = settings.purge_threshold.0 / 2 * 3;
        let prefill = recycle::prefill_bytes(&config.dir, wanted).map_err(io("measure free disk space"))?;
        let in_use = log_files(&config.dir).map_err(io("list its files"))?.len() as u64 * settings.target_file_size.0;
        if prefill + in_use < wanted {
            let dir = config.dir.display();
            tracing::warn!(
                %dir, available = prefill, wanted,
                "too little disk space to prefill the write-ahead log; \
                 add space or set wal_size = \"dev\""
            );
        }
        settings.prefill_limit = Some(ReadableSize(prefill / 3 * 2));
    }
    let engine = Engine::open_with_file_system(settings, Arc::clone(&files)).map_err(|error| match error {
        Error::Corruption(reason) => WalError::Damaged { dir: config.dir.clone(), reason },
        Error::Io(source) if space::is_resource_exhausted(&source) => io("open it")(source),
        other => engine_error(other.to_string()),
    })?;
    recycle::set_marker(&config.dir, recycles).map_err(io("update the recycling marker"))?;
    let files_flushed = flush_all(&config.dir).map_err(io("flush recovered files"))?;
    let groups = recover::groups(&engine).map_err(engine_error)?;
    let (flush_counter, counted) =
        FlushCounter::open(config.flush_counter.as_deref()).map_err(io("open the flush counter"))?;
    let (found, counted) = (recover::flushes(&engine), counted.unwrap_or(0));
    let tail_truncation = torn.or(files.finish_recovery());
    let recovered =
        Recovered { groups, tail_truncation, files_flushed, flushes_missing: counted.saturating_sub(found) };
    Ok(Opened { engine, files, flush_counter, flushes: found.max(counted), recovered })
}

/// The result of recovery.
struct Opened {
    engine: Engine<WalFileSystem>,
    files: Arc<WalFileSystem>,
    flush_counter: FlushCounter,
    flushes: u64,
    recovered: Recovered,
}

struct Writer {
    engine: Arc<Engine<WalFileSystem>>,
    files: Arc<WalFileSystem>,
    flush_counter: FlushCounter,
    /// The number of the latest flush at open.
    flushes: u64,
    config: WalConfig,
    shared: Arc<Shared>,
}

impl Writer {
    fn run(self) {
        let fetcher = {
            let (engine, shared) = (Arc::clone(&self.engine), Arc::clone(&self.shared));
            thread::Builder::new().name("wal-fetch".into()).spawn(move || fetch_loop(&engine, &shared))
        };
        let outcome = catch_unwind(AssertUnwindSafe(|| self.write_loop()));
        if outcome.is_err() {
            // After a failed assertion in raft-engine, its state cannot be trusted. In production the panic hook aborts
            // first.
            self.shared.poison("the writer thread panicked");
        }
        if let Ok(fetcher) = fetcher {
            let _ = fetcher.join();
        }
        let shared = Arc::clone(&self.shared);
        // Dropping the engine closes and flushes the files.
        drop(self);
        shared.ended_clean();
    }

    fn write_loop(&self) {
        let mut flushes = self.flushes;
        let mut purger =
            match Purger::start(Arc::clone(&self.engine), Arc::clone(&self.files), Arc::clone(&self.shared)) {
                Ok(purger) => purger,
                Err(error) => self.shared.poison(&format!("cannot start the purge thread: {error}")),
            };
        let mut last_purge = Instant::now();
        // Groups that pinned old files in the last purge, and whose keys have been rewritten since.
        let mut refreshed = BTreeSet::new();
        // Each write empties the batch and keeps its buffer.
        let mut batch = LogBatch::default();
        loop {
            let max_bytes = if purger.is_rewriting() { BATCH_BYTES_DURING_PURGE } else { usize::MAX };
            let taken = self.shared.take(self.config.batch_bytes.min(max_bytes), self.config.purge_interval);
            let Some(requests) = taken else { return };
            let idle = requests.is_empty();
            if !idle {
                if purger.is_rewriting() && requests.iter().any(|request| self.replaces(request)) {
                    // Waiting for the purge counts as flush time, so that it is detected as a stall (B4).
                    self.shared.flush_begins();
                    purger.interrupt();
                }
                self.write(requests, &mut batch, !purger.is_rewriting(), &mut flushes);
            }
            let due = self.config.purge_interval * if idle { 1 } else { BUSY_PURGE_FACTOR };
            if let Some(found) = purger.take_result() {
                if let Some(pinning_groups) = found {
                    refreshed = self.unpin_old_files(pinning_groups, &refreshed, &mut flushes);
                }
                last_purge = Instant::now();
            } else if last_purge.elapsed() >= due {
                purger.begin();
            }
        }
    }

    /// Whether the request removes entries that a purge may be rewriting.
    fn replaces(&self, request: &WalRequest) -> bool {
        match request {
            WalRequest::Persist(write) => {
                let last = self.engine.last_index(write.group.get());
                write.clear || write.entries.first().is_some_and(|first| Some(first.index) <= last)
            }
            WalRequest::DeleteGroup { .. } => true,
            WalRequest::Canary | WalRequest::Token { .. } | WalRequest::Fetch { .. } => false,
        }
    }

    /// Performs one group commit. `split` allows it to span several records.
    fn write(&self, requests: Vec<WalRequest>, batch: &mut LogBatch, split: bool, flushes: &mut u64) {
        let bytes: usize = requests.iter().map(weight).sum();
        let mut began = None;
        for request in &requests {
            match request {
                WalRequest::Persist(write) => self.add(batch, write),
                WalRequest::DeleteGroup { group } => batch.add_command(group.get(), Command::Clean),
                WalRequest::Canary | WalRequest::Token { .. } | WalRequest::Fetch { .. } => {}
            }
            if split && batch.approximate_size() >= RECORD_BYTES {
                // A power loss may keep any part of these records; see `find_torn_record` in `verify.rs`.
                began.get_or_insert_with(|| self.shared.flush_begins());
                self.append(batch, false);
            }
        }
        let canary = requests.iter().any(|request| matches!(request, WalRequest::Canary));
        let (at, took) = if !batch.is_empty() || began.is_some() || canary {
            self.flush(batch, began, flushes)
        } else {
            // The batch holds only tokens or empty writes, so there is nothing to flush.
            (self.shared.now(), Duration::ZERO)
        };
        self.shared.done(bytes);
        metrics::histogram!("quorate_wal_flush_seconds").record(took.as_secs_f64());
        metrics::histogram!("quorate_wal_flush_bytes").record(bytes as f64);
        self.shared.notify(notices(requests, at, took));
    }

    /// Appends `batch` with the next flush number (B2) and flushes. Returns the end time and the duration. `began` is
    /// the time at which earlier records of this group commit were appended, if there are any.
    fn flush(&self, batch: &mut LogBatch, began: Option<BootTime>, flushes: &mut u64) -> (BootTime, Duration) {
        *flushes += 1;
        self.put(batch, RaftGroupId(META_GROUP), FLUSHES, flushes.to_be_bytes().to_vec());
        let started = began.unwrap_or_else(|| self.shared.flush_begins());
        self.append(batch, true);
        let at = self.shared.flush_ended();
        // Update the counter before reporting the flush, so that it covers every acknowledged write.
        if let Err(error) = self.files.retry_while_full(|| self.flush_counter.set(*flushes)) {
            self.shared.poison(&format!("cannot write the flush counter: {error}"));
        }
        (at, at.since(started))
    }

    fn append(&self, record: &mut LogBatch, flush: bool) {
        if let Err(error) = self.engine.write(record, flush) {
            self.shared.poison(&format!("append failed: {error}"));
        }
    }

    /// Adds one group's write in the required order: clear, entries, compaction, hard state, keys.
    fn add(&self, batch: &mut LogBatch, write: &PersistWrite) {
        let group = write.group.get();
        if write.clear {
            // `Command::PurgeAbandoned` would also delete the keys. This also removes entries appended earlier in the same
            // batch.
            batch.add_command(group, Command::Compact { index: u64::MAX });
        }
        if !write.entries.is_empty() {
            if let Err(error) = batch.add_entries::<RaftEntry>(group, &write.entries) {
                self.shared.poison(&format!("{} cannot be appended: {error}", write.group));
            }
        }
        if let Some(through) = write.compact_through {
            batch.add_command(group, Command::Compact { index: through.get() + 1 });
        }
        if let Some(hard_state) = &write.hard_state {
            let value = hard_state.write_to_bytes().expect("the message has no required fields");
            self.put(batch, write.group, HARD_STATE, value);
        }
        for (key, value) in &write.puts {
            self.put(batch, write.group, key, value.to_vec());
        }
    }

    fn put(&self, batch: &mut LogBatch, group: RaftGroupId, key: &str, value: Vec<u8>) {
        if let Err(error) = batch.put(group.get(), key.as_bytes().to_vec(), value) {
            self.shared.poison(&format!("{group}: key `{key}` cannot be stored: {error}"));
        }
    }

    /// Unpins old files, and returns the groups whose keys it rewrote.
    ///
    /// After ten unsuccessful purges, raft-engine rewrites everything that a group has in old files, flushing every
    /// 128 KiB. On a slow disk that stalls the log for minutes (B4). To prevent it, the first time a group pins a file
    /// its keys are rewritten, since a key such as its assignment may be old. If it still pins a file, it is asked to
    /// compact.
    fn unpin_old_files(&self, pinning_groups: Vec<u64>, refreshed: &BTreeSet<u64>, flushes: &mut u64) -> BTreeSet<u64> {
        let (held_by_entries, held_by_pairs): (Vec<u64>, Vec<u64>) =
            pinning_groups.into_iter().filter(|&id| id != META_GROUP).partition(|id| refreshed.contains(id));
        // Keys age again while entries pin a file, so the two remedies alternate.
        let mut fresh = BTreeSet::new();
        let mut batch = LogBatch::default();
        for id in held_by_pairs {
            // The next purge reports the remaining groups again.
            if batch.approximate_size() > self.config.batch_bytes {
                break;
            }
            self.rewrite_keys(&mut batch, id);
            fresh.insert(id);
        }
        if !batch.is_empty() {
            self.flush(&mut batch, None, flushes);
        }
        if !held_by_entries.is_empty() {
            let groups = held_by_entries.into_iter().map(RaftGroupId).collect();
            self.shared.notify(vec![WalNotice::CompactionNeeded(groups)]);
        }
        fresh
    }

    fn rewrite_keys(&self, batch: &mut LogBatch, id: u64) {
        let mut pairs = Vec::new();
        let scanned = self.engine.scan_raw_messages(id, None, None, false, |key, value| {
            pairs.push((key.to_vec(), value.to_vec()));
            true
        });
        let put = scanned.and_then(|()| pairs.into_iter().try_for_each(|(key, value)| batch.put(id, key, value)));
        if let Err(error) = put {
            self.shared.poison(&format!("{}: cannot rewrite its keys: {error}", RaftGroupId(id)));
        }
    }
}

fn notices(requests: Vec<WalRequest>, at: BootTime, took: Duration) -> Vec<WalNotice> {
    requests
        .into_iter()
        .filter_map(|request| match request {
            WalRequest::Persist(write) => Some(WalNotice::Persisted { group: write.group, id: write.id, at }),
            WalRequest::Token { seq } => Some(WalNotice::Token { seq, age: took }),
            WalRequest::Canary => Some(WalNotice::Canary { at }),
            WalRequest::DeleteGroup { .. } | WalRequest::Fetch { .. } => None,
        })
        .collect()
}

/// Serves reads for lagging followers on a separate thread, so that they never delay a flush.
fn fetch_loop(engine: &Engine<WalFileSystem>, shared: &Shared) {
    while let Some(request) = shared.take_fetch() {
        let WalRequest::Fetch { group, from, to, max_bytes } = request else { continue };
        let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
        let entries = match recover::fetch(engine, group.get(), from.get(), to.get(), Some(max_bytes)) {
            Ok(entries) if entries.is_empty() => None,
            Ok(entries) => Some(entries),
            Err(Error::EntryCompacted | Error::EntryNotFound) => None,
            Err(error) => {
                tracing::error!(%group, %from, %error, "write-ahead log: cannot read entries");
                None
            }
        };
        shared.notify(vec![WalNotice::Fetched { group, from, entries }]);
    }
}
