//! Marks in a sled database.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use sled::transaction::{
    ConflictableTransactionResult, TransactionError, TransactionResult, TransactionalTree, UnabortableTransactionError,
};
use sled::{Db, Transactional, Tree};

use super::{DedupKey, DedupStore};

/// The tree of the marks. It has three kinds of key, which differ in length: the marks (32 bytes), a queue from
/// insertion number to mark (8 bytes), and the two ends of that queue.
const TREE: &str = "quorate-dedup";
const QUEUE_START: &str = "start";
const QUEUE_END: &str = "end";
/// More than one, so that a store that is reopened with a lower capacity shrinks.
const EVICTIONS_PER_INSERT: usize = 2;

/// Keeps the newest marks in a sled database, and flushes each one to disk before reporting it. Clones share the
/// database. Its calls run on Tokio's blocking threads.
///
/// sled keeps very large values in separate files, which it does not flush. Those survive a crash of the process, but
/// may not survive a power loss.
#[derive(Clone, Debug)]
pub struct SledStore {
    db: Db,
    marks: Tree,
    /// The database's main file.
    file: Arc<File>,
    capacity: u64,
}

impl SledStore {
    /// Opens or creates the database in the folder `path`, for at most `capacity` marks. A capacity of 0 counts as 1.
    /// This call blocks.
    ///
    /// # Errors
    /// The folder cannot be used, or another process has it open.
    pub fn open(path: impl AsRef<Path>, capacity: u64) -> io::Result<Self> {
        let path = path.as_ref();
        let db = sled::open(path)?;
        let marks = db.open_tree(TREE)?;
        let file = Arc::new(File::open(path.join("db"))?);
        File::open(path)?.sync_all()?;
        Ok(Self { db, marks, file, capacity: capacity.max(1) })
    }

    /// The database, in which the application can open its own trees.
    #[must_use]
    pub fn db(&self) -> &Db {
        &self.db
    }

    /// Applies `effect` to `tree` and marks `key`, in one transaction, and flushes it. A crash keeps both or neither.
    /// Returns `None`, without an effect, if the key is already marked. Concurrent calls are serialised.
    ///
    /// `tree` must belong to [`Self::db`]. sled may call `effect` more than once, so it must change nothing else.
    ///
    /// ```no_run
    /// # use quorate_client::dedup::SledStore;
    /// # async fn run(order: quorate_client::Delivery) -> Result<(), Box<dyn std::error::Error>> {
    /// let store = SledStore::open("state", 1_000_000)?;
    /// let orders = store.db().open_tree("orders")?;
    /// let value = order.value.clone();
    /// store.transaction::<_, std::io::Error>(&order, &orders, move |tx| Ok(tx.insert("latest", &*value)?)).await?;
    /// order.ack();
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Cancellation: safe; the transaction still commits or aborts as a whole.
    ///
    /// # Errors
    /// `Abort` if `effect` aborted, which changes nothing. After `Storage`, the transaction may have been applied; a
    /// retry finds out.
    pub async fn transaction<T: Send + 'static, E: Send + 'static>(
        &self,
        key: impl Into<DedupKey>,
        tree: &Tree,
        effect: impl Fn(&TransactionalTree) -> ConflictableTransactionResult<T, E> + Send + 'static,
    ) -> TransactionResult<Option<T>, E> {
        let (key, tree) = (key.into(), tree.clone());
        let result = self.blocking(move |store| {
            let result = (&store.marks, &tree).transaction(|(marks, tree)| match store.mark(marks, key)? {
                true => effect(tree).map(Some),
                false => Ok(None),
            });
            // Flush for a duplicate too, because the call that marked it may not have flushed yet.
            store.flush().map(|()| result)
        });
        result.await.map_err(|error| TransactionError::Storage(error.into()))?
    }

    /// Returns false if `key` was already marked.
    fn mark(&self, marks: &TransactionalTree, key: DedupKey) -> Result<bool, UnabortableTransactionError> {
        if marks.get(key.as_bytes())?.is_some() {
            return Ok(false);
        }
        let number = |name| {
            marks.get(name).map(|value| value.and_then(|v| v.as_ref().try_into().ok()).map_or(0, u64::from_be_bytes))
        };
        let (start, last) = (number(QUEUE_START)?, number(QUEUE_END)?);
        let end = last + 1;
        marks.insert(key.as_bytes(), &[])?;
        marks.insert(&last.to_be_bytes(), key.as_bytes())?;
        marks.insert(QUEUE_END, &end.to_be_bytes())?;
        for oldest in (start..end.saturating_sub(self.capacity)).take(EVICTIONS_PER_INSERT) {
            if let Some(evicted) = marks.remove(&oldest.to_be_bytes())? {
                marks.remove(evicted)?;
            }
            marks.insert(QUEUE_START, &(oldest + 1).to_be_bytes())?;
        }
        Ok(true)
    }

    fn flush(&self) -> io::Result<()> {
        self.db.flush()?;
        // On Linux, sled flushes with `sync_file_range`, which skips the file's metadata and the disk's write cache.
        self.file.sync_data()
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = self.clone();
        tokio::task::spawn_blocking(move || work(&store)).await?
    }
}

impl DedupStore for SledStore {
    async fn contains(&self, key: DedupKey) -> io::Result<bool> {
        self.blocking(move |store| {
            let is_marked = store.marks.contains_key(key.as_bytes())?;
            if is_marked {
                // The call that marked it may have failed or been cancelled before its flush.
                store.flush()?;
            }
            Ok(is_marked)
        })
        .await
    }

    async fn insert(&self, key: DedupKey) -> io::Result<()> {
        self.blocking(move |store| {
            store
                .marks
                .transaction::<_, _, sled::Error>(|marks| Ok(store.mark(marks, key)?))
                .map_err(io::Error::other)?;
            store.flush()
        })
        .await
    }
}
