//! Executes the leaders' jobs on the object store. Each leader has at most one, which bounds the queue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_bucket::{BucketError, PartitionFolder};
use quorate_host::copy_throttle::CopyThrottle;
use quorate_node_core::node::tiering::{JobFailure, JobResult, Sweep, TieringJob};
use quorate_proto::control::Role;
use quorate_proto::ids::Offset;
use quorate_proto::internal::tiering_entry::Change;
use quorate_proto::internal::{Extent, Page};
use quorate_proto::tiering::{JobId, ObjectName};
use tokio::sync::Semaphore;

use super::sweep::Listing;
use crate::object_store::{raise_damage_alarm, raise_outage_alarm, ObjectStore};
use crate::read::partition_view::PartitionView;
use crate::storage::{pack_object, repack_object, FlushedFiles, StorageError, StorageHandle};

/// Jobs other than uploads that run at the same time.
const CONCURRENT_JOBS: usize = 16;
/// An upload consults the rate limit each time that it has read this many bytes.
const THROTTLE_STEP_BYTES: u64 = 256 << 10;
/// During an outage, one failure is logged in each such interval.
const ALARM_INTERVAL: Duration = Duration::from_secs(30);

/// A [`JobFailure`] that has not been reported yet.
struct Failure {
    cause: BucketError,
    tail_intact: Option<bool>,
}

impl From<BucketError> for Failure {
    fn from(cause: BucketError) -> Self {
        Self { cause, tail_intact: None }
    }
}

/// Runs the jobs of all partitions of a node.
pub struct JobRunner {
    store: ObjectStore,
    storage: StorageHandle,
    throttle: Arc<CopyThrottle>,
    /// Each upload holds its object in memory.
    uploads: Semaphore,
    other_jobs: Semaphore,
    last_alarm: Mutex<Option<Instant>>,
}

impl JobRunner {
    /// Runs at most `uploads` uploads at a time. `throttle` limits the rate at which they read their segments.
    #[must_use]
    pub fn new(store: ObjectStore, storage: StorageHandle, throttle: Arc<CopyThrottle>, uploads: usize) -> Arc<Self> {
        let (uploads, other_jobs) = (Semaphore::new(uploads), Semaphore::new(CONCURRENT_JOBS));
        Arc::new(Self { store, storage, throttle, uploads, other_jobs, last_alarm: Mutex::default() })
    }

    /// Starts a job without blocking. `finish` is called with its result, unless the process exits first.
    pub fn start(
        self: &Arc<Self>,
        view: Arc<PartitionView>,
        id: JobId,
        job: TieringJob,
        finish: impl FnOnce(JobResult) + Send + 'static,
    ) {
        let runtime = match self.store.runtime() {
            Ok(runtime) => runtime,
            Err(error) => return finish(Err(self.report(&view, id, error.into()))),
        };
        let runner = Arc::clone(self);
        runtime.spawn(async move {
            runner.store.wait_until_identified().await;
            let result = match runner.store.partition(&view.assignment) {
                Ok((folder, _)) => runner.run(&view, &folder, id, job).await,
                Err(error) => Err(error.into()),
            };
            finish(result.map_err(|failure| runner.report(&view, id, failure)));
        });
    }

    async fn run(
        &self,
        view: &PartitionView,
        folder: &PartitionFolder,
        id: JobId,
        job: TieringJob,
    ) -> Result<Option<Change>, Failure> {
        let queue = if matches!(job, TieringJob::Upload(_)) { &self.uploads } else { &self.other_jobs };
        let _permit = queue.acquire().await;
        // This only saves work. A deposed leader's job is harmless (protocol T2).
        if !still_leads(view, id) {
            return Err(BucketError::Unavailable("the leader has changed".to_owned()).into());
        }
        Ok(Some(match job {
            TieringJob::Upload(from) => {
                let in_flight = metrics::gauge!("quorate_uploads_in_flight");
                in_flight.increment(1);
                let uploaded = self.upload(view, folder, id, from).await;
                in_flight.decrement(1);
                return Ok(uploaded?.map(Change::Append));
            }
            TieringJob::Recover => Change::Recover(folder.read_manifest(ObjectName::RECOVERY).await?.without_voids()),
            TieringJob::RecoverKeys(number) => Change::RecoverKeys(folder.read_keys(number).await?),
            TieringJob::Fold(segments) => Change::Fold(folder.write_page(id, segments).await?),
            TieringJob::Unfold(page) => Change::Unfold(Page { segments: folder.segments_of(&page).await? }),
            TieringJob::WriteManifest(manifest) => {
                return Ok(folder.write_manifest(ObjectName::Manifest(id), &manifest).await.map(|()| None)?)
            }
            TieringJob::Delete(names) => return Ok(folder.delete(&names).await.map(|()| None)?),
            TieringJob::Sweep(keep) => return self.sweep(view, folder, id, &keep).await.map(|()| None),
        }))
    }

