//! `Verify` with `remote`: reads all objects of a partition, and checks them against the digest chain in its log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_bucket::{BucketError, PartitionFolder};
use quorate_node_core::node::tiering::Finding;
use quorate_proto::ids::Offset;
use quorate_proto::internal::Extent;
use quorate_proto::status::status;
use quorate_proto::v1::{DigestPoint, ReplicaFault, VerifyResponse};
use tokio::sync::mpsc::Sender;
use tokio::time::Instant;
use tonic::Status;

use crate::broker::{store_unavailable, Broker};
use crate::object_store::raise_damage_alarm;
use crate::read::partition_view::PartitionView;
use crate::storage::verify_object;

/// The call is aborted if the client reads no message for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// A manifest follows its upload, so it counts as outdated only after this time.
const MANIFEST_DELAY: Duration = Duration::from_secs(5);
/// A failure of the store ends the call only if it lasts this long.
const RETRY_WINDOW: Duration = Duration::from_secs(20);

/// One verification, on the leader.
pub(super) struct RemoteVerification {
    pub broker: Arc<Broker>,
    pub view: Arc<PartitionView>,
    pub folder: PartitionFolder,
    pub bytes_per_second: u64,
    pub out: Sender<Result<VerifyResponse, Status>>,
    /// The findings that have not been sent yet.
    pub next: VerifyResponse,
}

impl RemoteVerification {
    pub async fn run(mut self) {
        self.folder = self.folder.with_retries(RETRY_WINDOW);
        let last = self.verify_all().await.map(|()| VerifyResponse { done: true, ..self.next });
        // The client may have gone away.
        let _ = self.out.send_timeout(last, SEND_TIMEOUT).await;
    }

    async fn verify_all(&mut self) -> Result<(), Status> {
        let (started, end) = (Instant::now(), self.view.remote().end().unwrap_or_default().get());
        self.next.total_bytes = self.view.remote().bytes();
        // The end of the previous object, and the digest there.
        let (mut offset, mut digest) = (0, Bytes::from_static(&[0; 32]));
        while let Some(extent) = self.extent_after(offset).filter(|_| offset < end) {
            let segments = match self.folder.segments_of(&extent).await {
                Ok(segments) => segments,
                // The page was unfolded meanwhile.
                Err(_) if self.extent_after(offset).as_ref() != Some(&extent) => continue,
                Err(error) => self.on_failure(&extent, &error).map(|()| Vec::new())?,
            };
            for segment in &segments[segments.partition_point(|segment| segment.end <= offset)..] {
                // The digest chain continues across a gap.
                let is_next = self.view.remote().skip_gap(Offset(offset)) == Offset(segment.base);
                match self.verify(segment, is_next.then_some(&digest)).await {
                    Ok(()) => {
                        // Damage that was recorded for a range of objects includes the gaps between them.
                        let end = self.view.remote().skip_gap(Offset(segment.end));
                        self.broker.report_finding(&self.view, Finding::Intact(Offset(segment.base)..end));
                    }
                    Err(error) => self.on_failure(segment, &error)?,
                }
                (offset, digest) = (segment.end, segment.digest.clone());
                self.report_progress(segment.bytes, started).await?;
            }
            (offset, digest) = (extent.end, extent.digest);
        }
        self.verify_manifest(end).await
    }

    /// Uses the newest remote log, because retention goes on during a long verification.
    fn extent_after(&self, offset: u64) -> Option<Extent> {
        self.view.remote().extents().iter().find(|extent| extent.end > offset).cloned()
    }

    async fn verify(&mut self, segment: &Extent, previous: Option<&Bytes>) -> Result<(), BucketError> {
        let (object, corrupt) =
            (self.folder.read_segment(segment).await?, |what| self.folder.corrupt(segment.name(), what));
        let start = verify_object(segment, &object).map_err(corrupt)?.to_bytes();
        if previous.is_some_and(|previous| *previous != start) {
            return Err(corrupt("it does not continue the digest chain of the previous object"));
        }
        let points = [(segment.base, start), (segment.end, segment.digest.clone())];
        self.next.digests.extend(points.map(|(offset, digest)| DigestPoint { offset, digest }));
        Ok(())
    }

    /// A recovery needs a readable manifest that reaches `end`, even if the partition is empty.
    async fn verify_manifest(&mut self, end: u64) -> Result<(), Status> {
        let deadline = Instant::now() + MANIFEST_DELAY;
        loop {
            let found = self.folder.newest_manifest().await;
            self.broker.check_serving(&self.view).map_err(status)?;
            let what = match found {
                Ok(Some(manifest)) if manifest.end >= end => return Ok(()),
                Ok(Some(manifest)) => format!("the newest manifest ends at offset {}, not at {end}", manifest.end),
                Ok(None) => "the partition has no manifest".to_owned(),
                Err(error) if error.is_damage() => error.to_string(),
                Err(error) => return Err(status(store_unavailable(&self.view, &error))),
            };
            if Instant::now() >= deadline {
                let message = format!("{what}; a recovery needs it, so the leader now writes a new one");
                self.broker.report_finding(&self.view, Finding::BadManifest);
                self.next.faults.push(ReplicaFault { from_offset: end, to_offset: end, message });
                return Ok(());
            }
            tokio::time::sleep(MANIFEST_DELAY / 10).await;
        }
    }

    /// Records damage. Any other failure ends the call.
    fn on_failure(&mut self, extent: &Extent, error: &BucketError) -> Result<(), Status> {
        self.broker.check_serving(&self.view).map_err(status)?;
        if !error.is_damage() {
            return Err(status(store_unavailable(&self.view, error)));
        }
        if extent.end > self.view.view().low_watermark.get() {
            raise_damage_alarm(&self.view.subject(), error);
            self.broker.report_finding(&self.view, Finding::Damaged(extent.offsets()));
            self.next.faults.push(ReplicaFault {
                from_offset: extent.base,
                to_offset: extent.end,
                message: error.to_string(),
            });
        }
        Ok(())
    }

    /// Sends the findings, and waits for the rate limit.
    async fn report_progress(&mut self, bytes: u64, started: Instant) -> Result<(), Status> {
        self.next.bytes_read += bytes;
        let VerifyResponse { bytes_read, total_bytes, .. } = self.next;
        let message =
            std::mem::replace(&mut self.next, VerifyResponse { bytes_read, total_bytes, ..Default::default() });
        self.out
            .send_timeout(Ok(message), SEND_TIMEOUT)
            .await
            .map_err(|_| Status::cancelled("the client does not read"))?;
        tokio::time::sleep_until(started + Duration::from_secs_f64(bytes_read as f64 / self.bytes_per_second as f64))
            .await;
        Ok(())
    }
}
