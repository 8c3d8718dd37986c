//! Recovers the state of every group when the log is opened.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protobuf::Message;
use quorate_consensus::replica::{recover_log, META_KEY};
use quorate_proto::ids::{LogIndex, RaftGroupId, Term};
use raft::eraftpb::{Entry, HardState};
use raft_engine::env::FileSystem;
use raft_engine::{Command, Engine, Error, LogBatch, MessageExt};

use super::locate::{read_if_cached, RecordPosition};
use super::RecoveredGroup;

/// Key of the hard state.
pub(super) const HARD_STATE: &str = "hard_state";
/// The group that holds the log's own keys. The directory never assigns ID 0.
pub(super) const META_GROUP: u64 = 0;
/// Key of the flush number.
pub(super) const FLUSHES: &str = "flushes";
/// Attempts per fetch. In raft-engine 0.4.2, a fetch fails if a purge moves the entries concurrently.
const FETCH_TRIES: usize = 3;

/// Tells raft-engine how to get an entry's index.
pub(super) struct RaftEntry;

impl MessageExt for RaftEntry {
    type Entry = Entry;
    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// The number of the latest flush in the log, or 0 for an empty log.
pub(super) fn flushes<F: FileSystem>(engine: &Engine<F>) -> u64 {
    let stored = engine.get(META_GROUP, FLUSHES.as_bytes());
    stored.and_then(|value| Some(u64::from_be_bytes(value.try_into().ok()?))).unwrap_or(0)
}

/// Reads the entries and keys of every group.
pub(super) fn groups<F: FileSystem>(engine: &Engine<F>) -> Result<BTreeMap<RaftGroupId, RecoveredGroup>, String> {
    let of = |id| move |reason| format!("{}: {reason}", RaftGroupId(id));
    let mut ids = engine.raft_groups();
    ids.sort_unstable();
    let mut groups = BTreeMap::new();
    for id in ids.into_iter().filter(|&id| id != META_GROUP) {
        groups.insert(RaftGroupId(id), without_entries(engine, id).map_err(of(id))?);
    }
    read_in_file_order(engine, &mut groups);
    for (RaftGroupId(id), group) in &mut groups {
        read_remaining(engine, *id, group).map_err(of(*id))?;
    }
    Ok(groups)
}

/// The group's compaction point, according to its metadata.
fn compaction_point(group: &RecoveredGroup) -> (LogIndex, Term) {
    let meta = group.kv.get(META_KEY).and_then(|meta| recover_log(meta, None, Vec::new()).ok());
    meta.map_or((LogIndex(0), Term::ZERO), |restored| restored.compacted)
}

/// The first and last index of the group's entries that have not been read yet.
fn unread<F: FileSystem>(engine: &Engine<F>, id: u64, group: &RecoveredGroup) -> Option<(u64, u64)> {
    let (next, last) = (engine.first_index(id)? + group.entries.len() as u64, engine.last_index(id)?);
    (next <= last).then_some((next, last))
}

/// Reads the entries of all groups in one pass over the files. raft-engine reads and verifies a whole record for each
/// entry and caches only the last one, so reading group by group would load each record once per group. A group stops
/// at its first unreadable entry.
fn read_in_file_order<F: FileSystem>(engine: &Engine<F>, groups: &mut BTreeMap<RaftGroupId, RecoveredGroup>) {
    // Groups, ordered by the position of their next entry. `None` means that it is not known yet.
    let mut waiting: BTreeSet<(Option<RecordPosition>, RaftGroupId)> = groups.keys().map(|id| (None, *id)).collect();
    while let Some((mut due, id)) = waiting.pop_first() {
        let group = groups.get_mut(&id).expect("only known groups are queued");
        while let Some((next, _)) = unread(engine, id.get(), group) {
            let read = || engine.get_entry::<RaftEntry>(id.get(), next);
            match if due.take().is_some() { Ok(read()) } else { read_if_cached(read) } {
                Ok(Ok(Some(entry))) => group.entries.push(entry),
                Ok(_) => break,
                Err(place) => {
                    waiting.insert((Some(place), id));
                    break;
                }
            }
        }
    }
}

fn without_entries<F: FileSystem>(engine: &Engine<F>, id: u64) -> Result<RecoveredGroup, String> {
    let mut group = RecoveredGroup::default();
    engine
        .scan_raw_messages(id, None, None, false, |key, value| {
            group.kv.insert(String::from_utf8_lossy(key).into_owned(), Bytes::copy_from_slice(value));
            true
        })
        .map_err(|error| error.to_string())?;
    if let Some(value) = group.kv.remove(HARD_STATE) {
        group.hard_state = Some(HardState::parse_from_bytes(&value).map_err(|error| format!("hard state: {error}"))?);
    }
    // raft-engine rewrites entries but not the commands that compact or replace them. Once such a command has been
    // purged, the rewritten entries reappear. The next append would then leave a gap, which panics.
    let (start, _) = compaction_point(&group);
    if engine.first_index(id).is_some_and(|first| LogIndex(first) <= start) {
        compact(engine, id, start.next().get())?;
    }
    Ok(group)
}

/// Reads the entries that the single pass could not, or records the damage.
fn read_remaining<F: FileSystem>(engine: &Engine<F>, id: u64, group: &mut RecoveredGroup) -> Result<(), String> {
    if let Some((first, last)) = unread(engine, id, group) {
        match fetch(engine, id, first, last + 1, None) {
            Ok(entries) => group.entries.extend(entries),
            // Only this group is affected; the others recover.
            Err(error @ Error::Corruption(_)) => {
                tracing::error!(group = id, %error, "write-ahead log: entries are damaged");
                group.entries.clear();
                group.damage = Some(format!("its log is damaged between {first} and {last}: {error}"));
            }
            Err(error) => return Err(error.to_string()),
        }
    }
    // Terms never decrease within a log, so these entries were replaced before the compaction point was reached.
    if group.entries.first().is_some_and(|first| Term(first.term) < compaction_point(group).1) {
        compact(engine, id, u64::MAX)?;
        group.entries.clear();
    }
    Ok(())
}

/// Removes the group's entries before `index`.
fn compact<F: FileSystem>(engine: &Engine<F>, id: u64, index: u64) -> Result<(), String> {
    let mut batch = LogBatch::default();
    batch.add_command(id, Command::Compact { index });
    engine.write(&mut batch, false).map(drop).map_err(|error| error.to_string())
}

/// Reads entries `from..to`, up to `max_bytes` but at least one.
pub(super) fn fetch<F: FileSystem>(
    engine: &Engine<F>,
    group: u64,
    from: u64,
    to: u64,
    max_bytes: Option<usize>,
) -> Result<Vec<Entry>, Error> {
    let mut tries = 0;
    loop {
        tries += 1;
        let mut entries = Vec::new();
        match engine.fetch_entries_to::<RaftEntry>(group, from, to, max_bytes, &mut entries) {
            Ok(_) => return Ok(entries),
            Err(Error::Corruption(_)) if tries < FETCH_TRIES => {}
            Err(error) => return Err(error),
        }
    }
}
