//! A copy of the directory in sled, for tools that inspect a stopped observer. The log and the snapshot files are the
//! source of truth. The view stores the log index that it reflects, and is rebuilt if it may be damaged.
//!
//! ```text
//! "applied" → index u64 BE · "n/"node → NodeRecord · "p/"group → PartitionRecord
//! "t/"name → TopicRecord · "d/"topic ID → TopicRecord of a deleted topic
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message as _;
use quorate_consensus::directory::Directory;
use quorate_proto::ids::LogIndex;
use quorate_proto::internal::DirectoryState;

const APPLIED: &[u8] = b"applied";
/// sled's default cache is 1 GiB, but the view holds only a few megabytes.
const CACHE_BYTES: u64 = 8 << 20;
/// Attempts to open a locked view before it is re-created. They take 2 s in total.
const LOCK_ATTEMPTS: u32 = 100;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// An error of the view. It never stops the observer.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// A sled operation failed.
    #[error("view: {0}")]
    Sled(#[from] sled::Error),
    /// The encoded directory could not be decoded.
    #[error("view: {0}")]
    Encoding(#[from] prost::DecodeError),
}

/// Whether another handle holds the view's lock. sled releases the lock asynchronously after a close, and reports this
/// case only in the error's text.
fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(error) if error.to_string().contains("acquire lock"))
}

/// The directory's copy in sled.
#[derive(Debug)]
pub struct DirectoryView {
    db: sled::Db,
    /// A marker file that exists from opening the view until its first refresh.
    open_marker: PathBuf,
}

impl DirectoryView {
    /// Opens the view, or re-creates it if it is damaged. Some kinds of damage make sled panic, which ends the process.
    /// The next start then finds a marker file and re-creates the view.
    ///
    /// # Errors
    /// If a new view cannot be created either.
    pub fn open(dir: &Path) -> Result<Self, ViewError> {
        let open_marker = dir.with_extension("trial");
        if open_marker.exists() {
            tracing::warn!("the previous start ended before the view was refreshed; rebuilding the view");
            let _ = std::fs::remove_dir_all(dir);
        }
        if let Err(error) = std::fs::write(&open_marker, "") {
            tracing::warn!(%error, "cannot write the view's marker file; continuing without it");
        }
        let open = || sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None).open();
        let mut opened = open();
        for _ in 0..LOCK_ATTEMPTS {
            if !opened.as_ref().is_err_and(is_locked) {
                break;
            }
            std::thread::sleep(LOCK_RETRY_DELAY);
            opened = open();
        }
        let db = match opened {
            Ok(db) => db,
            Err(error) => {
                tracing::warn!(%error, "the view is damaged; rebuilding it");
                let _ = std::fs::remove_dir_all(dir);
                open()?
            }
        };
        Ok(Self { db, open_marker })
    }

    /// The log index that the view reflects, or `None` if the view may be incomplete.
    #[must_use]
    pub fn applied(&self) -> Option<LogIndex> {
        let value = self.db.get(APPLIED).ok()??;
        Some(LogIndex(u64::from_be_bytes(value.as_ref().try_into().ok()?)))
    }

    /// Makes the view equal to `directory`. The index is removed first and written last, so that an interrupted refresh
    /// is detected.
    ///
    /// # Errors
    /// [`ViewError`]. The view is then left without an index until the next refresh.
    pub fn refresh(&self, directory: &Directory) -> Result<(), ViewError> {
        let state = DirectoryState::decode(directory.encode())?;
        let mut wanted: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        for node in &state.nodes {
            let id = node.registered.as_ref().map_or(0, |r| r.node);
            wanted.insert([b"n/".as_slice(), &id.to_be_bytes()].concat(), node.encode_to_vec());
        }
        for topic in &state.topics {
            // Key deleted topics by ID, because their names can be reused.
            let key = if topic.deleted_left_ms == 0 {
                [b"t/", topic.name.as_bytes()].concat()
            } else {
                [b"d/".as_slice(), &topic.topic_id].concat()
            };
            wanted.insert(key, topic.encode_to_vec());
        }
        for partition in &state.partitions {
            wanted.insert([b"p/".as_slice(), &partition.group_id.to_be_bytes()].concat(), partition.encode_to_vec());
        }
        self.db.remove(APPLIED)?;
        for entry in self.db.iter() {
            let (key, value) = entry?;
            match wanted.get(key.as_ref()) {
                Some(new) if new.as_slice() == value.as_ref() => drop(wanted.remove(key.as_ref())),
                Some(_) => {}
                None => drop(self.db.remove(key)?),
            }
        }
        for (key, value) in wanted {
            self.db.insert(key, value)?;
        }
        self.db.insert(APPLIED, &state.applied_index.to_be_bytes())?;
        self.db.flush()?;
        let _ = std::fs::remove_file(&self.open_marker);
        Ok(())
    }

    /// The encoded records whose key has this prefix: `n/`, `t/`, `d/` or `p/`.
    ///
    /// # Errors
    /// If sled fails.
    pub fn records(&self, prefix: &str) -> Result<Vec<Vec<u8>>, ViewError> {
        self.db.scan_prefix(prefix).values().map(|v| Ok(v?.to_vec())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_consensus::directory::{CommandKind, DirectoryCommand};
    use quorate_proto::ids::{ClusterId, OperationId, Term};
    use quorate_proto::time::LogTime;

    fn directory(index: u64) -> Directory {
        let mut directory = Directory::default();
        let kind = CommandKind::Bootstrap(ClusterId(5));
        let command = DirectoryCommand { at: LogTime(1), call: None, operation: OperationId::NONE, kind };
        directory.apply(LogIndex(index), Term(1), command).result.expect("applies");
        directory
    }

    #[test]
    fn a_refresh_stores_the_index_and_removes_stale_records() {
        let dir = tempfile::tempdir().expect("a directory");
        let view = DirectoryView::open(dir.path()).expect("opens");
        assert_eq!(view.applied(), None);
        view.db.insert(b"t/stale", b"x").expect("inserts");
        view.refresh(&directory(7)).expect("refreshes");
        assert_eq!(view.applied(), Some(LogIndex(7)));
        assert!(view.records("t/").expect("readable").is_empty());
        let error = sled::open(dir.path()).expect_err("it is in use");
        assert!(is_locked(&error), "{error}");
        drop(view);
        let again = DirectoryView::open(dir.path()).expect("opens again");
        assert_eq!(again.applied(), Some(LogIndex(7)));
        drop(again);
        let anew = DirectoryView::open(dir.path()).expect("opens");
        assert_eq!(anew.applied(), None, "the previous open was not followed by a refresh");
        anew.refresh(&directory(8)).expect("refreshes");
    }
}
