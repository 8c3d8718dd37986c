//! The objects of tiered storage: their IDs, and their names within a partition's folder (protocol T2).

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use crate::groups::{GroupName, OffsetSet};
use crate::hash::KeyHash;
use crate::ids::{Offset, Term, TopicId};
use crate::internal::{CommittedOffset, Extent, Manifest, VoidKeys};
use crate::time::LogTime;
use crate::v1::{TieringStatus, TopicRecovery};

/// A recovered partition ends at this offset at most. Kafka's offsets are signed, and the partition must be able to grow.
pub const RECOVERED_END_MAX: u64 = 1 << 62;

/// A recovery whose clock is behind its source's skips this many offsets after the last known one (protocol T5). At a
/// million records per second, the source would have needed 71 minutes without writing a manifest to get there.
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
    /// A part of a recovered key window, with its number (protocol T6).
    Keys(u64),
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
            Self::Keys(sequence) => JobId { term: Term::ZERO, sequence },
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
            ("keys", &[0, number]) => Self::Keys(number),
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
            Self::Keys(_) => f.write_str("keys/"),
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

    /// The offsets that it covers.
    #[must_use]
    pub fn offsets(&self) -> std::ops::Range<Offset> {
        Offset(self.base)..Offset(self.end)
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

    /// The offset of the first record that is published after a recovery from this manifest: the time of the recovery,
    /// in microseconds since 1970. No partition sustains a million records per second, so neither the source nor an
    /// earlier recovery from it has reached that offset (protocol T5).
    #[must_use]
    pub fn resume_offset(&self) -> Offset {
        let known_end = self.end.max(self.high_watermark);
        let by_clock = u64::try_from(self.recovered_at_us).ok().filter(|offset| *offset > known_end);
        Offset(by_clock.unwrap_or(known_end.saturating_add(RECOVERY_GAP)))
    }

    /// The numbers of the key objects. They start at the time of the recovery, so two attempts use different ones.
    #[must_use]
    pub fn key_object_numbers(&self) -> Range<u64> {
        let first = self.recovered_at_us.unsigned_abs();
        first..first + u64::from(self.key_objects)
    }

    /// A recovery restores the keys of all recovered records and voids after this log time. Zero if it restores all.
    #[must_use]
    pub fn keys_complete_since(&self) -> LogTime {
        let deleted_through = match self.extents.first() {
            Some(first) if first.base > 0 => first.first_time_us,
            None if self.end > 0 => self.written_at_us,
            _ => 0,
        };
        let dropped_through = self.voids.as_ref().map_or(0, |voids| voids.dropped_through_us);
        LogTime(self.keys_evicted_through_us.max(deleted_through).max(dropped_through))
    }

    /// The records that a recovery delivers to this group again, because their dead letters were unsettled (protocol
    /// T6). Dead letters of records that are not in the bucket are left out.
    #[must_use]
    pub fn redelivered(&self, group: &CommittedOffset) -> OffsetSet {
        let mut offsets = OffsetSet::from_wire(&group.dead_lettered);
        offsets.remove_range(Offset::ZERO..Offset(self.low_watermark));
        offsets.remove_range(Offset(self.end)..Offset(u64::MAX));
        OffsetSet::from_wire(&self.gaps).ranges().for_each(|gap| offsets.remove_range(gap));
        offsets
    }

    /// The manifest for a `tiering` entry. The voids follow in the key objects, because they may not fit.
    #[must_use]
    pub fn without_voids(self) -> Self {
        let voids = self.voids.as_ref();
        let voids = voids.map(|voids| VoidKeys { dropped_through_us: voids.dropped_through_us, ..VoidKeys::default() });
        Self { voids, ..self }
    }
}

impl VoidKeys {
    /// The keys with their log times, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (KeyHash, LogTime)> + '_ {
        let hashes = self.hashes.as_chunks().0.iter().map(|bytes| KeyHash(u128::from_le_bytes(*bytes)));
        hashes.zip(self.times_us.iter().copied().map(LogTime))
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
    fn a_later_recovery_starts_above_the_source_and_above_every_earlier_recovery() {
        const NOW: i64 = 1_800_000_000_000_000;
        let resume = |high_watermark, recovered_at_us| {
            Manifest { high_watermark, recovered_at_us, ..Manifest::default() }.resume_offset().get()
        };
        let first = resume(50, NOW);
        let a_minute_later = NOW + 60_000_000;
        assert!(first > 50 + RECOVERY_GAP);
        assert!(resume(50, a_minute_later) > first + 50_000_000, "from the same source");
        assert!(resume(first + 7, a_minute_later) > first + 50_000_000, "from the first recovery");
        assert_eq!(resume(first + 7, NOW - 1), first + 7 + RECOVERY_GAP, "with a clock that is behind");
    }

    #[test]
    fn only_the_names_that_quorate_writes_are_parsed() {
        let job = JobId { term: Term(3), sequence: 12 };
        let data = [ObjectName::Segment(Offset(7), job), ObjectName::Page(Offset(0), job)];
        for name in data.into_iter().chain([ObjectName::Keys(4), ObjectName::RECOVERY]) {
            assert_eq!(ObjectName::parse(&name.to_string()), Some(name));
        }
        assert_eq!(ObjectName::Segment(Offset(7), job).to_string(), "segments/00000000000000000007-3-12");
        for other in ["", "segments/7-3-12", "manifests/3-12.bak", "manifests/+3-12", "notes/3-12"] {
            assert_eq!(ObjectName::parse(other), None, "{other}");
        }
    }
}
