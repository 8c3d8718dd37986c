//! Snapshot transfer between peers: rate-limited, on its own connection, in checksummed chunks of up to 256 KiB.
//!
//! The stream carries, in order: the hello with the `MsgSnapshot` envelope (without its data), that data as the part
//! [`RAFT_DATA`], the other parts, and an empty final chunk.
//!
//! If the connection breaks, the sender asks how much of each part has arrived and sends the rest. The Raft data is
//! buffered in memory and is always sent again. Raft learns of a failure only when the sender stops retrying or the
//! receiver refuses; it then builds a new snapshot.

use std::collections::BTreeMap;
use std::future::Future;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_consensus::envelope::Envelope;
use quorate_proto::ids::{Incarnation, NodeId};
use quorate_proto::internal::{LocalPart, SnapshotChunk, StagedPart, StagedParts};
use raft::eraftpb::MessageType;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::link::Link;
use super::{codec, PartSource, SnapshotPart, TransportConfig, SNAPSHOT_CHUNK};

/// Name of the part that holds the Raft snapshot's own data.
pub const RAFT_DATA: &str = "raft";
/// Maximum size of that part, which the receiver buffers in memory.
const RAFT_DATA_LIMIT: usize = 256 << 20;
/// Chunks read ahead of the connection.
const READ_AHEAD: usize = 4;
/// Delay before resuming an interrupted transfer.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of retries without progress. A restarting receiver needs several seconds.
const MAX_RETRIES: u32 = 30;
/// Delay before reporting a [`NOT_READY`] refusal.
const NOT_READY_DELAY: Duration = Duration::from_secs(2);
/// A transfer that is queued behind others for this long fails, and Raft requests it again. The leader cannot compact
/// its log while the transfer is pending.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
/// Prefix of a refusal after which the sender retries the same snapshot.
pub const BUSY: &str = "BUSY";
/// Prefix of a refusal that is not the snapshot's fault: the receiver does not host the replica, or lacks disk space.
pub const NOT_READY: &str = "NOT_READY";

/// Stores incoming snapshots until they are complete. The methods run on blocking threads.
pub trait SnapshotStaging: Send + Sync + 'static {
    /// Begins or resumes a transfer. `envelope` carries the `MsgSnapshot` with its metadata and without its data.
    ///
    /// # Errors
    /// A refusal for the sender. See [`BUSY`] and [`NOT_READY`] for prefixes with a special meaning.
    fn begin(&self, from: NodeId, envelope: &Envelope) -> Result<Box<dyn StagedSnapshot>, String>;

    /// Returns the content that the sender can skip.
    ///
    /// # Errors
    /// As [`Self::begin`].
    fn staged(&self, from: NodeId, envelope: &Envelope) -> Result<ExistingParts, String> {
        let _ = (from, envelope);
        Ok(ExistingParts::default())
    }
}

/// Snapshot content that the receiver already has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExistingParts {
    /// Parts of this snapshot from an earlier transfer, each with the length of its verified prefix in bytes. The
    /// transfer resumes after these prefixes.
    pub received: Vec<(String, u64)>,
    /// Parts in the receiver's existing data, each with its fingerprint. The sender skips matching parts, and
    /// [`StagedSnapshot::finish`] uses the local copies.
    pub local: Vec<(String, Bytes)>,
}

/// One incoming snapshot. If it is dropped before [`Self::finish`], the transfer was interrupted, and the received
/// content may be kept for [`SnapshotStaging::staged`].
pub trait StagedSnapshot: Send {
    /// Writes checksum-verified bytes of `part` at `offset`. Parts arrive one after another, each in order.
    ///
    /// # Errors
    /// A refusal, which ends the transfer.
    fn write(&mut self, part: &str, offset: u64, data: Bytes) -> Result<(), String>;

    /// Makes the complete snapshot durable and available for installation. The message, now with its data, is delivered
    /// to the replica after this returns.
    ///
    /// # Errors
    /// A refusal, which ends the transfer.
    fn finish(self: Box<Self>, envelope: &Envelope) -> Result<(), String>;
}

/// Staging for groups whose snapshot consists only of the Raft message, such as the observers' directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct InMemorySnapshots;

