//! The objects of tiered storage: their IDs, and their names within a partition's folder (protocol T2).

use std::fmt;
use std::time::Duration;

use crate::groups::{GroupName, OffsetSet};
use crate::ids::{Offset, Term, TopicId};
use crate::internal::{Extent, Manifest};
use crate::time::LogTime;
use crate::v1::{TieringStatus, TopicRecovery};

/// A recovered partition ends at this offset at most. Kafka's offsets are signed, and the partition must be able to grow.
pub const RECOVERED_END_MAX: u64 = 1 << 62;

/// A recovery skips this many offsets after the last one that the manifest knows of (protocol T5). At a million records
/// per second, the lost cluster would have needed 71 minutes without writing a manifest to reach the new offsets.
pub const RECOVERY_GAP: u64 = 1 << 32;

/// What distinguishes the creation of a topic from the bucket (protocol T5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The origin ID of the topic that was copied.
    pub origin: TopicId,
    /// The consumer groups that have offsets in it.
    pub groups: Vec<GroupName>,
}

impl Recovery {
    /// `None` if the origin ID or a group's name is invalid.
    #[must_use]
    pub fn from_wire(raw: &TopicRecovery) -> Option<Self> {
        let groups = raw.groups.iter().map(|name| name.parse().ok()).collect::<Option<_>>()?;
        Some(Self { origin: TopicId::from_slice(&raw.origin_id)?, groups })
    }

    /// The message, for the new topic with this ID.
    #[must_use]
    pub fn to_wire(&self, topic: TopicId) -> TopicRecovery {
        TopicRecovery {
            topic_id: topic.to_bytes().to_vec().into(),
            groups: self.groups.iter().map(ToString::to_string).collect(),
            origin_id: self.origin.to_bytes().to_vec().into(),
        }
    }
}

/// Identifies a leader's job on the object store, and the object that it writes. A term has one leader, which numbers
/// its jobs, so no ID occurs twice in a partition. Objects that a recovery has copied have term 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId {
    /// The leader's term.
    pub term: Term,
    /// The job's number within that term.
    pub sequence: u64,
}

/// The name of an object, relative to its partition's folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ObjectName {
    /// Entries from this offset on, followed by their index.
    Segment(Offset, JobId),
    /// A list of segments that starts at this offset.
    Page(Offset, JobId),
    /// A description of the partition. The one with the highest ID is the current one.
    Manifest(JobId),
}

impl ObjectName {
    /// The manifest from which a recovered partition starts (protocol T5).
    pub const RECOVERY: Self = Self::Manifest(JobId { term: Term::ZERO, sequence: 0 });

    /// The job that wrote the object.
    #[must_use]
    pub fn job(self) -> JobId {
        match self {
            Self::Segment(_, job) | Self::Page(_, job) | Self::Manifest(job) => job,
        }
    }

    /// Parses what `Display` writes. `None` for any other text.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (folder, file) = text.split_once('/')?;
        let numbers: Vec<u64> = file.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let job = |term, sequence| JobId { term: Term(term), sequence };
        let name = match (folder, numbers.as_slice()) {
            ("segments", &[base, term, sequence]) => Self::Segment(Offset(base), job(term, sequence)),
            ("pages", &[base, term, sequence]) => Self::Page(Offset(base), job(term, sequence)),
            ("manifests", &[term, sequence]) => Self::Manifest(job(term, sequence)),
            _ => return None,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Segment(base, _) => write!(f, "segments/{:020}-", base.get()),
            Self::Page(base, _) => write!(f, "pages/{:020}-", base.get()),
            Self::Manifest(_) => f.write_str("manifests/"),
        }?;
        write!(f, "{}-{}", self.job().term.get(), self.job().sequence)
    }
}

