//! The folders of a partition: its own, one per generation, and one for an incoming snapshot.

use std::path::{Path, PathBuf};

use quorate_proto::ids::GroupId;

/// The folder of a snapshot on its way in.
pub(super) const INCOMING: &str = "incoming";
/// The file in it that says whose snapshot it is.
pub(super) const TRANSFER: &str = "TRANSFER";

/// The folder of a group.
pub(super) fn group_dir(partitions: &Path, group: GroupId) -> PathBuf {
    partitions.join(group.get().to_string())
}

/// The folder of one generation of its files.
pub(super) fn generation_dir(group_dir: &Path, generation: u64) -> PathBuf {
    group_dir.join(format!("{generation:020}"))
}

/// Index of the snapshot that a transfer in this folder is of.
pub(super) fn incoming_index(dir: &Path) -> Option<u64> {
    std::fs::read_to_string(dir.join(TRANSFER)).ok()?.split(' ').rev().nth(1)?.parse().ok()
}