impl SnapshotStaging for InMemorySnapshots {
    fn begin(&self, _: NodeId, _: &Envelope) -> Result<Box<dyn StagedSnapshot>, String> {
        Ok(Box::new(*self))
    }
}

impl StagedSnapshot for InMemorySnapshots {
    fn write(&mut self, part: &str, _: u64, _: Bytes) -> Result<(), String> {
        Err(format!("a snapshot of this group has no part `{part}`"))
    }

    fn finish(self: Box<Self>, _: &Envelope) -> Result<(), String> {
        Ok(())
    }
}

/// Why a transfer failed.
enum TransferError {
    /// The connection broke or the receiver is busy. The transfer can resume.
    Interrupted(String),
    /// The receiver cannot accept a snapshot at present.
    NotReady(String),
    /// The snapshot was rejected or could not be read.
    Refused(String),
}

/// Sends a snapshot and reports the outcome to the sink.
pub(super) async fn send(
    link: Arc<Link>,
    mut envelope: Envelope,
    parts: impl Future<Output = Result<Vec<SnapshotPart>, String>>,
) {
    let (group, to) = (envelope.group, envelope.to);
    let data = std::mem::take(&mut envelope.message.mut_snapshot().data);
    let mut all = vec![SnapshotPart::new(RAFT_DATA, PartSource::Bytes(data))];
    let result = match parts.await {
        Ok(parts) => {
            all.extend(parts);
            send_with_retries(&link, &envelope, &Arc::new(all)).await
        }
        Err(reason) => Err(TransferError::Interrupted(reason)),
    };
    if let Err(ended) = &result {
        let (reason, refused) = match ended {
            TransferError::Interrupted(reason) | TransferError::NotReady(reason) => (reason, false),
            TransferError::Refused(reason) => (reason, true),
        };
        tracing::warn!(peer = %link.peer, %group, %reason, "snapshot not sent");
        if matches!(ended, TransferError::NotReady(_)) {
            // Raft sends another snapshot as soon as the failure is reported.
            tokio::time::sleep(NOT_READY_DELAY).await;
        }
        if refused {
            link.sink.snapshot_refused(link.peer, group);
        }
    }
    link.sink.snapshot_sent(link.peer, group, to, result.is_ok());
}

