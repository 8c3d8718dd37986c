//! Reads a partition's segments back and recomputes its digest chain (`docs/reference/formats.md`).
//!
//! ```text
//!   segment start   the state machine's digest at this offset: an anchor, so earlier damage hides nothing after it
//!   each entry      check the checksums and offsets, and chain each batch; report a digest at intervals
//!   end             compare with the state machine's digest at this offset
//! ```
//! A replica thus learns whether its disk holds what it applied, even where every checksum matches. Comparing digests
//! at equal offsets shows whether the other replicas applied the same. The page cache is bypassed, and nothing is
//! written.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_node_core::partition::Digest;
use quorate_proto::file_header::FileKind;
use quorate_proto::ids::Offset;
use rustix::fs::{fadvise, Advice};

use crate::storage::checkpoint::{Checkpoint, FileLength, StoredSegment};
use crate::storage::checksums;
use crate::storage::file::{self, FIRST_ENTRY};
use crate::storage::keys::runs::KeyRuns;
use crate::storage::paths::generation_dir;
use crate::storage::segment::frame::{self, Header, HEADER_LEN, ROW_LEN};
use crate::storage::segment::index::{index_path, Index};
use crate::storage::segment::writer::Segment;
use crate::storage::snapshot::parts::SnapshotFile;

/// The segments of a partition, flushed up to the lengths given.
#[derive(Clone, Debug)]
pub struct FlushedFiles {
    pub(crate) dir: PathBuf,
    pub(crate) segments: Vec<StoredSegment>,
    /// The key run files.
    pub(crate) runs: Vec<FileLength>,
    /// Offset after the last record.
    pub next: Offset,
    /// The digest at `next`, as the state machine computed it. `None` if unknown.
    pub digest: Option<Digest>,
}

/// The range to verify, and how often to report a digest.
#[derive(Clone, Copy, Debug)]
pub struct VerifyRange {
    /// The first offset. Reading starts at the beginning of the segment that holds it.
    pub from: Offset,
    /// Offset after the last one.
    pub to: Offset,
    /// A digest is reported at each batch end that reaches or passes a multiple of this. 0 = only at `from` and `to`.
    pub digest_interval: u64,
}

/// The digest at the end of a batch, computed from the data on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestPoint {
    /// Offset after the batch.
    pub offset: Offset,
    /// The digest.
    pub digest: Digest,
}

/// A range of records that is damaged or missing on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The first offset that may be affected.
    pub from: Offset,
    /// Offset after the last one.
    pub to: Offset,
    /// What was found, and in which file.
    pub what: String,
    /// The file does not exist. That is expected if retention has deleted it.
    pub missing: bool,
}

/// A result of verification. They are reported in log order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// A digest to compare.
    Digest(DigestPoint),
    /// A damaged or missing range.
    Fault(Fault),
    /// This many more bytes were read. The receiver may block, to limit the rate.
    Progress(u64),
}

/// Receives the findings. `Break` cancels the verification.
type Report<'a> = dyn FnMut(Finding) -> ControlFlow<()> + 'a;

impl FlushedFiles {
    /// The files that a checkpoint lists, in the folder of its group.
    #[must_use]
    pub fn from_checkpoint(group_dir: &Path, checkpoint: &Checkpoint) -> Self {
        Self {
            dir: generation_dir(group_dir, checkpoint.generation),
            segments: checkpoint.segments.clone(),
            runs: checkpoint.runs.clone(),
            next: checkpoint.next(),
            digest: checkpoint.digest(),
        }
    }

    /// Verifies the key runs. A running node deletes old ones, so there a missing file is not a fault. The callback
    /// gets the bytes read, and may cancel.
    pub fn key_faults(&self, range: &VerifyRange, on_read: &mut dyn FnMut(u64) -> ControlFlow<()>) -> Vec<Fault> {
        let mut faults = Vec::new();
        for run in &self.runs {
            let path = self.dir.join(KeyRuns::name(run.id));
            let missing = !path.exists();
            let mut cancelled = false;
            checksums::drop_page_cache(&path);
            let read = checksums::verify(&path, run.length, &mut |bytes| cancelled |= on_read(bytes).is_break());
            let wrong = read.err().map(|error| error.to_string());
            if let Some(what) = wrong.or_else(|| missing.then(|| format!("{} is missing", path.display()))) {
                let what = format!("idempotency keys: {what}");
                faults.push(Fault { from: range.from, to: range.to, what, missing });
            }
            if cancelled {
                break;
            }
        }
        faults
    }

