//! One sled database for all partitions of the node.
//!
//! ```text
//!   "b" group block                 that something of the block may be here: written first, removed last
//!   "k" group block number u32      keys by place, 448 in each, and a checksum
//!   "s" group block number u32      what stays in memory of the block, in pieces: written last, removed first
//! ```
//! Numbers in keys are big-endian. sled panics on some kinds of damage. The exit status then tells the next start to
//! discard the index. After any error that sled returns, the index is discarded at once.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use quorate_consensus::partition::{BlockId, BlockName, IndexedKey, KeyBlock, KeyLocation, SortedKeys};
use quorate_proto::control::DiskSpace;
use quorate_proto::ids::GroupId;

/// sled's default of 1 GiB is for a database on its own.
const CACHE_BYTES: u64 = 32 << 20;
/// Keys of one value, 16 KiB. sled writes values together with their neighbours, again and again; from this size on
/// they get files of
/// their own, which its cleaning leaves alone. That takes half the processor time that values of 4 KiB take.
const PAGE_KEYS: usize = 448;
/// A piece of a summary. sled writes up to 16 neighbours at once.
const SUMMARY_CHUNK_BYTES: usize = 4_096;
/// So much is written before it is flushed: what a crash takes is rebuilt, and a flush makes those of the log wait.
const FLUSH_BYTES: u64 = 16 << 20;
const CHECKSUM_LEN: usize = 4;

pub(super) struct Store {
    dir: PathBuf,
    /// Number of the room on the disks: what can be rebuilt takes none of the last.
    space_level: Arc<AtomicU32>,
    /// `None`: nothing was put in yet, or the disk takes nothing.
    db: RwLock<Option<sled::Db>>,
    unflushed: AtomicU64,
}

fn key(kind: u8, group: GroupId, block: BlockId) -> [u8; 17] {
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
    /// What is there, unless it is distrusted. A node whose keys all fit into memory has none.
    pub fn open(dir: &Path, discard: bool, space_level: Arc<AtomicU32>) -> Self {
        if discard && dir.exists() {
            tracing::warn!("the last process ended by a panic: the key index is made anew");
            let _ = std::fs::remove_dir_all(dir);
        }
        let store = Self { dir: dir.to_owned(), space_level, db: RwLock::new(None), unflushed: AtomicU64::new(0) };
        if dir.exists() {
            store.connect();
        }
        store
    }

    fn connect(&self) {
        let mut db = self.db.write().unwrap_or_else(PoisonError::into_inner);
        if db.is_none() {
            *db = connect(&self.dir)
                .or_else(|error| {
                    tracing::warn!(%error, "the key index cannot be read: it is made anew");
                    let _ = std::fs::remove_dir_all(&self.dir);
                    connect(&self.dir)
                })
                .inspect_err(|error| tracing::warn!(%error, "no key index: keys are read out of their runs"))
                .ok();
        }
    }

    /// After an error nothing here is good for anything.
    fn reset(&self, error: &sled::Error) {
        tracing::warn!(%error, "the key index failed: it is made anew");
        metrics::counter!("quorate_key_index_failures_total").increment(1);
        *self.db.write().unwrap_or_else(PoisonError::into_inner) = None;
        let _ = std::fs::remove_dir_all(&self.dir);
        self.connect();
    }

    /// `None` also if it fails.
    fn with<T>(&self, act: impl FnOnce(&sled::Db) -> sled::Result<T>) -> Option<T> {
        let result = act(self.db.read().unwrap_or_else(PoisonError::into_inner).as_ref()?);
        result.inspect_err(|error| self.reset(error)).ok()
    }

    /// Stores a block. False if it is not there afterwards.
    pub fn put(&self, group: GroupId, block: &KeyBlock, keys: &SortedKeys) -> bool {
        if DiskSpace::from_number(self.space_level.load(Ordering::Relaxed)) != DiskSpace::Sufficient {
            return false;
        }
        self.connect();
        let id = block.name().id;
        let stored = self.with(|db| {
            db.insert(key(b'b', group, id), &block.name().through.get().to_be_bytes())?;
            // Of an earlier one, whose places were others.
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
        true
    }

    /// What stays in memory of a block, if it is here and no other one.
    pub fn block(&self, group: GroupId, name: &BlockName) -> Option<KeyBlock> {
        let bytes = self.with(|db| {
            let mut bytes = Vec::new();
            for piece in db.scan_prefix(key(b's', group, name.id)).values() {
                bytes.extend_from_slice(&piece?);
            }
            Ok(bytes)
        })?;
        KeyBlock::from_bytes(bytes).filter(|block| block.name() == name)
    }

    /// The key at a place, if it can be read.
    pub fn key(&self, group: GroupId, block: &KeyBlock, place: KeyLocation) -> Option<IndexedKey> {
        let at = place.slot as usize;
        let name = numbered(key(b'k', group, place.block), at / PAGE_KEYS);
        let value = self.with(|db| db.get(name))??;
        let (keys, stored) = value.split_at_checked(value.len().checked_sub(CHECKSUM_LEN)?)?;
        if checksum(&name, block.seed(), keys) != stored {
            tracing::warn!(%group, "key index: a page is damaged");
            return None;
        }
        let from = at % PAGE_KEYS * IndexedKey::LEN;
        IndexedKey::from_bytes(keys.get(from..from + IndexedKey::LEN)?)
            .filter(|found| block.may_hold(place, found.item.key))
    }

    /// Removes a block, in pieces; what a crash leaves of it the next start sweeps.
    pub fn remove_block(&self, group: GroupId, id: BlockId) {
        self.with(|db| {
            for kind in [b's', b'k', b'b'] {
                remove(db, key(kind, group, id))?;
            }
            Ok(())
        });
    }

    /// Every block of which something may be here.
    pub fn blocks(&self) -> Vec<(GroupId, BlockId)> {
        let word = |key: &[u8], at: usize| Some(u64::from_be_bytes(key.get(at..at + 8)?.try_into().ok()?));
        let found = self.with(|db| {
            let keys: sled::Result<Vec<sled::IVec>> = db.scan_prefix(b"b").keys().collect();
            Ok(keys?.iter().filter_map(|key| Some((GroupId(word(key, 1)?), BlockId(word(key, 9)?)))).collect())
        });
        found.unwrap_or_default()
    }

    /// Makes what was put in outlive the process.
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

/// Over the page, its name, and how its block is spread: a page of another order is as bad as a damaged one.
fn checksum(name: &[u8], seed: u64, keys: &[u8]) -> [u8; CHECKSUM_LEN] {
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(name), &seed.to_le_bytes()), keys).to_le_bytes()
}
