//! The group's metadata record in the WAL, and the initial state of a new replica.
//!
//! The record is the key-value pair [`META_KEY`]. It is written atomically with the compaction or snapshot that it
//! describes.
//!
//! ```text
//! "raft" → start index u64 BE | start term u64 BE | applied u64 BE | ConfState (protobuf)
//! ```
//!
//! The log begins after *start*. *applied* is the index of the state machine's checkpoint. The membership is the one at
//! *applied*, so a replay from there applies each configuration entry exactly once.

use bytes::{BufMut, Bytes, BytesMut};
use protobuf::Message as _;
use quorate_proto::ids::{LogIndex, ReplicaId, Term};
use raft::eraftpb::{ConfState, Entry, HardState};

use crate::effect::RecoveredLog;
use crate::replica::config::Quarantine;

/// The key of the metadata record.
pub const META_KEY: &str = "raft";

/// A new group's log starts after this index, so a new learner always needs a snapshot, which brings it the membership.
pub const BOOTSTRAP_INDEX: LogIndex = LogIndex(5);
/// Term of the bootstrap position.
pub const BOOTSTRAP_TERM: Term = Term(1);

/// The state of a replica of a new group: an empty log after [`BOOTSTRAP_INDEX`], with all members as voters. It is the
/// same on every member.
#[must_use]
pub fn bootstrap(members: &[ReplicaId]) -> RecoveredLog {
    let hard_state = HardState { term: BOOTSTRAP_TERM.0, commit: BOOTSTRAP_INDEX.0, ..Default::default() };
    let mut voters: Vec<u64> = members.iter().map(|m| m.0).collect();
    voters.sort_unstable();
    voters.dedup();
    let mut conf_state = ConfState::default();
    conf_state.set_voters(voters);
    RecoveredLog {
        hard_state,
        conf_state,
        compacted: (BOOTSTRAP_INDEX, BOOTSTRAP_TERM),
        entries: Vec::new(),
        applied: BOOTSTRAP_INDEX,
    }
}

/// The state of a new learner (M1): no log and no membership. It does not vote, and waits for a snapshot.
#[must_use]
pub fn empty_learner() -> RecoveredLog {
    let hard_state = HardState { term: BOOTSTRAP_TERM.0, ..Default::default() };
    RecoveredLog { hard_state, ..RecoveredLog::default() }
}

/// Encodes the value of [`META_KEY`].
#[must_use]
pub fn encode_meta(start: (LogIndex, Term), applied: LogIndex, conf_state: &ConfState) -> Bytes {
    let conf = conf_state.write_to_bytes().expect("a ConfState in memory always encodes");
    let mut out = BytesMut::with_capacity(24 + conf.len());
    out.put_u64(start.0 .0);
    out.put_u64(start.1 .0);
    out.put_u64(applied.0);
    out.put_slice(&conf);
    out.freeze()
}

/// Assembles a group's state from what the WAL recovered. Compaction is lazy, so `entries` may begin before the start
/// of the log; those entries are dropped.
///
/// # Errors
/// [`Quarantine`] if the metadata record cannot be decoded.
pub fn recover_log(
    meta: &[u8],
    hard_state: Option<HardState>,
    mut entries: Vec<Entry>,
) -> Result<RecoveredLog, Quarantine> {
    let read_u64 = |at: usize| -> Result<u64, Quarantine> {
        let bytes = meta.get(at..at + 8).ok_or_else(|| Quarantine::new("the Raft metadata record is too short"))?;
        Ok(u64::from_be_bytes(bytes.try_into().expect("eight bytes were taken")))
    };
    let (start, term, applied) = (read_u64(0)?, read_u64(8)?, read_u64(16)?);
    let conf_state = ConfState::parse_from_bytes(&meta[24..])
        .map_err(|e| Quarantine::new(format!("the Raft metadata record has no valid membership: {e}")))?;
    entries.retain(|e| e.index > start);
    Ok(RecoveredLog {
        hard_state: hard_state.unwrap_or_default(),
        conf_state,
        compacted: (LogIndex(start), Term(term)),
        entries,
        applied: LogIndex(applied),
    })
}
