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
use quorate_proto::internal::{KnownPart, SnapshotChunk, StagedPart, StagedParts};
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
const RESUME_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of retries without progress. A restarting receiver needs several seconds.
const RESUMES: u32 = 30;
/// Delay before reporting a [`NOT_READY`] refusal.
const NOT_NOW_PAUSE: Duration = Duration::from_secs(2);
/// A transfer that is queued behind others for this long fails, and Raft requests it again. The leader cannot compact
/// its log while the transfer is pending.
const TURN_WITHIN: Duration = Duration::from_secs(30);
/// Prefix of a refusal after which the sender retries the same snapshot.
pub const BUSY: &str = "BUSY";
/// Prefix of a refusal that is not the snapshot's fault: the receiver does not host the replica, or lacks disk space.
pub const NOT_NOW: &str = "NOT_READY";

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
    fn staged(&self, from: NodeId, envelope: &Envelope) -> Result<Staged, String> {
        let _ = (from, envelope);
        Ok(Staged::default())
    }
}

/// Snapshot content that the receiver already has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Staged {
    /// Parts of this snapshot from an earlier transfer, each with the length of its verified prefix in bytes. The
    /// transfer resumes after these prefixes.
    pub there: Vec<(String, u64)>,
    /// Parts in the receiver's existing data, each with its fingerprint. The sender skips matching parts, and
    /// [`StagedSnapshot::finish`] uses the local copies.
    pub known: Vec<(String, Bytes)>,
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
enum Ended {
    /// The connection broke or the receiver is busy. The transfer can resume.
    Broken(String),
    /// The receiver cannot accept a snapshot at present.
    NotNow(String),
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
            persist(&link, &envelope, &Arc::new(all)).await
        }
        Err(reason) => Err(Ended::Broken(reason)),
    };
    if let Err(ended) = &result {
        let (reason, refused) = match ended {
            Ended::Broken(reason) | Ended::NotNow(reason) => (reason, false),
            Ended::Refused(reason) => (reason, true),
        };
        tracing::warn!(peer = %link.peer, %group, %reason, "snapshot not sent");
        if matches!(ended, Ended::NotNow(_)) {
            // Raft sends another snapshot as soon as the failure is reported.
            tokio::time::sleep(NOT_NOW_PAUSE).await;
        }
        if refused {
            link.sink.snapshot_refused(link.peer, group);
        }
    }
    link.sink.snapshot_sent(link.peer, group, to, result.is_ok());
}

/// Retries until the transfer succeeds, is refused, or stops making progress.
async fn persist(link: &Arc<Link>, envelope: &Envelope, parts: &Arc<Vec<SnapshotPart>>) -> Result<(), Ended> {
    let gone = |_| Ended::Broken("the peer was removed".to_owned());
    let turn = tokio::time::timeout(TURN_WITHIN, link.snapshots.acquire()).await;
    let _turn =
        turn.map_err(|_| Ended::Broken("timed out behind other transfers to this peer".to_owned()))?.map_err(gone)?;
    let (mut tries, mut most) = (0, 0);
    loop {
        let (there, ended) = transfer(link, envelope, parts).await;
        let reason = match ended {
            Ok(()) => return Ok(()),
            Err(ended @ (Ended::Refused(_) | Ended::NotNow(_))) => return Err(ended),
            Err(Ended::Broken(reason)) => reason,
        };
        if there > most {
            (tries, most) = (0, there);
        }
        tries += 1;
        if tries > RESUMES {
            return Err(Ended::Broken(reason));
        }
        tracing::info!(peer = %link.peer, group = %envelope.group, reason, "snapshot transfer interrupted; resuming");
        tokio::time::sleep(RESUME_AFTER).await;
    }
}

