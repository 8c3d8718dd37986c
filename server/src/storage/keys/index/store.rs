//! One sled database for all partitions of the node.
//!
//! ```text
//!   "b" group block                 marker: parts of the block may exist; written first, removed last
//!   "k" group block number u32      a page of 448 keys in slot order, and a checksum
//!   "s" group block number u32      a chunk of the block's in-memory summary; written last, removed first
//! ```
//! Numbers in keys are big-endian. sled panics on some kinds of damage. The exit status then tells the next start to
//! discard the index. After any error that sled returns, the index is discarded at once.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_node_core::partition::{BlockId, BlockName, IndexedKey, KeyBlock, KeyLocation, SortedKeys};
use quorate_proto::control::DiskSpace;
use quorate_proto::ids::RaftGroupId;

/// sled's default of 1 GiB is meant for a dedicated database.
const CACHE_BYTES: u64 = 32 << 20;
/// Keys per page, about 16 KiB. sled repeatedly rewrites small values together with their neighbours. From this size on
/// they get their own files, which its cleaner skips. That halves the CPU time compared with pages of 4 KiB.
const PAGE_KEYS: usize = 448;
/// The size of a summary chunk. sled writes up to 16 neighbouring values at once.
const SUMMARY_CHUNK_BYTES: usize = 4_096;
/// Flush after this many bytes. Blocks lost in a crash are rebuilt, and every flush delays the WAL's flushes.
const FLUSH_BYTES: u64 = 16 << 20;
const CHECKSUM_LEN: usize = 4;
/// The subfolder of sled's blob files.
const BLOBS: &str = "blobs";

pub(super) struct Store {
    dir: PathBuf,
    /// The disk space level. The index can be rebuilt, so it is not written while space is low.
    space_level: Arc<AtomicU32>,
    /// `None` if nothing has been stored yet, or if the database cannot be opened.
    db: RwLock<Option<sled::Db>>,
    unflushed: AtomicU64,
    /// The number of the newest of sled's blob files that has been flushed.
    flushed_blob: AtomicU64,
}

fn key(kind: u8, group: RaftGroupId, block: BlockId) -> [u8; 17] {
    let mut key = [kind; 17];
    key[1..9].copy_from_slice(&group.get().to_be_bytes());
    key[9..].copy_from_slice(&block.0.to_be_bytes());
    key
}

fn numbered(prefix: [u8; 17], number: usize) -> [u8; 21] {
    let mut key = [0; 21];
    key[..17].copy_from_slice(&prefix);
    key[17..].copy_from_slice(&u32::try_from(number).expect("a block has few pages").to_be_bytes());
    key
}

fn connect(dir: &Path) -> sled::Result<sled::Db> {
    sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None).open()
}

impl Store {
    /// Opens the existing database, or deletes it if `discard` is set. A node whose keys all fit in memory has none.
    pub fn open(dir: &Path, discard: bool, space_level: Arc<AtomicU32>) -> Self {
        if discard && dir.exists() {
            tracing::warn!("the previous process panicked; rebuilding the key index");
            let _ = std::fs::remove_dir_all(dir);
        }
        let store = Self {
            dir: dir.to_owned(),
            space_level,
            db: RwLock::new(None),
            unflushed: AtomicU64::new(0),
            flushed_blob: AtomicU64::new(0),
        };
        if dir.exists() {
            store.connect();
        }
        store
    }

