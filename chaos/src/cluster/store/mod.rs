//! The object store of a private cluster: a new folder, or a new prefix in a bucket.
//!
//! The nodes reach a folder through a symbolic link, and an S3 server through a `proxy`. Faults change only the link or
//! the proxy, so they never affect other users of the store.

mod proxy;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate_bucket::Bucket;
use tempfile::TempDir;
use url::Url;

pub use proxy::{Proxy, ProxyMode};

use super::process::{signal_all, ProcessId, Signal};
use crate::Error;

/// Names in the temporary folder: the link that the nodes use, and its target while the store is up.
const LINK: &str = "store";
const OBJECTS: &str = "objects";
/// Small enough that old records cannot be served from memory instead of from the store.
const TAIL_CACHE_BYTES: u64 = 1 << 20;
/// Writing a segment to a folder can take less than 1 ms.
const UPLOAD_POLL: Duration = Duration::from_micros(100);
/// Time for SIGSTOP to reach all threads of a process.
const STOP_DELAY: Duration = Duration::from_millis(5);

/// Where a [`PrivateStore`] is created. The default is the folder for temporary files.
#[derive(Clone, Debug, Default)]
pub struct StoreLocation(Option<Url>);

impl StoreLocation {
    /// Parses an `s3://` or `file://` URL. `None` gives the default.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn parse(url: Option<&str>) -> Result<Self, Error> {
        url.map(Bucket::open).transpose()?;
        url.map(Url::parse).transpose().map(Self).map_err(|error| Error::new(error.to_string()))
    }

    /// Whether it is a bucket, not a folder.
    #[must_use]
    pub fn is_s3(&self) -> bool {
        self.0.as_ref().is_some_and(|url| url.scheme() == "s3")
    }

    /// Whether requests will pass through a [`Proxy`], which needs `endpoint=http://…` in the URL.
    #[must_use]
    pub fn has_proxy(&self) -> bool {
        self.plain_endpoint().is_some()
    }

    fn plain_endpoint(&self) -> Option<Url> {
        let (_, endpoint) = self.0.as_ref()?.query_pairs().find(|(name, _)| name == "endpoint")?;
        Url::parse(&endpoint).ok().filter(|endpoint| endpoint.scheme() == "http")
    }
}

/// An empty store for one cluster. Dropping it deletes its objects, so stop the cluster first.
#[derive(Debug)]
pub struct PrivateStore {
    url: String,
    route: Route,
}

#[derive(Debug)]
enum Route {
    Link(TempDir),
    Proxy(Proxy),
    /// A server with TLS, which allows no faults.
    Direct,
}

impl PrivateStore {
    /// Creates the store, and checks that it works.
    ///
    /// # Errors
    /// The folder cannot be created, or the server is unreachable or denies access.
    pub async fn create(location: &StoreLocation) -> Result<Self, Error> {
        let prepared = match &location.0 {
            Some(url) if location.is_s3() => new_prefix(url, location.plain_endpoint()),
            url => new_folder(url.as_ref().and_then(|url| url.to_file_path().ok()).unwrap_or_else(std::env::temp_dir)),
        };
        let (url, route) = prepared.map_err(|error| Error::new(format!("cannot prepare the object store: {error}")))?;
        Bucket::open(url.as_str())?.check().await?;
        Ok(Self { url: url.into(), route })
    }

    /// A new client that takes the same route as the nodes.
    ///
    /// # Errors
    /// The credentials' configuration has become invalid.
    pub fn bucket(&self) -> Result<Bucket, Error> {
        Ok(Bucket::open(&self.url)?)
    }

    /// The variables that make a cluster's data nodes use this store.
    #[must_use]
    pub fn environment(&self, upload_interval: Duration) -> Vec<(&'static str, String)> {
        vec![
            ("QUORATE_OBJECT_STORE_URL", self.url.clone()),
            ("QUORATE_UPLOAD_INTERVAL_S", upload_interval.as_secs().to_string()),
            ("QUORATE_MEMORY_TAIL_CACHE_BYTES", TAIL_CACHE_BYTES.to_string()),
        ]
    }

    /// The proxy in front of the S3 server.
    ///
    /// # Errors
    /// There is none; see [`StoreLocation::has_proxy`].
    pub fn proxy(&self) -> Result<&Proxy, Error> {
        match &self.route {
            Route::Proxy(proxy) => Ok(proxy),
            _ => Err(Error::new("the object store's URL has no endpoint=http://HOST:PORT")),
        }
    }

