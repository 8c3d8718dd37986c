//! One partition's folder in the bucket, and the format of its manifests and pages.
//!
//! ```text
//!   file header (32 bytes) · protobuf message · u32 CRC32C of the message, little endian
//! ```
//! A recovery needs every page and the newest manifest, so each has a second copy (protocol T4).

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_proto::file_header::{FileHeader, FileKind, FILE_HEADER_LEN};
use quorate_proto::ids::{PartitionNo, Term, TopicId};
use quorate_proto::internal::{Extent, Manifest, Page, RecoveredKeys};
use quorate_proto::key_run::KeyRun;
use quorate_proto::tiering::{JobId, ObjectName, RECOVERED_END_MAX};

use crate::{Bucket, BucketError};

/// A running leader may replace its manifest between the listing and the read.
const MANIFEST_ATTEMPTS: usize = 5;
/// The name of an object's second copy is this, followed by the object's name.
const SPARE: &str = "spare-";

/// The objects of one partition. The methods fail as those of [`Bucket`] do, and with `Corrupt` if they verify.
#[derive(Clone)]
pub struct PartitionFolder(Bucket);

impl PartitionFolder {
    /// `cluster` is the cluster's folder.
    #[must_use]
    pub fn new(cluster: &Bucket, topic: TopicId, partition: PartitionNo) -> Self {
        Self(cluster.folder(topic).folder(partition.get()))
    }

    /// See [`Bucket::with_retries`].
    #[must_use]
    pub fn with_retries(&self, window: Duration) -> Self {
        Self(self.0.with_retries(window))
    }

    /// The error for an object whose content is wrong.
    pub fn corrupt(&self, name: ObjectName, what: impl ToString) -> BucketError {
        BucketError::Corrupt(self.0.url_of(&name.to_string()), what.to_string())
    }

    /// The error for an object that does not exist.
    #[must_use]
    pub fn missing(&self, name: ObjectName) -> BucketError {
        BucketError::Missing(self.0.url_of(&name.to_string()))
    }

    /// Writes a new object. One of term 0 may exist already, from an earlier attempt at the same recovery.
    pub async fn create(&self, name: ObjectName, data: Bytes) -> Result<(), BucketError> {
        for copy in copies(name) {
            match name.job().term {
                Term::ZERO => self.0.replace(&copy, data.clone()).await?,
                _ => self.0.create(&copy, data.clone()).await?,
            }
        }
        Ok(())
    }

    /// Writes an object again. `data` must be its original content, because the request may take effect much later.
    pub async fn restore(&self, name: ObjectName, data: Bytes) -> Result<(), BucketError> {
        self.0.replace(&name.to_string(), data).await
    }

    /// Reads a range of bytes, without verifying them.
    pub async fn get_range(&self, name: ObjectName, range: Range<u64>) -> Result<Bytes, BucketError> {
        self.0.get_range(&name.to_string(), range).await
    }

    /// Reads a whole segment object, and verifies it against the checksums in its extent.
    pub async fn read_segment(&self, segment: &Extent) -> Result<Bytes, BucketError> {
        let data = self.get_range(segment.name(), 0..segment.object_bytes()).await?;
        let (file, index) = data.split_at(segment.bytes as usize);
        FileHeader::parse(FileKind::Segment, file).map_err(|bad| self.corrupt(segment.name(), bad))?;
        if [&file[FILE_HEADER_LEN..], index].map(crc32c::crc32c) != [segment.checksum, segment.index_checksum] {
            return Err(self.corrupt(segment.name(), "it fails its checksum"));
        }
        Ok(data)
    }

    /// The objects of which a copy exists, with their sizes in bytes. Files with other names than Quorate's are left out.
    pub async fn list(&self) -> Result<BTreeMap<ObjectName, u64>, BucketError> {
        Ok(self.0.list().await?.iter().filter_map(|(name, size)| Some((parse_copy(name)?, *size))).collect())
    }

    /// Deletes objects.
    pub async fn delete(&self, names: &[ObjectName]) -> Result<(), BucketError> {
        self.0.delete(&names.iter().copied().flat_map(copies).collect::<Vec<_>>()).await
    }

    /// Deletes what the interrupted writes of jobs before this one have left in a `file://` store.
    pub async fn delete_partial_files(&self, before: JobId) {
        self.0.delete_partial_files(move |name| parse_copy(name).is_some_and(|name| name.job() < before)).await;
    }

    /// Writes a page of consecutive segments, at least one, and returns its extent.
    pub async fn write_page(&self, job: JobId, segments: Vec<Extent>) -> Result<Extent, BucketError> {
        let page = Extent::page_of(job, &segments).expect("a page has at least one segment");
        self.create(page.name(), encode(&Page { segments })).await.map(|()| page)
    }

    /// The segments of an extent: those that a page lists, or the segment itself.
    pub async fn segments_of(&self, extent: &Extent) -> Result<Vec<Extent>, BucketError> {
        if !extent.is_page() {
            return Ok(vec![extent.clone()]);
        }
        let Page { segments } = self.read(extent.name()).await?;
        extent
            .is_page_of(&segments)
            .then_some(segments)
            .ok_or_else(|| self.corrupt(extent.name(), "it lists other segments"))
    }

