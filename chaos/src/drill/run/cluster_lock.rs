//! A lock inside the cluster, so that drills started on different machines never overlap.
//!
//! The lock is a topic with one partition. Appending with the idempotency key `after-<end offset>` is a
//! compare-and-swap: of two writers that saw the same end, the second gets `KEY_CONFLICT`. The holder appends a
//! heartbeat every second. A lock whose log has not grown for [`EXPIRY`] has been abandoned. No clocks are compared.

use std::time::{Duration, Instant};

use quorate_client::{Client, Offset, OnGap, PartitionNo, Producer, Reason, Record, StartAt};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::canary::ensure_topic;
use crate::Error;

pub(super) const TOPIC: &str = "default/chaos-lock";
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Several times the longest failover that a drill may cause.
const EXPIRY: Duration = Duration::from_secs(10);
const RELEASED: &str = "released";

/// The lock, held until it is released or this process ends.
pub(super) struct ClusterLock {
    release: oneshot::Sender<()>,
    heartbeats: JoinHandle<()>,
}

/// The result of [`ClusterLock::acquire`].
pub(super) enum Attempt {
    Acquired(ClusterLock),
    /// Describes the holder.
    HeldBy(String),
}

impl ClusterLock {
    pub(super) async fn acquire(client: &Client) -> Result<Attempt, Error> {
        ensure_topic(client, TOPIC, 1).await?;
        let offset = |at| client.list_offset(TOPIC, PartitionNo(0), at);
        let end = offset(StartAt::Latest).await?;
        let last = if offset(StartAt::Earliest).await? < end { record_before(client, end).await? } else { None };
        if let Some(holder) = last.filter(|last| last != RELEASED) {
            let since = Instant::now();
            while since.elapsed() < EXPIRY {
                tokio::time::sleep(HEARTBEAT / 4).await;
                if offset(StartAt::Latest).await? != end {
                    return Ok(Attempt::HeldBy(holder));
                }
            }
        }
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let holder = format!("process {} on {host}, run {:08x}", std::process::id(), rand::random::<u32>());
        let mut log = LockLog { producer: client.producer(TOPIC).on_gap(OnGap::Continue).build().await?, end };
        if !log.append(&holder).await? {
            return Ok(Attempt::HeldBy("it started at the same moment".to_owned()));
        }
        let (release, mut released) = oneshot::channel();
        let heartbeats = tokio::spawn(async move {
            while tokio::time::timeout(HEARTBEAT, &mut released).await.is_err() {
                // After an error the next heartbeat repeats the same key and payload, which is harmless.
                if matches!(log.append(&holder).await, Ok(false)) {
                    return;
                }
            }
            // If this fails, the lock expires.
            let _ = log.append(RELEASED).await;
        });
        Ok(Attempt::Acquired(Self { release, heartbeats }))
    }

    /// Whether another drill has taken the lock over.
    pub(super) fn is_lost(&self) -> bool {
        self.heartbeats.is_finished()
    }

    pub(super) async fn release(self) {
        drop(self.release);
        let _ = tokio::time::timeout(EXPIRY, self.heartbeats).await;
    }
}

struct LockLog {
    producer: Producer,
    end: Offset,
}

impl LockLog {
    /// Appends at the end that this writer last saw. Returns false if another writer was first.
    async fn append(&mut self, value: &str) -> Result<bool, Error> {
        let record = Record::new(value.to_owned()).key("lock").idempotency_key(format!("after-{}", self.end.get()));
        match async { self.producer.send(record).await?.await }.await {
            Ok(_) => {
                self.end = self.end.next();
                Ok(true)
            }
            Err(error) if error.reason() == Reason::KeyConflict => Ok(false),
            Err(error) => Err(Error::new(format!("cannot write to {TOPIC}: {error}"))),
        }
    }
}

async fn record_before(client: &Client, end: Offset) -> Result<Option<String>, Error> {
    let mut consumer = client.consumer(TOPIC).start_at(StartAt::Offset(Offset(end.get() - 1))).build().await?;
    let record = tokio::time::timeout(EXPIRY, consumer.next()).await;
    let record = record.map_err(|_| Error::new(format!("cannot read {TOPIC}: timed out")))?.transpose()?;
    Ok(record.map(|record| String::from_utf8_lossy(&record.value).into_owned()))
}
