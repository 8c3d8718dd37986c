//! The bounded history of deliveries, acknowledgements, failures and resets, from which a record is traced.
//!
//! Each group has one open slice, in which its deliveries and acknowledgements of one second are merged into ranges. So
//! the history grows with time and not with the number of records. Any other event closes the slice first, which keeps
//! the events of each record in order. Closed slices are kept encoded, and the oldest are evicted beyond a size limit.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_proto::groups::{GroupName, OffsetSet, TRACE_EVENTS_MAX, TRACE_HISTORY_DEFAULT};
use quorate_proto::ids::Offset;
use quorate_proto::internal::{HistoryEvent, HistorySlice, OffsetsState};
use quorate_proto::time::LogTime;
use quorate_proto::v1::{TraceEvent, TraceEventKind};

/// A slice is closed after this much log time.
const SLICE_DURATION: Duration = Duration::from_secs(1);
/// A slice is closed once it has this many ranges.
const SLICE_RANGES_MAX: usize = 1_024;

/// Something that happened to a set of records.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Event {
    pub(super) kind: TraceEventKind,
    pub(super) offsets: OffsetSet,
    pub(super) attempt: u32,
    pub(super) reason: String,
    /// For a seek or a reset: the committed offset before and after.
    pub(super) moved: (Option<Offset>, Option<Offset>),
}

impl Event {
    pub(super) fn new(kind: TraceEventKind, range: Range<Offset>) -> Self {
        let mut offsets = OffsetSet::default();
        offsets.insert_range(range);
        Self::of(kind, offsets)
    }

    pub(super) fn of(kind: TraceEventKind, offsets: OffsetSet) -> Self {
        Self { kind, offsets, attempt: 0, reason: String::new(), moved: (None, None) }
    }

    fn is_mergeable(&self) -> bool {
        matches!(self.kind, TraceEventKind::Delivered | TraceEventKind::Acked | TraceEventKind::Committed)
    }
}

/// Merged events, with the times of the first and the last in microseconds since the start of their slice.
#[derive(Clone, Debug, PartialEq)]
struct TimedEvent {
    event: Event,
    earliest_us: u32,
    latest_us: u32,
}

/// Consecutive events of one group and one actor.
#[derive(Clone, Debug, PartialEq)]
struct OpenSlice {
    actor: String,
    start: LogTime,
    /// By kind and attempt, which is the order in which they happen to a record.
    events: BTreeMap<(TraceEventKind, u32), TimedEvent>,
}

impl OpenSlice {
    fn accepts(&self, actor: &str, event: &Event, now: LogTime) -> bool {
        let ranges: usize = self.events.values().map(|timed| timed.event.offsets.range_count()).sum();
        event.is_mergeable()
            && self.actor == actor
            && now.since(self.start) < SLICE_DURATION
            && ranges < SLICE_RANGES_MAX
    }

    fn add(&mut self, event: Event, now: LogTime) {
        let at = u32::try_from(now.since(self.start).as_micros()).expect("a slice lasts one second");
        let key = (event.kind, event.attempt);
        if let Some(timed) = self.events.get_mut(&key) {
            event.offsets.ranges().for_each(|range| timed.event.offsets.insert_range(range));
            timed.latest_us = at;
        } else {
            self.events.insert(key, TimedEvent { event, earliest_us: at, latest_us: at });
        }
    }

    fn to_wire(&self, group: &GroupName) -> HistorySlice {
        let event = |TimedEvent { event, earliest_us, latest_us }: &TimedEvent| HistoryEvent {
            kind: event.kind.into(),
            earliest_us: *earliest_us,
            latest_us: *latest_us,
            offsets: event.offsets.to_wire(),
            attempt: event.attempt,
            reason: event.reason.clone(),
            from_offset: event.moved.0.map(Offset::get),
            to_offset: event.moved.1.map(Offset::get),
        };
        let events = self.events.values().map(event).collect();
        HistorySlice { group: group.to_string(), actor: self.actor.clone(), start_us: self.start.0, events }
    }

    /// An open slice has only mergeable events.
    fn from_wire(slice: HistorySlice) -> Option<(GroupName, Self)> {
        let timed = |raw: &HistoryEvent| {
            let event = Event { attempt: raw.attempt, ..Event::of(raw.kind(), OffsetSet::from_wire(&raw.offsets)) };
            ((event.kind, event.attempt), TimedEvent { event, earliest_us: raw.earliest_us, latest_us: raw.latest_us })
        };
        let events = slice.events.iter().map(timed).collect();
        let open = Self { actor: slice.actor, start: LogTime(slice.start_us), events };
        Some((GroupName::parse_or_cursor(&slice.group).ok()?, open))
    }
}

/// An encoded [`HistorySlice`], with what is needed to skip or evict it without decoding.
#[derive(Clone, Debug, PartialEq)]
struct ClosedSlice {
    encoded: Bytes,
    /// Covers all its records.
    offsets: Range<u64>,
    latest: LogTime,
}