impl Extent {
    /// The extent of the page that `job` writes for these consecutive segments. `None` if there are none.
    #[must_use]
    pub fn page_of(job: JobId, segments: &[Self]) -> Option<Self> {
        let (first, last) = (segments.first()?, segments.last()?);
        Some(Self {
            term: job.term.get(),
            sequence: job.sequence,
            base: first.base,
            end: last.end,
            bytes: segments.iter().fold(0, |sum, segment| sum.saturating_add(segment.bytes)),
            first_time_us: first.first_time_us,
            last_time_us: last.last_time_us,
            digest: last.digest.clone(),
            page_segments: segments.len().try_into().ok()?,
            ..Self::default()
        })
    }

    /// Whether this is the page of exactly these segments.
    #[must_use]
    pub fn is_page_of(&self, segments: &[Self]) -> bool {
        are_consecutive(segments)
            && !segments.iter().any(Self::is_page)
            && Self::page_of(self.name().job(), segments).as_ref() == Some(self)
    }

    /// Whether the object is a page, not a segment.
    #[must_use]
    pub fn is_page(&self) -> bool {
        self.page_segments > 0
    }

    /// The object's name.
    #[must_use]
    pub fn name(&self) -> ObjectName {
        let name = if self.is_page() { ObjectName::Page } else { ObjectName::Segment };
        name(Offset(self.base), JobId { term: Term(self.term), sequence: self.sequence })
    }

    /// The length of a segment's object, including its index.
    #[must_use]
    pub fn object_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.index_bytes.into())
    }
}

impl Manifest {
    /// Whether the extents and the gaps cover every offset from the low watermark to the end.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let gaps = OffsetSet::from_wire(&self.gaps);
        let skip_gap = |offset| gaps.first_missing_from(Offset(offset)).get();
        let reaches_end = |offset| (offset..=skip_gap(offset)).contains(&self.end);
        let Some((first, last)) = self.extents.first().zip(self.extents.last()) else {
            return reaches_end(self.low_watermark);
        };
        (first.base..first.end).contains(&skip_gap(self.low_watermark))
            && self.extents.iter().all(|extent| extent.base < extent.end)
            && self.extents.windows(2).all(|pair| skip_gap(pair[0].end) == pair[1].base)
            && reaches_end(last.end)
    }

    /// The offset of the first record that is published after a recovery from this manifest.
    #[must_use]
    pub fn resume_offset(&self) -> Offset {
        Offset(self.end.max(self.high_watermark).saturating_add(RECOVERY_GAP))
    }
}

impl TieringStatus {
    /// The age of the oldest record that is not uploaded; zero if there is none.
    #[must_use]
    pub fn upload_lag(&self, now: LogTime) -> Duration {
        now.since(if self.pending_since_us == 0 { now } else { LogTime(self.pending_since_us) })
    }
}

fn are_consecutive(extents: &[Extent]) -> bool {
    extents.iter().all(|extent| extent.base < extent.end) && extents.windows(2).all(|pair| pair[0].end == pair[1].base)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_is_complete_only_if_it_lists_each_hole_as_a_gap() {
        let extents = [(10, 20), (30, 40)].map(|(base, end)| Extent { base, end, ..Extent::default() });
        let gaps = [(5, 10), (20, 30), (40, 50)].map(|(start, end)| crate::v1::OffsetRange { start, end });
        let manifest =
            Manifest { low_watermark: 5, end: 50, extents: extents.into(), gaps: gaps.into(), ..Manifest::default() };
        assert!(manifest.is_complete());
        for index in 0..gaps.len() {
            let mut short = manifest.clone();
            short.gaps[index].end -= 1;
            assert!(!short.is_complete(), "{short:?}");
        }
    }

    #[test]
    fn only_the_names_that_quorate_writes_are_parsed() {
        let job = JobId { term: Term(3), sequence: 12 };
        for name in [ObjectName::Segment(Offset(7), job), ObjectName::Page(Offset(0), job), ObjectName::RECOVERY] {
            assert_eq!(ObjectName::parse(&name.to_string()), Some(name));
        }
        assert_eq!(ObjectName::Segment(Offset(7), job).to_string(), "segments/00000000000000000007-3-12");
        for other in ["", "segments/7-3-12", "manifests/3-12.bak", "manifests/+3-12", "notes/3-12"] {
            assert_eq!(ObjectName::parse(other), None, "{other}");
        }
    }
}
