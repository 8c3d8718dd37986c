//! Requests to the object store. Each has a timeout and is counted in the metrics.

use std::future::Future;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{stream, StreamExt, TryStreamExt};
use metrics::{counter, histogram};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};

use crate::connect::{connect, Connection};
use crate::error::{describe, BucketError};
use crate::retry::Retries;

/// A request may take this long, and one more second for each [`MIN_BYTES_PER_SECOND`] that it transfers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const MIN_BYTES_PER_SECOND: u64 = 1 << 20;
/// The time allowed for all requests of [`Bucket::check`].
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// The name of the object that [`Bucket::marker`] reads.
const MARKER: &str = "marker";
/// S3 lists or deletes this many objects in one request.
const OBJECTS_PER_REQUEST: usize = 1_000;
const BULK_DELETE_HINT: &str =
    "if the store lacks S3's DeleteObjects, set disable_bulk_delete=true in its URL, or AWS_DISABLE_BULK_DELETE=true";

/// A folder in an object store. All names are relative to it, so nothing outside it can be touched. Clones share their
/// connections. The methods need a tokio runtime.
///
/// Every request can fail with [`BucketError::Unavailable`].
#[derive(Clone)]
pub struct Bucket {
    connection: Arc<Connection>,
    prefix: Path,
    retries: Arc<Retries>,
}