    /// Every file with its flushed length.
    pub(crate) fn files(&self) -> Vec<SnapshotFile> {
        SnapshotFile::list(&self.dir, &self.segments, &self.runs)
    }

    /// Whether both describe the same generation, not a snapshot that replaced it.
    #[must_use]
    pub fn same_generation(&self, other: &Self) -> bool {
        self.dir == other.dir
    }

    /// The bytes that [`Self::verify`] reads for this range.
    #[must_use]
    pub fn bytes(&self, range: &VerifyRange) -> u64 {
        let concerned = self.ends().filter(|(segment, end)| range.overlaps(Offset(segment.id), *end));
        concerned.map(|(segment, _)| segment.length).sum()
    }

    /// Bytes that [`Self::key_faults`] reads.
    #[must_use]
    pub fn key_bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.length).sum()
    }

    /// Each segment with the offset after its last record.
    fn ends(&self) -> impl Iterator<Item = (&StoredSegment, Offset)> {
        let ends = self.segments.iter().skip(1).map(|next| Offset(next.id)).chain([self.next]);
        self.segments.iter().zip(ends)
    }

    /// Reads the range from disk and reports each finding, until the callback returns `Break`.
    pub fn verify(&self, range: &VerifyRange, report: &mut Report<'_>) -> ControlFlow<()> {
        let mut verifier = Verifier { range: *range, report, chain: None, since: Offset::ZERO };
        let first = self.segments.first().map_or(self.next, |segment| Offset(segment.id));
        if first.min(range.to) > range.from {
            verifier.fault(range.from, first.min(range.to), "no file holds these records".to_owned())?;
        }
        for (segment, end) in self.ends() {
            if range.overlaps(Offset(segment.id), end) {
                verifier.segment(&self.dir, segment, end)?;
            }
        }
        if range.to >= self.next {
            verifier.anchor(self.next, self.digest)?;
            if range.from == self.next && self.next > Offset::ZERO {
                // No record is local, but the replicas can still compare what they have applied.
                verifier.point(self.next, self.next)?;
            }
        }
        ControlFlow::Continue(())
    }
}

impl VerifyRange {
    fn overlaps(&self, base: Offset, end: Offset) -> bool {
        end > self.from && base < self.to
    }

    fn wants_digest(&self, before: Offset, end: Offset) -> bool {
        let passes = || end.get().checked_div(self.digest_interval) > before.get().checked_div(self.digest_interval);
        end >= self.from && end <= self.to && (end == self.from || end == self.to || passes())
    }
}

struct Verifier<'a, 'b> {
    range: VerifyRange,
    report: &'a mut Report<'b>,
    /// The running digest since the last anchor. `None` after damage.
    chain: Option<Digest>,
    /// The offset of the last anchor.
    since: Offset,
}

impl Verifier<'_, '_> {
    fn fault(&mut self, from: Offset, to: Offset, what: String) -> ControlFlow<()> {
        self.chain = None;
        (self.report)(Finding::Fault(Fault { from, to, what, missing: false }))
    }

    /// Compares the running digest with the state machine's digest at `offset`, and continues from the latter.
    fn anchor(&mut self, offset: Offset, known: Option<Digest>) -> ControlFlow<()> {
        if let (Some(found), Some(known)) = (self.chain, known) {
            if found != known {
                let what = "the stored records differ from those that were applied: their digest does not match";
                self.fault(self.since, offset, what.to_owned())?;
            }
        }
        if known.is_some() {
            (self.chain, self.since) = (known, offset);
        }
        ControlFlow::Continue(())
    }

    fn point(&mut self, before: Offset, offset: Offset) -> ControlFlow<()> {
        match self.chain {
            Some(digest) if self.range.wants_digest(before, offset) => {
                (self.report)(Finding::Digest(DigestPoint { offset, digest }))
            }
            _ => ControlFlow::Continue(()),
        }
    }

