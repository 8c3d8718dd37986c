//! `Verify`: reports what this node's replica of a partition has on disk, so that replicas can be compared.
//!
//! The call waits for the requested offsets and flushes the partition. A dedicated thread then reads the files back at
//! a limited rate. One partition is verified at a time.

use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_proto::ids::{DiskId, Offset};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::status::status;
use quorate_proto::v1::replica_server::{Replica, ReplicaServer};
use quorate_proto::v1::{self, VerifyResponse};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, OwnedSemaphorePermit, Semaphore};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use super::{convert, identity};
use crate::broker::{unreadable, Broker, Caller};
use crate::read::partition_view::PartitionView;
use crate::storage::{Fault, Found, Reading, Scrubber, StorageError, StorageHandle, Stored};

/// Longest wait for records that were not applied yet.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Bytes per second, unless the request sets a rate.
const PACE: u64 = 64 << 20;
/// The lowest rate accepted, because other verifications wait for this one.
const SLOWEST: u64 = 1 << 20;
/// The call is aborted if the client reads no message for this long.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);
/// Digests in one message, at most.
const TOLD: usize = 1_024;
/// Progress is reported at least this often.
const TELL_EVERY: Duration = Duration::from_millis(250);
/// Messages buffered for the client. Reading pauses when the buffer is full.
const WAITING: usize = 4;

type Out = mpsc::Sender<Result<VerifyResponse, Status>>;

pub(super) type Server = ReplicaServer<ReplicaService>;

/// The `Replica` service of a data node.
pub struct ReplicaService {
    broker: Arc<Broker>,
    storage: StorageHandle,
    disk: DiskId,
    scrubber: Scrubber,
    /// Admits one verification at a time.
    turn: Arc<Semaphore>,
}

impl ReplicaService {
    /// `scrubber` confirms any damage that is found, which triggers a repair (protocol B6).
    #[must_use]
    pub fn new(broker: Arc<Broker>, storage: StorageHandle, disk: DiskId, scrubber: Scrubber) -> Self {
        Self { broker, storage, disk, scrubber, turn: Arc::new(Semaphore::new(1)) }
    }

    async fn begin(
        &self,
        caller: &Caller,
        request: &v1::VerifyRequest,
    ) -> Result<ReceiverStream<Result<VerifyResponse, Status>>, Refusal> {
        let partition = convert::partition(&self.broker, &request.cluster_id, request.partition.clone())?;
        let view = self.broker.partition(caller, &partition)?;
        let wait = Duration::from_millis(request.max_wait_ms.into()).min(MAX_WAIT);
        // A replica that is behind reports how far it has come.
        let _ = tokio::time::timeout(wait, applied(&view, Offset(request.to_offset))).await;
        let turn = Arc::clone(&self.turn).acquire_owned().await.expect("it is never closed");
        let place = || format!("from offset {}", request.from_offset);
        let (stored, damage) = match self.storage.flushed(view.key).await {
            Ok(stored) => (Some(stored), None),
            Err(damage @ StorageError::Corrupt { .. }) => (None, Some(damage.to_string())),
            Err(error) => return Err(unreadable(&view, &place(), &error)),
        };
        let identity = v1::ReplicaIdentity {
            node: self.broker.node().get(),
            replica: view.assignment.replica.get(),
            group_id: view.assignment.group.get(),
            disk_id: self.disk.to_string(),
            end_offset: stored.as_ref().map_or(0, |stored| stored.next.get()),
        };
        let (out, answers) = mpsc::channel(WAITING);
        let reading = reading(request, stored.as_ref());
        let mut teller = Teller::new(out, identity, turn, request.bytes_per_second);
        match (stored, damage) {
            (Some(stored), _) => self.read(view, stored, reading, teller)?,
            (None, what) => {
                teller.next.faults.push(v1::ReplicaFault {
                    from_offset: reading.from.get(),
                    to_offset: reading.to.get(),
                    what: what.unwrap_or_default(),
                });
                tokio::spawn(async move { teller.end().await });
            }
        }
        Ok(ReceiverStream::new(answers))
    }

    /// Verifies on a new thread, which ends with the call.
    fn read(
        &self,
        view: Arc<PartitionView>,
        stored: Stored,
        reading: Reading,
        mut teller: Teller,
    ) -> Result<(), Refusal> {
        let (storage, scrubber) = (self.storage.clone(), self.scrubber.clone());
        let keys = if with_keys(&reading, &view) { stored.key_bytes() } else { 0 };
        teller.next.total = stored.bytes(&reading) + keys;
        let (read, ended) = oneshot::channel();
        let (seen, files) = (Arc::clone(&view), stored.clone());
        let run = move || {
            if let Some(faults) = read_back(&files, &reading, &seen, &mut teller) {
                // Sending fails if the runtime has stopped.
                let _ = read.send((teller, faults));
            }
        };
        std::thread::Builder::new().name("verify".to_owned()).spawn(run).map_err(|error| {
            let what = format!("no thread can be started: {error}");
            Refusal::new(Reason::Degraded, what, view.subject(), "try again later")
        })?;
        tokio::spawn(async move {
            let Ok((mut teller, faults)) = ended.await else { return };
            if !faults.is_empty() {
                if storage.flushed(view.key).await.is_ok_and(|now| !now.is_of(&stored)) {
                    let _ = teller.out.send(Err(status(replaced(&view)))).await;
                    return;
                }
                scrubber.look_at_flushed(view.key, &stored);
            }
            for Fault { from, to, what, .. } in faults {
                let group = view.assignment.group;
                tracing::error!(%group, %from, %to, what, "verify: the disk does not have what was stored");
                teller.next.faults.push(v1::ReplicaFault { from_offset: from.get(), to_offset: to.get(), what });
            }
            teller.end().await;
        });
        Ok(())
    }
}