impl Bucket {
    /// Opens `s3://BUCKET/PREFIX?endpoint=…&region=…` or `file:///FOLDER`, without sending a request. Credentials and
    /// further settings come from the `AWS_*` variables, the shared credentials file, or the host's role.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn open(url: &str) -> Result<Self, BucketError> {
        let connection =
            connect(url).map_err(|what| BucketError::Invalid(format!("invalid object store URL: {what}")))?;
        Ok(Self { prefix: connection.prefix.clone(), connection: Arc::new(connection), retries: Arc::default() })
    }

    /// Repeats each request other than [`Self::create`] for up to `window` while its failure may pass.
    #[must_use]
    pub fn with_retries(&self, window: Duration) -> Self {
        Self { retries: Arc::new(Retries::within(window)), ..self.clone() }
    }

    /// A folder within this one.
    #[must_use]
    pub fn folder(&self, name: impl ToString) -> Self {
        Self { prefix: self.path(&name.to_string()), ..self.clone() }
    }

    /// The folder that a `file://` URL names. It must exist, so that an unmounted volume counts as an outage.
    #[must_use]
    pub fn local_root(&self) -> Option<&std::path::Path> {
        self.connection.folder.as_deref()
    }

    /// The URL of an object, or with an empty name of this folder, for messages.
    #[must_use]
    pub fn url_of(&self, name: &str) -> String {
        format!("{}/{}", self.connection.origin, self.path(name))
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    fn store(&self) -> &dyn ObjectStore {
        self.connection.store.as_ref()
    }

    /// Writes, reads, lists and deletes a small object, which needs the same rights as tiered storage.
    ///
    /// # Errors
    /// The first request that failed.
    pub async fn check(&self) -> Result<(), BucketError> {
        let (folder, name) = (self.folder("checks"), format!("{:016x}", rand::random::<u64>()));
        let requests = async {
            folder.create(&name, Bytes::from_static(b"quorate")).await?;
            let read = futures::try_join!(folder.get(&name), folder.list());
            read.and(folder.delete(std::slice::from_ref(&name)).await)
        };
        let timed_out = |_| Err(self.unavailable("use", &format!("no answer within {CHECK_TIMEOUT:?}")));
        tokio::time::timeout(CHECK_TIMEOUT, requests).await.unwrap_or_else(timed_out)
    }

    /// Reads the random marker of this folder, and writes one if there is none. Two hosts that read the same marker
    /// share the folder, or one of them has a copy of it.
    ///
    /// # Errors
    /// `Unavailable`, also if another host has just written it.
    pub async fn marker(&self) -> Result<Bytes, BucketError> {
        match self.get(MARKER).await {
            Err(BucketError::Missing(_)) => {
                let marker = Bytes::from(format!("{:032x}\n", rand::random::<u128>()));
                self.create(MARKER, marker.clone()).await.map(|()| marker)
            }
            found => found,
        }
    }

    /// In a `file://` store, checks that this process creates files with the same owner as this folder. It blocks.
    ///
    /// # Errors
    /// `Invalid` if it does not, because the folder's owner could then not use them.
    pub fn check_local_owner(&self) -> Result<(), BucketError> {
        let folder = self.local_folder();
        let Some(owner) = self.local_root().and_then(|_| folder.metadata().ok()).map(|found| found.uid()) else {
            return Ok(());
        };
        // A network file system may map this process's user to another one, so only a trial tells.
        let trial = folder.join(format!("{:016x}", rand::random::<u64>()));
        let created = std::fs::create_dir(&trial).and_then(|()| trial.metadata());
        let _ = std::fs::remove_dir(&trial);
        match created {
            Ok(created) if created.uid() == owner => Ok(()),
            Err(error) if error.kind() != std::io::ErrorKind::PermissionDenied => {
                Err(self.unavailable("write", &error.to_string()))
            }
            _ => Err(BucketError::Invalid(format!(
                "{} belongs to another user (ID {owner}); run this command as that user",
                folder.display()
            ))),
        }
    }

    fn local_folder(&self) -> PathBuf {
        PathBuf::from(format!("/{}", self.prefix))
    }

    /// Writes a new object in one request, so that a failure leaves no parts behind.
    ///
    /// # Errors
    /// `Unavailable` also if the object exists. It is then left as it is.
    pub async fn create(&self, name: &str, data: Bytes) -> Result<(), BucketError> {
        self.put(name, data, PutMode::Create).await
    }

    /// Writes an object in one request, whether or not it exists.
    ///
    /// # Errors
    /// `Unavailable`.
    pub async fn replace(&self, name: &str, data: Bytes) -> Result<(), BucketError> {
        self.retries.run(|| self.put(name, data.clone(), PutMode::Overwrite)).await
    }

    async fn put(&self, name: &str, data: Bytes, mode: PutMode) -> Result<(), BucketError> {
        let (path, bytes) = (self.path(name), data.len() as u64);
        self.request("write", name, bytes, self.store().put_opts(&path, data.into(), mode.into())).await?;
        counter!("quorate_object_store_written_bytes_total").increment(bytes);
        Ok(())
    }

    /// Reads a whole object of a few MiB at most.
    ///
    /// # Errors
    /// `Missing`.
    pub async fn get(&self, name: &str) -> Result<Bytes, BucketError> {
        let read = || async { self.store().get(&self.path(name)).await?.bytes().await };
        let data = self.retries.run(|| self.request("read", name, 0, read())).await?;
        counter!("quorate_object_store_read_bytes_total").increment(data.len() as u64);
        Ok(data)
    }

    /// Reads exactly this range of bytes.
    ///
    /// # Errors
    /// `Missing`; `Corrupt` if the object is too short.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let (path, length) = (self.path(name), range.end.saturating_sub(range.start));
        let read = || async {
            match self.store().get_range(&path, range.clone()).await {
                // The library has no error of its own for a range beyond the end.
                Err(Error::Generic { .. })
                    if self.store().head(&path).await.is_ok_and(|meta| meta.size < range.end) =>
                {
                    Ok(Bytes::new())
                }
                result => result,
            }
        };
        let data = self.retries.run(|| self.request("read", name, length, read())).await?;
        counter!("quorate_object_store_read_bytes_total").increment(data.len() as u64);
        if data.len() as u64 != length {
            return Err(BucketError::Corrupt(self.url_of(name), format!("it ends before byte {}", range.end)));
        }
        Ok(data)
    }

    /// The names and sizes of all objects in this folder and below it, in any order.
    ///
    /// # Errors
    /// `Unavailable`.
    pub async fn list(&self) -> Result<Vec<(String, u64)>, BucketError> {
        self.retries.run(|| self.list_once()).await
    }

    async fn list_once(&self) -> Result<Vec<(String, u64)>, BucketError> {
        let mut objects = self.store().list(Some(&self.prefix));
        let mut found = Vec::new();
        loop {
            let next: Vec<_> =
                self.request("list", "", 0, objects.by_ref().take(OBJECTS_PER_REQUEST).try_collect()).await?;
            found.extend(next.iter().filter_map(|meta| Some((self.relative(&meta.location)?, meta.size))));
            if next.len() < OBJECTS_PER_REQUEST {
                return Ok(found);
            }
        }
    }

    /// The names of the folders directly in this one.
    ///
    /// # Errors
    /// `Unavailable`.
    pub async fn folders(&self) -> Result<Vec<String>, BucketError> {
        let list = || self.request("list", "", 0, self.store().list_with_delimiter(Some(&self.prefix)));
        let listed = self.retries.run(list).await?;
        Ok(listed.common_prefixes.iter().filter_map(|folder| self.relative(folder)).collect())
    }

    fn relative(&self, path: &Path) -> Option<String> {
        Some(path.prefix_match(&self.prefix)?.collect::<Path>().into())
    }

    /// Deletes objects. Those that do not exist are ignored.
    ///
    /// # Errors
    /// `Unavailable`.
    pub async fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        for names in names.chunks(OBJECTS_PER_REQUEST) {
            self.retries.run(|| self.delete_once(names)).await.map_err(|error| match error {
                BucketError::Unavailable(what) if self.local_root().is_none() => {
                    BucketError::Unavailable(format!("{what}; {BULK_DELETE_HINT}"))
                }
                error => error,
            })?;
        }
        Ok(())
    }

    async fn delete_once(&self, names: &[String]) -> Result<(), BucketError> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let results = self.store().delete_stream(stream::iter(paths).boxed());
        let results = results
            .map(|result| result.map(drop).or_else(|error| if is_missing(&error) { Ok(()) } else { Err(error) }));
        self.request("delete", "", 0, results.try_collect::<()>()).await
    }

    /// Deletes this folder with everything in it. Returns the number of objects.
    ///
    /// # Errors
    /// `Unavailable`.
    pub async fn delete_all(&self) -> Result<usize, BucketError> {
        let names: Vec<String> = self.list().await?.into_iter().map(|(name, _)| name).collect();
        self.delete(&names).await?;
        self.tidy_local_folder(std::fs::remove_dir_all).await;
        Ok(names.len())
    }

    /// In a `file://` store, an interrupted write leaves a file `<name>#<number>` that no listing shows. This deletes
    /// those in the subfolders whose name `is_abandoned` accepts.
    pub async fn delete_partial_files(&self, is_abandoned: impl Fn(&str) -> bool + Send + 'static) {
        self.tidy_local_folder(move |root| {
            for file in root.read_dir()?.flatten().filter_map(|folder| folder.path().read_dir().ok()).flatten() {
                let path = file?.path();
                let name = path.strip_prefix(&root).ok().and_then(|name| name.to_str()?.split_once('#'));
                if name.is_some_and(|(name, _)| is_abandoned(name)) {
                    std::fs::remove_file(path)?;
                }
            }
            Ok(())
        })
        .await;
    }

    /// A failure only wastes space until the next attempt.
    async fn tidy_local_folder(&self, tidy: impl FnOnce(PathBuf) -> std::io::Result<()> + Send + 'static) {
        if self.local_root().is_some() {
            let folder = self.local_folder();
            let _ = tokio::time::timeout(REQUEST_TIMEOUT, tokio::task::spawn_blocking(|| tidy(folder))).await;
        }
    }

    async fn request<T>(
        &self,
        operation: &'static str,
        name: &str,
        bytes: u64,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, BucketError> {
        let (started, limit) = (Instant::now(), REQUEST_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND));
        let checked = async {
            let root = self.local_root_id(operation).await?;
            let result = request.await;
            // The volume may have been unmounted meanwhile.
            if self.local_root_id(operation).await? != root {
                return Err(self.unavailable(operation, "the folder was replaced"));
            }
            result.map_err(|error| match is_missing(&error) && operation == "read" {
                true => BucketError::Missing(self.url_of(name)),
                false => self.unavailable(operation, &describe(&error)),
            })
        };
        let result = tokio::time::timeout(limit, checked).await;
        let result =
            result.unwrap_or_else(|_| Err(self.unavailable(operation, &format!("no answer within {limit:?}"))));
        counter!("quorate_object_store_requests_total", "operation" => operation).increment(1);
        counter!("quorate_object_store_errors_total", "operation" => operation).increment(result.is_err().into());
        histogram!("quorate_object_store_request_seconds", "operation" => operation).record(started.elapsed());
        result
    }

    /// The device and inode of a `file://` store's folder.
    async fn local_root_id(&self, operation: &str) -> Result<Option<(u64, u64)>, BucketError> {
        let Some(root) = self.connection.folder.clone() else { return Ok(None) };
        match tokio::task::spawn_blocking(move || root.metadata()).await {
            Ok(Ok(found)) if found.is_dir() => Ok(Some((found.dev(), found.ino()))),
            Ok(Err(error)) => Err(self.unavailable(operation, &error.to_string())),
            _ => Err(self.unavailable(operation, "it is not a folder")),
        }
    }

    fn unavailable(&self, operation: &str, cause: &str) -> BucketError {
        let Connection { origin, prefix, .. } = &*self.connection;
        BucketError::Unavailable(format!("cannot {operation} objects in {origin}/{prefix}: {cause}"))
    }
}

/// A missing bucket is a fault of the configuration, and says nothing about the object.
fn is_missing(error: &Error) -> bool {
    matches!(error, Error::NotFound { .. }) && !error.to_string().contains("NoSuchBucket")
}