    /// Makes all requests fail, or ends every fault.
    ///
    /// # Errors
    /// The link cannot be replaced, or the store allows no faults.
    pub fn set_down(&self, down: bool) -> Result<(), Error> {
        let Route::Link(folder) = &self.route else {
            return self.proxy().map(|proxy| proxy.set(if down { ProxyMode::Cut } else { ProxyMode::Forward }));
        };
        // Replace the link atomically. If it were missing for a moment, an upload could create a folder in its place.
        let (new, link) = (folder.path().join("new"), folder.path().join(LINK));
        std::os::unix::fs::symlink(if down { "missing" } else { OBJECTS }, &new)
            .and_then(|()| std::fs::rename(&new, &link))
            .map_err(|error| Error::file("replace", &link, &error))
    }

    /// Blocks until `leader` is writing a segment of this partition, and keeps that upload from completing. The proxy
    /// holds the request until [`Self::set_down`]. With a folder, the process is left paused.
    ///
    /// Returns the file name of the unfinished object, or `None` if no upload was caught within `timeout`.
    ///
    /// # Errors
    /// The process cannot be signalled, or the store allows no faults.
    pub fn stall_upload(&self, partition: u32, leader: ProcessId, timeout: Duration) -> Result<Option<String>, Error> {
        let started = Instant::now();
        if !matches!(self.route, Route::Link(_)) {
            self.proxy()?.set(ProxyMode::HoldPut(format!("/{partition}/segments/")));
            std::thread::sleep(timeout);
            return Ok(self.proxy()?.held_put().and_then(|path| Some(path.rsplit_once('/')?.1.to_owned())));
        }
        let earlier = self.partial_files(partition);
        while started.elapsed() < timeout {
            if let Some(file) = self.partial_files(partition).into_iter().find(|file| !earlier.contains(file)) {
                signal_all(&[leader], Signal::STOP)?;
                std::thread::sleep(STOP_DELAY);
                if self.partial_files(partition).contains(&file) {
                    return Ok(Some(file));
                }
                signal_all(&[leader], Signal::CONT)?;
            }
            std::thread::sleep(UPLOAD_POLL);
        }
        Ok(None)
    }

    /// Whether the store holds any part of an upload that [`Self::stall_upload`] has returned.
    ///
    /// # Errors
    /// The store cannot be listed.
    pub async fn has_upload(&self, partition: u32, file: &str) -> Result<bool, Error> {
        let suffix = format!("/{partition}/segments/{file}");
        let is_listed = self.bucket()?.list().await?.iter().any(|(name, _)| name.ends_with(&suffix));
        Ok(is_listed || self.partial_files(partition).iter().any(|partial| partial == file))
    }

    /// The segments that a folder holds as `<name>#<number>`, because their write has not completed.
    fn partial_files(&self, partition: u32) -> Vec<String> {
        let Route::Link(folder) = &self.route else { return Vec::new() };
        let entries = |folder: PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten();
        let topics = entries(folder.path().join(OBJECTS)).flat_map(|cluster| entries(cluster.path()));
        let files = topics.flat_map(|topic| entries(topic.path().join(format!("{partition}/segments"))));
        files.filter_map(|file| Some(file.file_name().to_str()?.split_once('#')?.0.to_owned())).collect()
    }
}

impl Drop for PrivateStore {
    fn drop(&mut self) {
        match &self.route {
            Route::Link(_) => return,
            Route::Proxy(proxy) => proxy.set(ProxyMode::Forward),
            Route::Direct => {}
        }
        let delete = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
            runtime.block_on(self.bucket().ok()?.delete_all()).ok()
        };
        // The current thread may belong to a runtime, in which no other one can be started.
        if !matches!(std::thread::scope(|scope| scope.spawn(delete).join()), Ok(Some(_))) {
            tracing::warn!(url = %self.url, "cannot delete the objects of the private cluster");
        }
    }
}

fn new_folder(parent: PathBuf) -> std::io::Result<(Url, Route)> {
    std::fs::create_dir_all(&parent)?;
    let folder = tempfile::Builder::new().prefix("quorate-private-").tempdir_in(parent.canonicalize()?)?;
    std::fs::create_dir(folder.path().join(OBJECTS))?;
    std::os::unix::fs::symlink(OBJECTS, folder.path().join(LINK))?;
    Ok((Url::from_file_path(folder.path().join(LINK)).expect("the path is absolute"), Route::Link(folder)))
}

fn new_prefix(parent: &Url, endpoint: Option<Url>) -> std::io::Result<(Url, Route)> {
    let mut url = parent.clone();
    url.set_path(&format!("{}/quorate-private-{:016x}", parent.path().trim_end_matches('/'), rand::random::<u64>()));
    let Some(endpoint) = endpoint else { return Ok((url, Route::Direct)) };
    let proxy = Proxy::start(endpoint.socket_addrs(|| None)?)?;
    let others = parent.query_pairs().filter(|(name, _)| name != "endpoint");
    let endpoint = format!("http://{}{}", proxy.address(), endpoint.path());
    url.query_pairs_mut().clear().extend_pairs(others).append_pair("endpoint", &endpoint);
    Ok((url, Route::Proxy(proxy)))
}
