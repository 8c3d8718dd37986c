//! Applies committed entries to the state machine.
//!
//! ```text
//!   committed ─► head of the queue ─► old keys to look up? ─ no ─► applied, in the iteration of the commit
//!                      ▲                       └ yes ─► FindKeys … KeysFound ─┐
//!                      └──────────────────────────────────────────────────────┘
//! ```
//! The state machine cannot read the disk and must see entries in log order. So an entry that waits for the key index
//! blocks the entries behind it, but no other partition. Everything that depends on the applied index waits too:
//! answers, reads, checkpoints, the right to serve (F1) and a handoff (H1).

use std::collections::{BTreeSet, VecDeque};

use quorate_consensus::rule::Rule;
use quorate_proto::entry::EntryView;
use quorate_proto::ids::{LogIndex, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Entry, EntryType};

use crate::node::apply::checkpoints::Checkpoints;
use crate::node::apply::key_index::KeyIndexClient;
use crate::node::context::Context;
use crate::node::effect::{KeyLookupId, NodeEffect};
use crate::node::local::LocalReplica;
use crate::partition::{
    Applied, BatchOutcome, KeyIndexResults, KeyLocation, KeyStatus, OffsetsError, OffsetsOutcome, SpilledKeys,
};

/// The outcomes of the requests in one applied entry.
#[derive(Debug, Default)]
pub(crate) struct EntryResult {
    pub(crate) term: Term,
    pub(crate) index: LogIndex,
    /// One for each published batch, in order.
    pub(crate) batch_outcomes: Vec<BatchOutcome>,
    /// One for each resolved key, in order.
    pub(crate) key_outcomes: Vec<KeyStatus>,
    /// One for each operation on offsets, in order.
    pub(crate) offsets_outcomes: Vec<Result<OffsetsOutcome, OffsetsError>>,
}

/// Why an entry is not applied now.
enum ApplyHalt {
    /// The keys at these positions of the key index are needed first.
    NeedsKeys(Vec<KeyLocation>),
    /// The entry can never be applied (M3).
    Failed(String),
}

/// The committed entries that are not applied yet.
#[derive(Debug, Default)]
pub(crate) struct ApplyQueue {
    entries: VecDeque<Entry>,
    bytes: u64,
    /// The lookup that the first entry waits for.
    lookup: Option<KeyLookupId>,
    /// The results of the first entry's lookups so far.
    found: KeyIndexResults,
    /// The positions that those lookups asked for.
    requested: BTreeSet<KeyLocation>,
}

impl ApplyQueue {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn push(&mut self, entries: Vec<Entry>) {
        self.bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.entries.extend(entries);
    }

    /// Discards everything, because a snapshot replaces the state machine.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn awaits(&self, lookup: KeyLookupId) -> bool {
        self.lookup == Some(lookup)
    }

    /// The key index answered the lookup that the queue [awaits](Self::awaits).
    pub(crate) fn on_keys_found(&mut self, found: KeyIndexResults) {
        self.lookup = None;
        self.found.extend(found);
    }

    /// Applies entries until the queue is empty or blocked, and hands their records to storage. Returns one result per
    /// applied entry, or `None` if the queue was already blocked or the replica had failed.
    pub(crate) fn apply(
        &mut self,
        checkpoints: &mut Checkpoints,
        key_index: &mut KeyIndexClient,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) -> Option<Vec<EntryResult>> {
        if local.failure().is_some() || self.lookup.is_some() {
            return None;
        }
        let (mut results, mut to_store) = (Vec::new(), Vec::new());
        while let Some(entry) = self.entries.pop_front() {
            self.bytes -= entry.data.len() as u64;
            let (term, index) = (Term(entry.term), LogIndex(entry.index));
            match self.apply_entry(&entry, local, ctx.now) {
                Ok(applied) => {
                    ctx.counters.applied += 1;
                    checkpoints.on_applied(index, entry.data.len());
                    let mut result = EntryResult { term, index, ..EntryResult::default() };
                    if let Some(applied) = applied {
                        (result.batch_outcomes, result.key_outcomes) = (applied.outcomes, applied.key_outcomes);
                        result.offsets_outcomes = applied.offsets_outcomes;
                        if let Some(offset) = applied.recovered_to {
                            let (group, digest) = (local.group(), applied.entry.digest);
                            ctx.out.push(NodeEffect::StartSegmentsAt { group, offset, digest });
                        }
                        if !applied.entry.batches.is_empty() || !applied.entry.keys.is_empty() {
                            to_store.push(applied.entry);
                        }
                    }
                    results.push(result);
                    continue;
                }
                Err(ApplyHalt::NeedsKeys(locations))
                    if locations.iter().any(|place| self.requested.contains(place)) =>
                {
                    local.fail("the key index lacks a block that this replica needs".to_owned());
                }
                Err(ApplyHalt::NeedsKeys(locations)) => {
                    self.bytes += entry.data.len() as u64;
                    self.entries.push_front(entry);
                    self.requested.extend(locations.iter().copied());
                    self.lookup = Some(key_index.look_up(local.group(), locations, ctx));
                }
                // Skipping the entry would diverge from the other replicas (M3).
                Err(ApplyHalt::Failed(reason)) => local.fail(reason),
            }
            break;
        }
        if !to_store.is_empty() {
            ctx.out.push(NodeEffect::Append { group: local.group(), entries: to_store });
        }
        Some(results)
    }

    /// Returns `None` for a no-op or a membership change.
    fn apply_entry(
        &mut self,
        entry: &Entry,
        local: &mut LocalReplica,
        now: BootTime,
    ) -> Result<Option<Applied>, ApplyHalt> {
        let (index, term) = (LogIndex(entry.index), Term(entry.term));
        let state = local.state_machine_mut();
        if entry.get_entry_type() != EntryType::EntryNormal || entry.data.is_empty() {
            state.apply_empty(index, term).map_err(|error| ApplyHalt::Failed(error.to_string()))?;
            if entry.data.is_empty() {
                local.election_timings().on_noop_applied(term, now);
            }
            return Ok(None);
        }
        let view =
            EntryView::parse(entry.data.clone()).map_err(|error| ApplyHalt::Failed(format!("{index}: {error}")))?;
        let old_keys = if Rule::KeyIndexLookup.is_enforced() {
            state.lookup_keys(&view, &self.found).map_err(ApplyHalt::NeedsKeys)?
        } else {
            SpilledKeys::default()
        };
        let applied = state.apply_with_keys(index, term, &view, &old_keys);
        let applied = applied.map_err(|error| ApplyHalt::Failed(error.to_string()))?;
        self.found.clear();
        self.requested.clear();
        local.on_log_time_advanced(now);
        // Without a leader, this is the replay after a restart.
        if !applied.entry.batches.is_empty() && local.raft().leader().is_some() {
            local.election_timings().on_record_applied(index, now);
        }
        Ok(Some(applied))
    }
}
