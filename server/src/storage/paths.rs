//! The folders of a partition: its own, one per generation, and one for an incoming snapshot.

use std::path::{Path, PathBuf};

use quorate_proto::ids::RaftGroupId;

/// The folder of a snapshot that is being received.
pub(super) const INCOMING: &str = "incoming";
/// The file in that folder that identifies the transfer.
pub(super) const TRANSFER: &str = "TRANSFER";

/// The folder of a group.
pub(super) fn group_dir(partitions: &Path, group: RaftGroupId) -> PathBuf {
    partitions.join(group.get().to_string())
}

/// The folder of one generation of a group's files.
pub(super) fn generation_dir(group_dir: &Path, generation: u64) -> PathBuf {
    group_dir.join(format!("{generation:020}"))
}

/// The log index of the snapshot that is being received in `dir`.
pub(super) fn incoming_index(dir: &Path) -> Option<u64> {
    std::fs::read_to_string(dir.join(TRANSFER)).ok()?.split(' ').rev().nth(1)?.parse().ok()
}
