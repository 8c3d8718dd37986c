//! `Verify`: reports what this node's replica of a partition has on disk, so that replicas can be compared.
//!
//! The call waits for the requested offsets and flushes the partition. A dedicated thread then reads the files back at
//! a limited rate. One partition is verified at a time.

use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_host::config::EffectiveConfig;
use quorate_proto::access::{Resource, Right};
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

use super::verify_remote::RemoteVerification;
use super::{convert, identity};
use crate::broker::{store_unavailable, unreadable, Broker, Caller};
use crate::object_store::ObjectStore;
use crate::read::partition_view::PartitionView;
use crate::storage::{Fault, Finding, FlushedFiles, Scrubber, StorageError, StorageHandle, VerifyRange};

/// Longest wait for records that were not applied yet.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Bytes per second, unless the request sets a rate.
const DEFAULT_RATE: u64 = 64 << 20;
/// The lowest rate accepted, because other verifications wait for this one.
const MIN_RATE: u64 = 1 << 20;
/// The call is aborted if the client reads no message for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// Digests in one message, at most.
const MAX_DIGESTS_PER_MESSAGE: usize = 1_024;
/// Progress is reported at least this often.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Messages buffered for the client. Reading pauses when the buffer is full.
const RESPONSE_QUEUE_LEN: usize = 4;
/// Further prefixes in a request for metrics are ignored.
const MAX_METRIC_PREFIXES: usize = 64;

type ResponseSender = mpsc::Sender<Result<VerifyResponse, Status>>;

pub(super) type Server = ReplicaServer<ReplicaService>;

/// The `Replica` service of a data node.
pub struct ReplicaService {
    broker: Arc<Broker>,
    storage: StorageHandle,
    store: ObjectStore,
    disk: DiskId,
    scrubber: Scrubber,
    config: EffectiveConfig,
    /// Admits one verification at a time.
    exclusive: Arc<Semaphore>,
}

impl ReplicaService {
    /// `scrubber` confirms any damage that is found, which triggers a repair (protocol B6).
    #[must_use]
    pub fn new(
        broker: Arc<Broker>,
        storage: StorageHandle,
        store: ObjectStore,
        disk: DiskId,
        scrubber: Scrubber,
        config: EffectiveConfig,
    ) -> Self {
        Self { broker, storage, store, disk, scrubber, config, exclusive: Arc::new(Semaphore::new(1)) }
    }

    async fn begin(
        &self,
        caller: &Caller,
        request: &v1::VerifyRequest,
    ) -> Result<ReceiverStream<Result<VerifyResponse, Status>>, Refusal> {
        caller.access.require(Right::Operate, Resource::Cluster)?;
        let partition = convert::partition(&self.broker, &request.cluster_id, request.partition.clone())?;
        let view = self.broker.partition(caller, Right::Describe, &partition)?;
        let wait = Duration::from_millis(request.max_wait_ms.into()).min(MAX_WAIT);
        // A replica that is behind reports how far it has come.
        let _ = tokio::time::timeout(wait, wait_until_applied(&view, Offset(request.to_offset))).await;
        let permit = Arc::clone(&self.exclusive).acquire_owned().await.expect("the semaphore is never closed");
        let position = || format!("from offset {}", request.from_offset);
        let (stored, damage) = match self.storage.flush(view.storage_id).await {
            Ok(stored) => (Some(stored), None),
            Err(damage @ StorageError::Corrupt { .. }) => (None, Some(damage.to_string())),
            Err(error) => return Err(unreadable(&view, &position(), &error)),
        };
        let identity = v1::ReplicaIdentity {
            node: self.broker.node().get(),
            replica: view.assignment.replica.get(),
            raft_group_id: view.assignment.group.get(),
            disk_id: self.disk.to_string(),
            end_offset: stored.as_ref().map_or(0, |stored| stored.next.get()),
        };
        let (out, responses) = mpsc::channel(RESPONSE_QUEUE_LEN);
        let range = verify_range(request, view.local_start(), stored.as_ref());
        let mut reporter = Reporter::new(out, identity, permit, request.bytes_per_second);
        match (stored, damage) {
            _ if request.remote => self.spawn_remote_verification(view, reporter)?,
            (Some(stored), _) => self.spawn_verification(view, stored, range, reporter)?,
            (None, what) => {
                reporter.next.faults.push(v1::ReplicaFault {
                    from_offset: range.from.get(),
                    to_offset: range.to.get(),
                    message: what.unwrap_or_default(),
                });
                tokio::spawn(async move { reporter.finish().await });
            }
        }
        Ok(ReceiverStream::new(responses))
    }