impl ClosedSlice {
    fn new(slice: &HistorySlice) -> Self {
        let ranges = || slice.events.iter().flat_map(|event| &event.offsets);
        let start = ranges().map(|range| range.start).min().unwrap_or_default();
        let end = ranges().map(|range| range.end).max().unwrap_or_default();
        let latest_us = slice.events.iter().map(|event| event.latest_us).max().unwrap_or_default();
        let latest = LogTime(slice.start_us.saturating_add(latest_us.into()));
        Self { encoded: slice.encode_to_vec().into(), offsets: start..end, latest }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct History {
    /// Oldest first.
    closed: VecDeque<ClosedSlice>,
    /// The encoded size of `closed`.
    bytes: u64,
    open: BTreeMap<GroupName, OpenSlice>,
    /// The limit on `bytes`, unless it is the default.
    limit: Option<u64>,
    evicted_through: LogTime,
}

impl History {
    /// Records an event of `group`. `now` never decreases.
    pub(super) fn record(&mut self, group: &GroupName, actor: &str, event: Event, now: LogTime) {
        if event.offsets.is_empty() {
            return;
        }
        if self.open.get(group).is_some_and(|slice| !slice.accepts(actor, &event, now)) {
            self.close(group);
        }
        let stays_open = event.is_mergeable() && self.limit() > 0;
        let new_slice = || OpenSlice { actor: actor.to_owned(), start: now, events: BTreeMap::new() };
        self.open.entry(group.clone()).or_insert_with(new_slice).add(event, now);
        if !stays_open {
            self.close(group);
        }
    }

    fn close(&mut self, group: &GroupName) {
        if let Some(slice) = self.open.remove(group) {
            self.push(ClosedSlice::new(&slice.to_wire(group)));
            self.evict();
        }
    }

    fn push(&mut self, slice: ClosedSlice) {
        self.bytes += slice.encoded.len() as u64;
        self.closed.push_back(slice);
    }

    fn evict(&mut self) {
        while self.bytes > self.limit() {
            let Some(slice) = self.closed.pop_front() else { break };
            self.bytes -= slice.encoded.len() as u64;
            self.evicted_through = self.evicted_through.max(slice.latest);
        }
    }

    /// The events before this time are lost.
    pub(super) fn start_at(&mut self, time: LogTime) {
        self.evicted_through = self.evicted_through.max(time);
    }

    pub(super) fn limit(&self) -> u64 {
        self.limit.unwrap_or(TRACE_HISTORY_DEFAULT)
    }

    pub(super) fn set_limit(&mut self, bytes: u64) {
        self.limit = Some(bytes);
        for group in self.open.keys().cloned().collect::<Vec<_>>() {
            self.close(&group);
        }
        self.evict();
    }

    /// No event after this time is missing. Zero if none was ever evicted.
    pub(super) fn complete_since(&self, now: LogTime) -> LogTime {
        if self.limit() == 0 {
            now
        } else {
            self.evicted_through
        }
    }

    /// The events of one record, by group and oldest first.
    pub(super) fn events_of(&self, offset: Offset) -> BTreeMap<String, Vec<TraceEvent>> {
        let offset = offset.get();
        let closed = self.closed.iter().filter(|slice| slice.offsets.contains(&offset));
        let closed = closed.map(|slice| HistorySlice::decode(&*slice.encoded).expect("this module encoded it"));
        let mut groups = BTreeMap::<String, VecDeque<TraceEvent>>::new();
        for slice in closed.chain(self.open.iter().map(|(group, slice)| slice.to_wire(group))) {
            for event in slice.events {
                if !event.offsets.iter().any(|range| (range.start..range.end).contains(&offset)) {
                    continue;
                }
                let events = groups.entry(slice.group.clone()).or_default();
                if events.len() == TRACE_EVENTS_MAX {
                    events.pop_front();
                }
                // A merged event may have begun with other records, before this record's previous event.
                let previous_us = events.back().map_or(i64::MIN, |previous| previous.earliest_us);
                events.push_back(TraceEvent {
                    kind: event.kind,
                    earliest_us: slice.start_us.saturating_add(event.earliest_us.into()).max(previous_us),
                    latest_us: slice.start_us.saturating_add(event.latest_us.into()),
                    actor: slice.actor.clone(),
                    attempt: event.attempt,
                    reason: event.reason,
                    from_offset: event.from_offset,
                    to_offset: event.to_offset,
                });
            }
        }
        groups.into_iter().map(|(group, events)| (group, events.into())).collect()
    }

    /// The history's part of a checkpoint.
    pub(super) fn to_wire(&self) -> OffsetsState {
        OffsetsState {
            groups: Vec::new(),
            dead_lettered: Vec::new(),
            history: self.closed.iter().map(|slice| slice.encoded.clone()).collect(),
            open_slices: self.open.iter().map(|(group, slice)| slice.to_wire(group)).collect(),
            history_bytes: self.limit,
            history_evicted_through_us: self.evicted_through.0,
        }
    }

    pub(super) fn from_wire(state: OffsetsState) -> Option<Self> {
        let mut history = Self {
            open: state.open_slices.into_iter().map(OpenSlice::from_wire).collect::<Option<_>>()?,
            limit: state.history_bytes,
            evicted_through: LogTime(state.history_evicted_through_us),
            ..Self::default()
        };
        for encoded in state.history {
            history.push(ClosedSlice::new(&HistorySlice::decode(encoded).ok()?));
        }
        Some(history)
    }
}