/// Makes one attempt. Also returns the number of bytes that the receiver had before it.
async fn transfer(link: &Arc<Link>, envelope: &Envelope, parts: &Arc<Vec<SnapshotPart>>) -> (u64, Result<(), Ended>) {
    let first = SnapshotChunk {
        hello: Some(link.hello()),
        envelope: Some(codec::encode(envelope)),
        ..SnapshotChunk::default()
    };
    let mut client = match link.connect().await {
        Ok(client) => client,
        Err(reason) => return (0, Err(Ended::Broken(reason))),
    };
    let staged = match client.snapshot_staged(first.clone()).await {
        Ok(answer) => answer.into_inner(),
        Err(status) => return (0, Err(Ended::Broken(status.to_string()))),
    };
    if !staged.error.is_empty() {
        return (0, Err(refusal(staged.error)));
    }
    let mut there: BTreeMap<String, u64> = staged.parts.into_iter().map(|part| (part.part, part.bytes)).collect();
    let known: BTreeMap<String, Bytes> = staged.known.into_iter().map(|part| (part.part, part.proof)).collect();
    let alike = |part: &&SnapshotPart| !part.proof.is_empty() && known.get(&part.name) == Some(&part.proof);
    there.extend(parts.iter().filter(alike).map(|part| (part.name.clone(), part.source.length())));
    let bytes: u64 = there.values().sum();
    if bytes > 0 {
        let (peer, group) = (link.peer, envelope.group);
        tracing::info!(%peer, %group, parts = there.len(), bytes, "snapshot transfer skips existing data");
        link.sink.snapshot_resumed(peer, bytes);
    }
    let (chunks, stream) = mpsc::channel(READ_AHEAD);
    let (pacer, parts) = (Pacer { config: Arc::clone(&link.config), next: Instant::now() }, Arc::clone(parts));
    let feeder = tokio::spawn(async move {
        let result = feed(&chunks, first, &parts, &there, pacer).await;
        // Closing the channel without a final chunk tells the receiver that the snapshot is incomplete.
        drop(chunks);
        result
    });
    let answer = client.snapshot(ReceiverStream::new(stream)).await;
    // A receiver that refused has stopped reading, so the feeder may still be blocked.
    feeder.abort();
    if let Ok(Err(reason)) = feeder.await {
        return (bytes, Err(Ended::Refused(reason)));
    }
    let result = match answer {
        Err(status) => Err(Ended::Broken(status.to_string())),
        Ok(done) => match done.into_inner().error {
            error if error.is_empty() => Ok(()),
            error => Err(refusal(error)),
        },
    };
    (bytes, result)
}

fn refusal(error: String) -> Ended {
    if error.starts_with(BUSY) {
        Ended::Broken(error)
    } else if error.starts_with(NOT_NOW) {
        Ended::NotNow(error)
    } else {
        Ended::Refused(error)
    }
}

async fn feed(
    chunks: &mpsc::Sender<SnapshotChunk>,
    first: SnapshotChunk,
    parts: &Arc<Vec<SnapshotPart>>,
    there: &BTreeMap<String, u64>,
    mut pacer: Pacer,
) -> Result<(), String> {
    // If the receiver has closed the stream, its response gives the reason.
    if chunks.send(first).await.is_err() {
        return Ok(());
    }
    for (at, part) in parts.iter().enumerate() {
        let mut offset = there.get(&part.name).copied().unwrap_or(0);
        while let Some(data) = next_chunk(parts, at, offset).await? {
            pacer.wait(data.len()).await;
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
const MADE_GOOD: Duration = Duration::from_millis(20);

/// Enforces the rate limits on one transfer.
struct Pacer {
    config: Arc<TransportConfig>,
    next: Instant,
}

impl Pacer {
    async fn wait(&mut self, bytes: usize) {
        tokio::time::sleep_until(self.next).await;
        let behind = self.next.elapsed().min(MADE_GOOD);
        let span = self.config.copies.spend(bytes as u64, self.config.snapshot_bytes_per_second);
        self.next = Instant::now() - behind + span;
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
    let Staged { there, known } = blocking(move || stager.staged(peer, &envelope)).await?;
    let parts = there.into_iter().map(|(part, bytes)| StagedPart { part, bytes }).collect();
    let known = known.into_iter().map(|(part, proof)| KnownPart { part, proof }).collect();
    Ok(StagedParts { error: String::new(), parts, known })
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