    /// Only the serving leader knows for certain which objects must exist.
    fn spawn_remote_verification(&self, view: Arc<PartitionView>, reporter: Reporter) -> Result<(), Refusal> {
        self.broker.check_serving(&view)?;
        let (folder, runtime) =
            self.store.partition(&view.assignment).map_err(|error| store_unavailable(&view, error))?;
        let Reporter { out, next, bytes_per_second, _permit: permit, .. } = reporter;
        let verification =
            RemoteVerification { broker: Arc::clone(&self.broker), view, folder, bytes_per_second, out, next };
        runtime.spawn(async move {
            verification.run().await;
            drop(permit);
        });
        Ok(())
    }

    /// Verifies on a new thread, which ends with the call.
    fn spawn_verification(
        &self,
        view: Arc<PartitionView>,
        stored: FlushedFiles,
        range: VerifyRange,
        mut reporter: Reporter,
    ) -> Result<(), Refusal> {
        let (storage, scrubber) = (self.storage.clone(), self.scrubber.clone());
        let keys = if includes_keys(&range, &view) { stored.key_bytes() } else { 0 };
        reporter.next.total_bytes = stored.bytes(&range) + keys;
        let (read, ended) = oneshot::channel();
        let (seen, files) = (Arc::clone(&view), stored.clone());
        let run = move || {
            if let Some(faults) = read_back(&files, &range, &seen, &mut reporter) {
                // Sending fails if the runtime has stopped.
                let _ = read.send((reporter, faults));
            }
        };
        std::thread::Builder::new().name("verify".to_owned()).spawn(run).map_err(|error| {
            let what = format!("cannot start the verification thread: {error}");
            Refusal::new(Reason::Degraded, what, view.subject(), "retry later")
        })?;
        tokio::spawn(async move {
            let Ok((mut reporter, faults)) = ended.await else { return };
            if !faults.is_empty() {
                if storage.flush(view.storage_id).await.is_ok_and(|now| !now.same_generation(&stored)) {
                    let _ = reporter.out.send(Err(status(replaced(&view)))).await;
                    return;
                }
                scrubber.request_flushed(view.storage_id, &stored);
            }
            for Fault { from, to, what, .. } in faults {
                let group = view.assignment.group;
                tracing::error!(%group, %from, %to, what, "verify: stored data is damaged or missing");
                reporter.next.faults.push(v1::ReplicaFault {
                    from_offset: from.get(),
                    to_offset: to.get(),
                    message: what,
                });
            }
            reporter.finish().await;
        });
        Ok(())
    }
}

/// A verification of all local records also covers the idempotency keys.
fn includes_keys(range: &VerifyRange, view: &PartitionView) -> bool {
    range.from <= view.local_start()
}

/// Returns the faults, or `None` if the client has gone away.
fn read_back(
    stored: &FlushedFiles,
    range: &VerifyRange,
    view: &PartitionView,
    reporter: &mut Reporter,
) -> Option<Vec<Fault>> {
    let mut faults = Vec::new();
    let read = stored.verify(range, &mut |found| match found {
        Finding::Digest(point) => reporter.digest(point.offset, point.digest.to_bytes()),
        Finding::Progress(bytes) => reporter.on_read(bytes),
        Finding::Fault(fault) => {
            // A file that retention has deleted meanwhile is not a fault (protocol W6).
            if !fault.missing || fault.to > view.local_start() {
                faults.push(fault);
            }
            ControlFlow::Continue(())
        }
    });
    if read.is_continue() && includes_keys(range, view) {
        let keys = stored.key_faults(range, &mut |bytes| reporter.on_read(bytes));
        faults.extend(keys.into_iter().filter(|fault| !fault.missing));
    }
    read.is_continue().then_some(faults)
}

fn verify_range(request: &v1::VerifyRequest, local_start: Offset, stored: Option<&FlushedFiles>) -> VerifyRange {
    let (from, end) = (Offset(request.from_offset), stored.map_or(Offset(request.to_offset), |stored| stored.next));
    let to = Offset(request.to_offset).non_zero().map_or(end, |to| to.min(end));
    VerifyRange { from: from.max(local_start).min(to), to, digest_interval: request.digest_interval }
}