    fn connect(&self) {
        let mut db = self.db.write();
        if db.is_none() {
            *db = connect(&self.dir)
                .or_else(|error| {
                    tracing::warn!(%error, "cannot open the key index; rebuilding it");
                    let _ = std::fs::remove_dir_all(&self.dir);
                    connect(&self.dir)
                })
                .inspect_err(
                    |error| tracing::warn!(%error, "cannot create the key index; reading keys from the key runs"),
                )
                .ok();
            self.flushed_blob.store(self.blobs().max().unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// Discards the database, because it cannot be trusted after an error.
    fn reset(&self, error: &sled::Error) {
        tracing::warn!(%error, "the key index failed; rebuilding it");
        metrics::counter!("quorate_key_index_failures_total").increment(1);
        *self.db.write() = None;
        let _ = std::fs::remove_dir_all(&self.dir);
        self.connect();
    }

    /// Runs `act` on the database. Returns `None` if there is no database or `act` fails.
    fn with<T>(&self, act: impl FnOnce(&sled::Db) -> sled::Result<T>) -> Option<T> {
        let result = act(self.db.read().as_ref()?);
        result.inspect_err(|error| self.reset(error)).ok()
    }

    /// Stores a block. Returns false if it could not be stored.
    pub fn put(&self, group: RaftGroupId, block: &KeyBlock, keys: &SortedKeys) -> bool {
        if DiskSpace::from_number(self.space_level.load(Ordering::Relaxed)) != DiskSpace::Sufficient {
            return false;
        }
        self.connect();
        let id = block.name().id;
        let stored = self.with(|db| {
            db.insert(key(b'b', group, id), &block.name().through.get().to_be_bytes())?;
            // Remove the summary of an earlier version of the block, whose keys had other locations.
            remove(db, key(b's', group, id))?;
            for (number, page) in keys.chunks(PAGE_KEYS).enumerate() {
                let name = numbered(key(b'k', group, id), number);
                db.insert(name, [page, &checksum(&name, block.seed(), page)].concat())?;
            }
            let summary = block.to_bytes();
            for (number, piece) in summary.chunks(SUMMARY_CHUNK_BYTES).enumerate() {
                db.insert(numbered(key(b's', group, id), number), piece)?;
            }
            Ok(summary.len() + keys.count() * IndexedKey::LEN)
        });
        let Some(bytes) = stored else { return false };
        if self.unflushed.fetch_add(bytes as u64, Ordering::Relaxed) + bytes as u64 >= FLUSH_BYTES {
            self.flush();
        }
        self.flush_blobs();
        true
    }

    /// Loads a block's in-memory summary, if it is stored and matches `name`.
    pub fn block(&self, group: RaftGroupId, name: &BlockName) -> Option<KeyBlock> {
        let bytes = self.with(|db| {
            let mut bytes = Vec::new();
            for piece in db.scan_prefix(key(b's', group, name.id)).values() {
                bytes.extend_from_slice(&piece?);
            }
            Ok(bytes)
        })?;
        KeyBlock::from_bytes(bytes).filter(|block| block.name() == name)
    }

    /// Reads the key at a location. `None` if it is missing or damaged.
    pub fn key(&self, group: RaftGroupId, block: &KeyBlock, location: KeyLocation) -> Option<IndexedKey> {
        let at = location.slot as usize;
        let name = numbered(key(b'k', group, location.block), at / PAGE_KEYS);
        let value = self.with(|db| db.get(name))??;
        let (keys, stored) = value.split_at_checked(value.len().checked_sub(CHECKSUM_LEN)?)?;
        if checksum(&name, block.seed(), keys) != stored {
            tracing::warn!(%group, "key index: a page is damaged");
            return None;
        }
        let from = at % PAGE_KEYS * IndexedKey::LEN;
        IndexedKey::from_bytes(keys.get(from..from + IndexedKey::LEN)?)
            .filter(|found| block.may_hold(location, found.item.key))
    }

    /// Removes a block. This is not atomic, so the next start sweeps up what a crash leaves.
    pub fn remove_block(&self, group: RaftGroupId, id: BlockId) {
        self.with(|db| {
            for kind in [b's', b'k', b'b'] {
                remove(db, key(kind, group, id))?;
            }
            Ok(())
        });
        self.flush_blobs();
    }

    /// The files in which sled keeps large values. They are numbered in the order of their creation.
    fn blobs(&self) -> impl Iterator<Item = u64> {
        let files = std::fs::read_dir(self.dir.join(BLOBS)).into_iter().flatten().flatten();
        files.filter_map(|file| file.file_name().to_str()?.parse().ok())
    }

    /// Flushes the new blob files one at a time. sled never flushes them, so the kernel would write tens of MiB at once,
    /// and the WAL's flushes would wait behind that.
    fn flush_blobs(&self) {
        let flushed = self.flushed_blob.load(Ordering::Relaxed);
        for number in self.blobs().filter(|number| *number > flushed) {
            // sled may have deleted the file meanwhile. A page that is lost fails its checksum, and is rebuilt.
            let _ =
                std::fs::File::open(self.dir.join(BLOBS).join(number.to_string())).and_then(|file| file.sync_data());
            self.flushed_blob.fetch_max(number, Ordering::Relaxed);
        }
    }

    /// Lists every block of which any part may be stored.
    pub fn blocks(&self) -> Vec<(RaftGroupId, BlockId)> {
        let word = |key: &[u8], at: usize| Some(u64::from_be_bytes(key.get(at..at + 8)?.try_into().ok()?));
        let found = self.with(|db| {
            let keys: sled::Result<Vec<sled::IVec>> = db.scan_prefix(b"b").keys().collect();
            Ok(keys?.iter().filter_map(|key| Some((RaftGroupId(word(key, 1)?), BlockId(word(key, 9)?)))).collect())
        });
        found.unwrap_or_default()
    }

    /// Makes all stored blocks durable.
    pub fn flush(&self) {
        self.unflushed.store(0, Ordering::Relaxed);
        self.with(|db| db.flush());
    }
}

fn remove(db: &sled::Db, prefix: [u8; 17]) -> sled::Result<()> {
    for name in db.scan_prefix(prefix).keys() {
        db.remove(name?)?;
    }
    Ok(())
}

/// Covers the page, its name and the block's seed, so that a page from another key order counts as damaged.
fn checksum(name: &[u8], seed: u64, keys: &[u8]) -> [u8; CHECKSUM_LEN] {
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(name), &seed.to_le_bytes()), keys).to_le_bytes()
}