    /// Writes a manifest.
    pub async fn write_manifest(&self, name: ObjectName, manifest: &Manifest) -> Result<(), BucketError> {
        self.create(name, encode(manifest)).await
    }

    /// Reads and verifies a manifest.
    pub async fn read_manifest(&self, name: ObjectName) -> Result<Manifest, BucketError> {
        Some(self.read(name).await?)
            .filter(|manifest: &Manifest| {
                manifest.is_complete() && manifest.end.max(manifest.high_watermark) <= RECOVERED_END_MAX
            })
            .ok_or_else(|| self.corrupt(name, "its offsets are not all covered, or are too large"))
    }

    /// Writes a key object.
    pub async fn write_keys(&self, keys: &RecoveredKeys) -> Result<(), BucketError> {
        self.create(ObjectName::Keys(keys.number), encode(keys)).await
    }

    /// Reads and verifies a key object.
    pub async fn read_keys(&self, number: u64) -> Result<RecoveredKeys, BucketError> {
        Some(self.read(ObjectName::Keys(number)).await?)
            .filter(|keys: &RecoveredKeys| keys.number == number && KeyRun::parse(&keys.run).is_ok())
            .ok_or_else(|| self.corrupt(ObjectName::Keys(number), "it holds other keys"))
    }

    /// The manifest with the highest ID, if there is one. A deposed leader's late manifest has a lower one.
    pub async fn newest_manifest(&self) -> Result<Option<Manifest>, BucketError> {
        let mut result = Ok(None);
        for _ in 0..MANIFEST_ATTEMPTS {
            let mut listed = self.0.folder("manifests").list().await?;
            listed.extend(self.0.folder(format!("{SPARE}manifests")).list().await?);
            let newest = listed.iter().filter_map(|(name, _)| ObjectName::parse(&format!("manifests/{name}"))).max();
            // A folder's listing is not atomic, so it can miss both the old manifest and the new one.
            let Some(newest) = newest else { continue };
            result = self.read_manifest(newest).await.map(Some);
            if !matches!(result, Err(BucketError::Missing(_))) {
                break;
            }
        }
        result
    }

    /// Reads both copies of a manifest or a page. If one is damaged, restores it from the other and returns the damage.
    pub async fn mend(&self, name: ObjectName) -> Result<Option<BucketError>, BucketError> {
        let first = name.to_string();
        let second = format!("{SPARE}{name}");
        let (damaged, damage, intact) = match futures::join!(self.read_copy(&first), self.read_copy(&second)) {
            (Ok(_), Ok(_)) => return Ok(None),
            (Err(error), _) | (_, Err(error)) if !error.is_damage() => return Err(error),
            (Err(damage), Err(_)) => return Err(damage),
            (Err(damage), Ok(intact)) => (first, damage, intact),
            (Ok(intact), Err(damage)) => (second, damage, intact),
        };
        self.0.replace(&damaged, intact).await.map(|()| Some(damage))
    }

    /// Decodes the first copy that is intact. If none is, the error is that of the first.
    async fn read<M: Message + Default>(&self, name: ObjectName) -> Result<M, BucketError> {
        let mut damage = None;
        for copy in copies(name) {
            match self.read_copy(&copy).await {
                Ok(data) => {
                    return M::decode(&data[FILE_HEADER_LEN..data.len() - 4]).map_err(|bad| self.corrupt(name, bad));
                }
                Err(error) if error.is_damage() => damage = damage.or(Some(error)),
                Err(error) => return Err(error),
            }
        }
        Err(damage.unwrap_or_else(|| self.missing(name)))
    }

    /// Reads one copy, and verifies its header and its checksum.
    async fn read_copy(&self, copy: &str) -> Result<Bytes, BucketError> {
        let data = self.0.get(copy).await?;
        let corrupt = |what: String| BucketError::Corrupt(self.0.url_of(copy), what);
        FileHeader::parse(FileKind::BucketMetadata, &data).map_err(|bad| corrupt(bad.to_string()))?;
        match data[FILE_HEADER_LEN..].split_last_chunk() {
            Some((message, crc)) if crc32c::crc32c(message) == u32::from_le_bytes(*crc) => Ok(data),
            _ => Err(corrupt("it fails its checksum".to_owned())),
        }
    }
}

/// The names under which an object is stored.
fn copies(name: ObjectName) -> Vec<String> {
    match name {
        ObjectName::Segment(..) => vec![name.to_string()],
        ObjectName::Page(..) | ObjectName::Keys(_) | ObjectName::Manifest(_) => {
            vec![name.to_string(), format!("{SPARE}{name}")]
        }
    }
}

fn parse_copy(copy: &str) -> Option<ObjectName> {
    ObjectName::parse(copy.strip_prefix(SPARE).unwrap_or(copy))
}

fn encode(message: &impl Message) -> Bytes {
    let (header, message) = (FileHeader::current(FileKind::BucketMetadata).encode(), message.encode_to_vec());
    [&header[..], &message, &crc32c::crc32c(&message).to_le_bytes()].concat().into()
}