fn replaced(view: &PartitionView) -> Refusal {
    Refusal::new(
        Reason::Busy,
        "a snapshot replaced the files during the verification",
        view.subject(),
        "retry after the delay",
    )
    .retry_after(Duration::from_secs(1))
}

/// Waits until the replica has applied every record before `to`.
async fn wait_until_applied(view: &PartitionView, to: Offset) {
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
struct Reporter {
    out: ResponseSender,
    next: VerifyResponse,
    last_sent: Instant,
    started_at: Instant,
    bytes_per_second: u64,
    /// Dropping this admits the next verification.
    _permit: OwnedSemaphorePermit,
}

impl Reporter {
    fn new(
        out: ResponseSender,
        replica: v1::ReplicaIdentity,
        permit: OwnedSemaphorePermit,
        bytes_per_second: u64,
    ) -> Self {
        let bytes_per_second = if bytes_per_second == 0 { DEFAULT_RATE } else { bytes_per_second.max(MIN_RATE) };
        let next = VerifyResponse { replica: Some(replica), ..VerifyResponse::default() };
        let now = Instant::now();
        Self { out, next, last_sent: now, started_at: now, bytes_per_second, _permit: permit }
    }

    fn digest(&mut self, offset: Offset, digest: bytes::Bytes) -> ControlFlow<()> {
        self.next.digests.push(v1::DigestPoint { offset: offset.get(), digest });
        if self.next.digests.len() < MAX_DIGESTS_PER_MESSAGE {
            return ControlFlow::Continue(());
        }
        self.send()
    }

    fn on_read(&mut self, bytes: u64) -> ControlFlow<()> {
        self.next.bytes_read += bytes;
        let nanos = u128::from(self.next.bytes_read) * 1_000_000_000 / u128::from(self.bytes_per_second);
        let due = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        std::thread::sleep(due.saturating_sub(self.started_at.elapsed()));
        if self.last_sent.elapsed() < PROGRESS_INTERVAL {
            return ControlFlow::Continue(());
        }
        self.send()
    }

    fn message(&mut self) -> VerifyResponse {
        self.last_sent = Instant::now();
        let rest = VerifyResponse {
            bytes_read: self.next.bytes_read,
            total_bytes: self.next.total_bytes,
            ..VerifyResponse::default()
        };
        std::mem::replace(&mut self.next, rest)
    }

    /// Returns `Break` if the client has gone away.
    fn send(&mut self) -> ControlFlow<()> {
        let mut message = Ok(self.message());
        let waiting_since = Instant::now();
        loop {
            message = match self.out.try_send(message) {
                Ok(()) => return ControlFlow::Continue(()),
                Err(TrySendError::Full(message)) if waiting_since.elapsed() < SEND_TIMEOUT => message,
                Err(_) => return ControlFlow::Break(()),
            };
            std::thread::sleep(PROGRESS_INTERVAL / 10);
        }
    }

    async fn finish(mut self) {
        let message = VerifyResponse { done: true, ..self.message() };
        // The client may have gone away.
        let _ = tokio::time::timeout(SEND_TIMEOUT, self.out.send(Ok(message))).await;
    }
}

#[tonic::async_trait]
impl Replica for ReplicaService {
    type VerifyStream = Pin<Box<dyn Stream<Item = Result<VerifyResponse, Status>> + Send>>;

    async fn verify(&self, call: Request<v1::VerifyRequest>) -> Result<Response<Self::VerifyStream>, Status> {
        let responses = self.begin(&identity::caller(call.extensions())?, call.get_ref()).await.map_err(status)?;
        Ok(Response::new(Box::pin(responses)))
    }

    async fn describe_config(
        &self,
        call: Request<v1::DescribeConfigRequest>,
    ) -> Result<Response<v1::DescribeConfigResponse>, Status> {
        identity::caller(call.extensions())?.access.require(Right::Describe, Resource::Cluster).map_err(status)?;
        Ok(Response::new(self.config.describe()))
    }

    async fn metrics(&self, call: Request<v1::MetricsRequest>) -> Result<Response<v1::MetricsResponse>, Status> {
        identity::caller(call.extensions())?.access.require(Right::Describe, Resource::Cluster).map_err(status)?;
        let mut prefixes = call.into_inner().prefixes;
        prefixes.truncate(MAX_METRIC_PREFIXES);
        Ok(Response::new(v1::MetricsResponse { text: quorate_host::telemetry::render_metrics(prefixes).await }))
    }
}