/// Retries until the transfer succeeds, is refused, or stops making progress.
async fn send_with_retries(
    link: &Arc<Link>,
    envelope: &Envelope,
    parts: &Arc<Vec<SnapshotPart>>,
) -> Result<(), TransferError> {
    let gone = |_| TransferError::Interrupted("the peer was removed".to_owned());
    let slot = tokio::time::timeout(QUEUE_TIMEOUT, link.snapshots.acquire()).await;
    let _slot = slot
        .map_err(|_| TransferError::Interrupted("timed out behind other transfers to this peer".to_owned()))?
        .map_err(gone)?;
    let (mut tries, mut max_received) = (0, 0);
    loop {
        let (received, ended) = transfer(link, envelope, parts).await;
        let reason = match ended {
            Ok(()) => return Ok(()),
            Err(ended @ (TransferError::Refused(_) | TransferError::NotReady(_))) => return Err(ended),
            Err(TransferError::Interrupted(reason)) => reason,
        };
        if received > max_received {
            (tries, max_received) = (0, received);
        }
        tries += 1;
        if tries > MAX_RETRIES {
            return Err(TransferError::Interrupted(reason));
        }
        tracing::info!(peer = %link.peer, group = %envelope.group, reason, "snapshot transfer interrupted; resuming");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Makes one attempt. Also returns the number of bytes that the receiver had before it.
async fn transfer(
    link: &Arc<Link>,
    envelope: &Envelope,
    parts: &Arc<Vec<SnapshotPart>>,
) -> (u64, Result<(), TransferError>) {
    let first = SnapshotChunk {
        hello: Some(link.hello()),
        envelope: Some(codec::encode(envelope)),
        ..SnapshotChunk::default()
    };
    let mut client = match link.connect().await {
        Ok(client) => client,
        Err(reason) => return (0, Err(TransferError::Interrupted(reason))),
    };
    let staged = match client.snapshot_staged(first.clone()).await {
        Ok(answer) => answer.into_inner(),
        Err(status) => return (0, Err(TransferError::Interrupted(status.to_string()))),
    };
    if !staged.error.is_empty() {
        return (0, Err(refusal(staged.error)));
    }
    let mut received: BTreeMap<String, u64> = staged.parts.into_iter().map(|part| (part.part, part.bytes)).collect();
    let local: BTreeMap<String, Bytes> = staged.local.into_iter().map(|part| (part.part, part.fingerprint)).collect();
    let matches_local =
        |part: &&SnapshotPart| !part.fingerprint.is_empty() && local.get(&part.name) == Some(&part.fingerprint);
    received.extend(parts.iter().filter(matches_local).map(|part| (part.name.clone(), part.source.length())));
    let bytes: u64 = received.values().sum();
    if bytes > 0 {
        let (peer, group) = (link.peer, envelope.group);
        tracing::info!(%peer, %group, parts = received.len(), bytes, "snapshot transfer skips existing data");
        link.sink.snapshot_resumed(peer, bytes);
    }
    let (chunks, stream) = mpsc::channel(READ_AHEAD);
    let (throttle, parts) = (Throttle { config: Arc::clone(&link.config), next: Instant::now() }, Arc::clone(parts));
    let feeder = tokio::spawn(async move {
        let result = feed(&chunks, first, &parts, &received, throttle).await;
        // Closing the channel without a final chunk tells the receiver that the snapshot is incomplete.
        drop(chunks);
        result
    });
    let answer = client.snapshot(ReceiverStream::new(stream)).await;
    // A receiver that refused has stopped reading, so the feeder may still be blocked.
    feeder.abort();
    if let Ok(Err(reason)) = feeder.await {
        return (bytes, Err(TransferError::Refused(reason)));
    }
    let result = match answer {
        Err(status) => Err(TransferError::Interrupted(status.to_string())),
        Ok(done) => match done.into_inner().error {
            error if error.is_empty() => Ok(()),
            error => Err(refusal(error)),
        },
    };
    (bytes, result)
}

fn refusal(error: String) -> TransferError {
    if error.starts_with(BUSY) {
        TransferError::Interrupted(error)
    } else if error.starts_with(NOT_READY) {
        TransferError::NotReady(error)
    } else {
        TransferError::Refused(error)
    }
}

async fn feed(
    chunks: &mpsc::Sender<SnapshotChunk>,
    first: SnapshotChunk,
    parts: &Arc<Vec<SnapshotPart>>,
    received: &BTreeMap<String, u64>,
    mut throttle: Throttle,
) -> Result<(), String> {
    // If the receiver has closed the stream, its response gives the reason.
    if chunks.send(first).await.is_err() {
        return Ok(());
    }
    for (at, part) in parts.iter().enumerate() {
        let mut offset = received.get(&part.name).copied().unwrap_or(0);
        while let Some(data) = next_chunk(parts, at, offset).await? {
            throttle.wait(data.len()).await;
            let (crc32c, length) = (crc32c::crc32c(&data), data.len() as u64);
            let chunk = SnapshotChunk { part: part.name.clone(), data, crc32c, offset, ..SnapshotChunk::default() };
            offset += length;
            if chunks.send(chunk).await.is_err() {
                return Ok(());
            }
        }
    }
    let _ = chunks.send(SnapshotChunk { last: true, ..SnapshotChunk::default() }).await;
    Ok(())
}

/// Reads the chunk of part `at` that starts at `offset`. Returns `None` at the end of the part.
async fn next_chunk(parts: &Arc<Vec<SnapshotPart>>, at: usize, offset: u64) -> Result<Option<Bytes>, String> {
    match &parts[at].source {
        PartSource::Bytes(bytes) => {
            let from = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
            let chunk = bytes.slice(from..bytes.len().min(from + SNAPSHOT_CHUNK));
            Ok((!chunk.is_empty()).then_some(chunk))
        }
        PartSource::File { len, .. } if offset >= *len => Ok(None),
        PartSource::File { .. } => {
            let parts = Arc::clone(parts);
            tokio::task::spawn_blocking(move || read_chunk(&parts[at].source, offset))
                .await
                .map_err(|error| error.to_string())?
                .map(Some)
                .map_err(|error| format!("reading the snapshot: {error}"))
        }
    }
}

fn read_chunk(source: &PartSource, offset: u64) -> std::io::Result<Bytes> {
    let PartSource::File { file, len } = source else { return Ok(Bytes::new()) };
    let size = usize::try_from(len - offset).unwrap_or(usize::MAX).min(SNAPSHOT_CHUNK);
    let mut chunk = vec![0; size];
    file.read_exact_at(&mut chunk, offset)?;
    Ok(chunk.into())
}

/// Maximum oversleep that the next wait compensates for.
const MAX_SLEEP_CREDIT: Duration = Duration::from_millis(20);

/// Enforces the rate limits on one transfer.
struct Throttle {
    config: Arc<TransportConfig>,
    next: Instant,
}

impl Throttle {
    async fn wait(&mut self, bytes: usize) {
        tokio::time::sleep_until(self.next).await;
        let behind = self.next.elapsed().min(MAX_SLEEP_CREDIT);
        let delay = self.config.copy_throttle.reserve(bytes as u64);
        self.next = Instant::now() - behind + delay;
    }
}

/// Answers the sender's query for the content that it can skip.
pub(super) async fn staged(
    staging: &Arc<dyn SnapshotStaging>,
    peer: NodeId,
    first: SnapshotChunk,
) -> Result<StagedParts, String> {
    let envelope = first.envelope.ok_or("the request carries no envelope")?;
    let envelope = codec::decode(envelope).map_err(|error| error.to_string())?;
    let stager = Arc::clone(staging);
    let ExistingParts { received, local } = blocking(move || stager.staged(peer, &envelope)).await?;
    let parts = received.into_iter().map(|(part, bytes)| StagedPart { part, bytes }).collect();
    let local = local.into_iter().map(|(part, fingerprint)| LocalPart { part, fingerprint }).collect();
    Ok(StagedParts { error: String::new(), parts, local })
}

/// Receives one snapshot, and returns the complete message once it is staged.
pub(super) async fn receive(
    staging: &Arc<dyn SnapshotStaging>,
    peer: NodeId,
    incarnation: Incarnation,
    first: SnapshotChunk,
    mut chunks: Streaming<SnapshotChunk>,
) -> Result<Envelope, String> {
    let envelope = first.envelope.ok_or("the first chunk carries no envelope")?;
    let mut envelope = codec::decode(envelope).map_err(|error| error.to_string())?;
    if envelope.from_incarnation != incarnation || envelope.message.msg_type != MessageType::MsgSnapshot {
        return Err("the first chunk carries no snapshot message of this incarnation".into());
    }
    let (begun, stager) = (envelope.clone(), Arc::clone(staging));
    let mut staged = blocking(move || stager.begin(peer, &begun)).await?;
    let mut data = BytesMut::new();
    loop {
        let chunk = chunks.message().await.map_err(|status| status.to_string())?;
        let chunk = chunk.ok_or("the snapshot ended before its last chunk")?;
        if chunk.last {
            break;
        }
        if crc32c::crc32c(&chunk.data) != chunk.crc32c {
            return Err(format!("CORRUPT: checksum mismatch in a chunk of part `{}`", chunk.part));
        }
        if chunk.part == RAFT_DATA {
            if data.len() + chunk.data.len() > RAFT_DATA_LIMIT {
                return Err(format!("TOO_LARGE: snapshot data exceeds {RAFT_DATA_LIMIT} bytes"));
            }
            data.extend_from_slice(&chunk.data);
        } else {
            staged = blocking(move || {
                staged.write(&chunk.part, chunk.offset, chunk.data)?;
                Ok(staged)
            })
            .await?;
        }
    }
    envelope.message.mut_snapshot().data = data.freeze();
    blocking(move || staged.finish(&envelope).map(|()| envelope)).await
}

/// Starts `work` immediately on a blocking thread.
pub(super) fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> impl Future<Output = Result<T, String>> {
    let done = tokio::task::spawn_blocking(work);
    async move { done.await.map_err(|error| error.to_string())? }
}
