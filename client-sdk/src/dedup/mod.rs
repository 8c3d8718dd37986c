//! Skips records that the application has already processed.
//!
//! A consumer group delivers a record at least once. [`Dedup`] runs an effect only if its store has no *mark* for the
//! record, and stores the mark afterwards.
//!
//! ```no_run
//! # use quorate_client::dedup::{Dedup, MemoryStore};
//! # async fn send_email(_: &[u8]) -> std::io::Result<()> { Ok(()) }
//! # async fn run(mut orders: quorate_client::GroupConsumer) -> Result<(), Box<dyn std::error::Error>> {
//! let dedup = Dedup::new(MemoryStore::new(100_000));
//! while let Some(order) = orders.next().await {
//!     let order = order?;
//!     dedup.run(&order, || send_email(&order.value)).await?;
//!     order.ack();
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Limits
//! - **A crash between the effect and the mark repeats the effect.** Only a transaction that contains both prevents
//!   that. Use `SledStore::transaction` (feature `sled`) for state in sled, or an inbox table in your database, as in
//!   the `inbox` example.
//! - **The stores of this module are local to one process.** When a partition moves to another member, that member has
//!   none of its marks. Members that share the work need a [`DedupStore`] on a shared database.
//! - A store keeps a bounded number of marks. A record whose mark was evicted is processed again.

mod key;
mod memory;
#[cfg(any(feature = "sled", test))]
mod sled_store;
#[cfg(test)]
mod tests;

use std::collections::hash_map::{Entry, HashMap};
use std::future::Future;
use std::io;

use parking_lot::Mutex;
use tokio::sync::watch;

pub use key::DedupKey;
pub use memory::MemoryStore;
#[cfg(any(feature = "sled", test))]
pub use sled_store::SledStore;

/// The set of records that have been processed.
///
/// The caller acknowledges a record after either method reports its mark. So a durable store must have flushed the mark
/// by then.
pub trait DedupStore {
    /// Whether `key` is marked.
    fn contains(&self, key: DedupKey) -> impl Future<Output = io::Result<bool>> + Send;

    /// Marks `key`. This may evict the oldest marks.
    fn insert(&self, key: DedupKey) -> impl Future<Output = io::Result<()>> + Send;
}

/// Why [`Dedup::run`] failed. In all cases the record may be unmarked, so a redelivery can run the effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DedupError<E> {
    /// The store could not be read. The effect did not run.
    #[error("cannot read the dedup store, so the effect did not run: {0}")]
    Lookup(io::Error),
    /// The effect failed.
    #[error(transparent)]
    Effect(E),
    /// The effect succeeded, but its mark could not be stored. Acknowledge the record to avoid a repetition.
    #[error("the effect succeeded, but its mark could not be stored: {0}")]
    Mark(io::Error),
}

/// Runs an effect once per [`DedupKey`], within the [limits](self#limits). Share it between tasks with an `Arc`.
#[derive(Debug)]
pub struct Dedup<S> {
    store: S,
    /// One entry per call that is running its effect. The channel closes when that call ends.
    running: Mutex<HashMap<DedupKey, watch::Sender<()>>>,
}

impl<S: DedupStore> Dedup<S> {
    /// Keeps the marks in `store`.
    pub fn new(store: S) -> Self {
        Self { store, running: Mutex::default() }
    }

    /// Runs `effect` and then marks `key`. Returns `None`, without calling `effect`, if the key is already marked.
    ///
    /// A concurrent call with the same key waits for this one, and runs its own effect only if this one left no mark.
    /// Calls with different keys do not wait for each other.
    ///
    /// Cancellation: like a crash. The effect may have happened without a mark.
    ///
    /// # Errors
    /// The effect or the store failed.
    pub async fn run<T, E, F>(
        &self,
        key: impl Into<DedupKey>,
        effect: impl FnOnce() -> F,
    ) -> Result<Option<T>, DedupError<E>>
    where
        F: Future<Output = Result<T, E>>,
    {
        let key = key.into();
        let _lock = self.lock(key).await;
        if self.store.contains(key).await.map_err(DedupError::Lookup)? {
            return Ok(None);
        }
        let output = effect().await.map_err(DedupError::Effect)?;
        self.store.insert(key).await.map_err(DedupError::Mark)?;
        Ok(Some(output))
    }

    async fn lock(&self, key: DedupKey) -> KeyLock<'_, S> {
        loop {
            let mut holder = match self.running.lock().entry(key) {
                Entry::Occupied(holder) => holder.get().subscribe(),
                Entry::Vacant(free) => {
                    free.insert(watch::Sender::new(()));
                    return KeyLock { dedup: self, key };
                }
            };
            // Nothing is ever sent, so this returns when the holder's sender is dropped.
            let _ = holder.changed().await;
        }
    }
}

/// Unlocks the key when its call returns, panics or is cancelled.
struct KeyLock<'a, S> {
    dedup: &'a Dedup<S>,
    key: DedupKey,
}

impl<S> Drop for KeyLock<'_, S> {
    fn drop(&mut self) {
        self.dedup.running.lock().remove(&self.key);
    }
}