    fn segment(&mut self, dir: &Path, segment: &StoredSegment, end: Offset) -> ControlFlow<()> {
        let base = Offset(segment.id);
        let path = dir.join(Segment::name(base));
        self.anchor(base, segment.start_digest())?;
        if base == self.range.from {
            self.point(base, base)?;
        }
        let opened = match open(&path) {
            Ok(opened) => opened,
            Err((what, missing)) => {
                self.chain = None;
                return (self.report)(Finding::Fault(Fault { from: base, to: end, what, missing }));
            }
        };
        let (mut position, mut next, mut index) = (FIRST_ENTRY, base, Index::default());
        while position < segment.length {
            if next >= self.range.to && next < end {
                return ControlFlow::Continue(());
            }
            let header = match header(&opened, position, segment.length) {
                Ok(header) => header,
                Err(what) => return self.fault(next, end, describe(&path, position, &what)),
            };
            if header.base != next.get() {
                let what = format!("an entry starts at offset {}, expected {next}", header.base);
                self.fault(next, Offset(header.end), describe(&path, position, &what))?;
            }
            index.add(Offset(header.base), header.time, position);
            if let Err(what) = self.entry(&opened, position, &header)? {
                self.fault(Offset(header.base), Offset(header.end), describe(&path, position, &what))?;
            }
            position += HEADER_LEN as u64 + u64::from(header.body);
            next = Offset(header.end);
        }
        if next != end {
            self.fault(next, end, describe(&path, position, "the segment ends too early"))?;
        }
        // An index that does not match the segment's length is rebuilt. One that matches is trusted, so check it.
        if Index::load(&index_path(&path), segment.length).is_some_and(|stored| stored != index) {
            return self.fault(base, end, format!("{} points to wrong positions", index_path(&path).display()));
        }
        ControlFlow::Continue(())
    }

    /// Verifies an entry, and adds its batches to the running digest.
    fn entry(&mut self, opened: &File, position: u64, header: &Header) -> ControlFlow<(), Result<(), String>> {
        let mut body = vec![0; header.body as usize];
        if let Err(error) = opened.read_exact_at(&mut body, position + HEADER_LEN as u64) {
            return ControlFlow::Continue(Err(unreadable(&error)));
        }
        (self.report)(Finding::Progress((HEADER_LEN + body.len()) as u64))?;
        let rows = match frame::decode_table(header, &body) {
            Ok(rows) => rows,
            Err(what) => return ControlFlow::Continue(Err(what.to_owned())),
        };
        let (mut at, mut before) = (rows.len() * ROW_LEN, Offset(header.base));
        for row in rows {
            if row.base != before.get() || row.end <= row.base {
                return ControlFlow::Continue(Err(format!("a batch starts at offset {}, expected {before}", row.base)));
            }
            let batch = &body[at..at + row.length as usize];
            self.chain = self.chain.map(|digest| digest.chain(batch, &[]));
            self.point(before, Offset(row.end))?;
            (at, before) = (at + batch.len(), Offset(row.end));
        }
        let complete = before.get() == header.end;
        ControlFlow::Continue(if complete { Ok(()) } else { Err("its batches end too early".to_owned()) })
    }
}

/// Opens a segment. The error has a description, and whether the file is missing.
fn open(path: &Path) -> Result<File, (String, bool)> {
    let describe_error =
        |error: io::Error| (format!("{}: {error}", path.display()), error.kind() == io::ErrorKind::NotFound);
    let opened = file::open_shared(path).map_err(describe_error)?;
    // Best effort. If the eviction fails, the page cache is verified instead of the disk.
    let _ = fadvise(&opened, 0, None, Advice::DontNeed);
    file::check_header(&opened, path, FileKind::Segment).map_err(|error| (error.to_string(), false))?;
    Ok(opened)
}

fn header(opened: &File, position: u64, length: u64) -> Result<Header, String> {
    let mut bytes = [0; HEADER_LEN];
    opened.read_exact_at(&mut bytes, position).map_err(|error| unreadable(&error))?;
    let header = frame::decode_header(&bytes)?;
    let fits = position + HEADER_LEN as u64 + u64::from(header.body) <= length;
    fits.then_some(header).ok_or_else(|| "an entry runs past the end".to_owned())
}

fn unreadable(error: &io::Error) -> String {
    format!("it cannot be read: {error}")
}

fn describe(path: &Path, position: u64, what: &str) -> String {
    format!("{} at byte {position}: {what}", path.display())
}