/// A verification from the low watermark also covers the idempotency keys.
fn with_keys(reading: &Reading, view: &PartitionView) -> bool {
    reading.from <= view.view().low_watermark
}

/// Returns the faults, or `None` if the client has gone away.
fn read_back(stored: &Stored, reading: &Reading, view: &PartitionView, teller: &mut Teller) -> Option<Vec<Fault>> {
    let mut faults = Vec::new();
    let read = stored.read_back(reading, &mut |found| match found {
        Found::Digest(point) => teller.digest(point.offset, point.digest.to_bytes()),
        Found::Read(bytes) => teller.read(bytes),
        Found::Fault(fault) => {
            // A file that retention has deleted meanwhile is not a fault (protocol W6).
            if !fault.missing || fault.to > view.view().low_watermark {
                faults.push(fault);
            }
            ControlFlow::Continue(())
        }
    });
    if read.is_continue() && with_keys(reading, view) {
        let keys = stored.key_faults(reading, &mut |bytes| teller.read(bytes));
        faults.extend(keys.into_iter().filter(|fault| !fault.missing));
    }
    read.is_continue().then_some(faults)
}

fn reading(request: &v1::VerifyRequest, stored: Option<&Stored>) -> Reading {
    let (from, end) = (Offset(request.from_offset), stored.map_or(Offset(request.to_offset), |stored| stored.next));
    let to = Offset(request.to_offset).non_zero().map_or(end, |to| to.min(end));
    Reading { from: from.min(to), to, every: request.every }
}

fn replaced(view: &PartitionView) -> Refusal {
    Refusal::new(
        Reason::Busy,
        "a snapshot took the place of the files while they were read",
        view.subject(),
        "try again after the delay",
    )
    .retry_after(Duration::from_secs(1))
}

/// Until the replica has applied everything before `to`.
async fn applied(view: &PartitionView, to: Offset) {
    loop {
        let changed = view.changed.notified();
        tokio::pin!(changed);
        // Register before checking, so that no change is missed.
        changed.as_mut().enable();
        if view.view().high_watermark >= to {
            return;
        }
        changed.await;
    }
}

/// Batches findings into messages, and enforces the rate limit.
struct Teller {
    out: Out,
    next: VerifyResponse,
    told: Instant,
    begun: Instant,
    bytes_per_second: u64,
    /// Dropping this admits the next verification.
    _turn: OwnedSemaphorePermit,
}

impl Teller {
    fn new(out: Out, replica: v1::ReplicaIdentity, turn: OwnedSemaphorePermit, bytes_per_second: u64) -> Self {
        let bytes_per_second = if bytes_per_second == 0 { PACE } else { bytes_per_second.max(SLOWEST) };
        let next = VerifyResponse { replica: Some(replica), ..VerifyResponse::default() };
        let now = Instant::now();
        Self { out, next, told: now, begun: now, bytes_per_second, _turn: turn }
    }

    fn digest(&mut self, offset: Offset, digest: bytes::Bytes) -> ControlFlow<()> {
        self.next.digests.push(v1::DigestPoint { offset: offset.get(), digest });
        if self.next.digests.len() < TOLD {
            return ControlFlow::Continue(());
        }
        self.tell()
    }

    fn read(&mut self, bytes: u64) -> ControlFlow<()> {
        self.next.read += bytes;
        let nanos = u128::from(self.next.read) * 1_000_000_000 / u128::from(self.bytes_per_second);
        let due = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        std::thread::sleep(due.saturating_sub(self.begun.elapsed()));
        if self.told.elapsed() < TELL_EVERY {
            return ControlFlow::Continue(());
        }
        self.tell()
    }

    fn message(&mut self) -> VerifyResponse {
        self.told = Instant::now();
        let rest = VerifyResponse { read: self.next.read, total: self.next.total, ..VerifyResponse::default() };
        std::mem::replace(&mut self.next, rest)
    }

    /// Returns `Break` if the client has gone away.
    fn tell(&mut self) -> ControlFlow<()> {
        let mut message = Ok(self.message());
        let waits = Instant::now();
        loop {
            message = match self.out.try_send(message) {
                Ok(()) => return ControlFlow::Continue(()),
                Err(TrySendError::Full(message)) if waits.elapsed() < TAKEN_WITHIN => message,
                Err(_) => return ControlFlow::Break(()),
            };
            std::thread::sleep(TELL_EVERY / 10);
        }
    }

    async fn end(mut self) {
        let message = VerifyResponse { done: true, ..self.message() };
        // The client may have gone away.
        let _ = tokio::time::timeout(TAKEN_WITHIN, self.out.send(Ok(message))).await;
    }
}

#[tonic::async_trait]
impl Replica for ReplicaService {
    type VerifyStream = Pin<Box<dyn Stream<Item = Result<VerifyResponse, Status>> + Send>>;

    async fn verify(&self, call: Request<v1::VerifyRequest>) -> Result<Response<Self::VerifyStream>, Status> {
        let answers = self.begin(&identity::caller(call.extensions())?, call.get_ref()).await.map_err(status)?;
        Ok(Response::new(Box::pin(answers)))
    }
}