    /// Returns `None` if retention has deleted the records meanwhile.
    async fn upload(
        &self,
        view: &PartitionView,
        folder: &PartitionFolder,
        id: JobId,
        from: Offset,
    ) -> Result<Option<Extent>, BucketError> {
        match self.read_segments(view, move |files, on_read| pack_object(files, from, id, on_read)).await {
            Ok((extent, data)) => folder.create(extent.name(), data).await.map(|()| Some(extent)),
            Err(_) if from < view.view().low_watermark => Ok(None),
            Err(error) => {
                // Another replica then takes over, and uploads its own copy (protocol B6).
                if (matches!(error, StorageError::Corrupt { .. }) || error.is_missing()) && still_leads(view, id) {
                    self.storage.report_damage(view.storage_id, error.to_string());
                }
                Err(BucketError::Unavailable(format!("cannot read the segment to upload: {error}")))
            }
        }
    }

    /// Rebuilds what it can, and deletes the garbage (protocol T4).
    async fn sweep(
        &self,
        view: &PartitionView,
        folder: &PartitionFolder,
        id: JobId,
        keep: &Sweep,
    ) -> Result<(), Failure> {
        let mut listing = Listing::read(folder, keep).await?;
        let swept = match self.restore(view, folder, id, &mut listing).await {
            Ok(()) => listing.delete_garbage().await,
            failed => failed,
        };
        swept.map_err(|cause| Failure { cause, tail_intact: Some(listing.is_tail_intact()) })
    }

    /// Uploads the missing and the truncated objects whose records are still local.
    async fn restore(
        &self,
        view: &PartitionView,
        folder: &PartitionFolder,
        id: JobId,
        listing: &mut Listing<'_>,
    ) -> Result<(), BucketError> {
        for (segment, damage) in listing.restorable() {
            let (_permit, wanted) = (self.uploads.acquire().await, segment.clone());
            if !still_leads(view, id) {
                break;
            }
            // After a failure the object stays damaged, which fails the sweep.
            if let Ok(Some(data)) =
                self.read_segments(view, move |files, on_read| repack_object(files, &wanted, on_read)).await
            {
                raise_damage_alarm(&view.subject(), &damage);
                folder.restore(segment.name(), data).await?;
                tracing::warn!(partition = %view.subject(), object = %segment.name(), "uploaded a damaged object again");
                listing.on_restored(&segment);
            }
        }
        Ok(())
    }

    /// Runs `read` on a blocking thread. Its second argument takes the bytes read, and waits for the rate limit.
    async fn read_segments<T: Send + 'static>(
        &self,
        view: &PartitionView,
        read: impl FnOnce(&FlushedFiles, &mut dyn FnMut(u64)) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let (files, throttle) = (self.storage.flush(view.storage_id).await?, Arc::clone(&self.throttle));
        let reading = tokio::task::spawn_blocking(move || {
            let mut unpaid = 0;
            let result = read(&files, &mut |bytes| {
                unpaid += bytes;
                if unpaid >= THROTTLE_STEP_BYTES {
                    std::thread::sleep(throttle.reserve(std::mem::take(&mut unpaid)));
                }
            });
            std::thread::sleep(throttle.reserve(unpaid));
            result
        });
        reading.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// Raises the alarm for a failed job, and describes it for the leader.
    fn report(&self, view: &PartitionView, id: JobId, failure: Failure) -> JobFailure {
        let (error, tail_intact) = (&failure.cause, failure.tail_intact);
        let (text, mut last_alarm) = (error.to_string(), self.last_alarm.lock());
        if !still_leads(view, id) {
            // The next leader may have deleted objects that this one still knew.
        } else if error.is_damage() {
            raise_damage_alarm(&view.subject(), error);
        } else if last_alarm.is_none_or(|at| at.elapsed() >= ALARM_INTERVAL) {
            *last_alarm = Some(Instant::now());
            raise_outage_alarm(&text);
        }
        JobFailure { error: text, is_damage: error.is_damage(), tail_intact }
    }
}

fn still_leads(view: &PartitionView, id: JobId) -> bool {
    let state = view.view();
    state.role == Role::Leader && state.term == id.term
}
