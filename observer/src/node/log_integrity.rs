//! Checks at startup whether the log can be trusted (protocol B2, M1). A marker file keeps a negative result until the
//! observer has rejoined.
//!
//! ```text
//! <data_dir>/SUSPECT             "suspect: …", "lost: …" or "empty: …"; removed when the observer may vote
//! <data_dir>/FLUSHES             sequence number of the newest flush
//! <data_dir>/set-aside-<n>/      an unreadable log and its snapshots, kept until an operator deletes them
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorate_host::data_dir::{SinceLogCheck, LOG_CHECK_INTERRUPTED};
use quorate_host::wal::Recovered;
use quorate_proto::control::LogIntegrity;
use quorate_proto::ids::{Incarnation, RaftGroupId};

/// Name of the marker file.
const MARKER_FILE: &str = "SUSPECT";
/// Name of the file that counts the flushes.
pub(super) const FLUSHES: &str = "FLUSHES";
/// The folders that are moved aside when the log is unreadable.
const LOG_DIRS: [&str; 2] = ["wal", "directory"];

/// The result of the check, with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IntegrityVerdict {
    pub integrity: LogIntegrity,
    pub reason: String,
}

impl IntegrityVerdict {
    pub(super) fn new(integrity: LogIntegrity, why: impl Into<String>) -> Self {
        Self { integrity, reason: why.into() }
    }
}

/// Checks the recovered log. `before` is the result that an earlier start left in the marker.
pub(super) fn assess(
    before: Option<IntegrityVerdict>,
    recovered: &Recovered,
    since: SinceLogCheck,
) -> IntegrityVerdict {
    let has_log = recovered.groups.get(&RaftGroupId::DIRECTORY).is_some_and(|group| group.hard_state.is_some());
    let missing = recovered.flushes_missing;
    let cut = recovered.tail_truncation.as_ref().filter(|cut| cut.lost_flushed || since != SinceLogCheck::SameBoot);
    let found = if !has_log && missing > 0 {
        Some(IntegrityVerdict::new(
            LogIntegrity::Lost,
            format!("the log is missing, although it had {missing} flushes"),
        ))
    } else if let Some(cut) = cut.filter(|_| has_log) {
        let how =
            if cut.lost_flushed { "flushed records are damaged" } else { "the log was truncated by a power loss" };
        let why =
            format!("{how}: {} bytes of {} after byte {}", cut.dropped_bytes, cut.file.display(), cut.valid_bytes);
        Some(IntegrityVerdict::new(LogIntegrity::Suspect, why))
    } else if missing > 0 {
        Some(IntegrityVerdict::new(LogIntegrity::Suspect, format!("the log's last {missing} flushes are missing")))
    } else if has_log && since == SinceLogCheck::Interrupted {
        Some(IntegrityVerdict::new(LogIntegrity::Suspect, LOG_CHECK_INTERRUPTED))
    } else {
        None
    };
    match (before, found) {
        // Keep the worse result. Later writes do not make a lost log complete.
        (Some(before), found) if before.integrity == LogIntegrity::Lost || found.is_none() => before,
        (Some(before), Some(_)) if before.integrity == LogIntegrity::Empty => IntegrityVerdict::new(
            LogIntegrity::Lost,
            format!("the log was damaged before the observer had caught up: {}", before.reason),
        ),
        (_, Some(found)) => found,
        (None, None) if has_log => IntegrityVerdict::new(LogIntegrity::Intact, String::new()),
        (_, None) => IntegrityVerdict::new(LogIntegrity::Empty, "there is no log on this disk"),
    }
}

/// Reads the marker.
pub(super) fn read_marker(dir: &Path) -> io::Result<Option<IntegrityVerdict>> {
    let text = match fs::read_to_string(dir.join(MARKER_FILE)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let (word, why) = text.split_once(": ").unwrap_or(("suspect", &text));
    let integrity =
        LogIntegrity::ALL.into_iter().find(|integrity| integrity.name() == word && *integrity != LogIntegrity::Intact);
    // Assume the worst if the marker is unreadable.
    Ok(Some(IntegrityVerdict::new(integrity.unwrap_or(LogIntegrity::Lost), why.trim())))
}

/// Writes the marker durably.
pub(super) fn write_marker(dir: &Path, assessed: &IntegrityVerdict) -> io::Result<()> {
    let temp_path = dir.join(format!("{MARKER_FILE}.new"));
    fs::write(&temp_path, format!("{}: {}\n", assessed.integrity.name(), assessed.reason))?;
    File::open(&temp_path)?.sync_all()?;
    fs::rename(&temp_path, dir.join(MARKER_FILE))?;
    File::open(dir)?.sync_all()
}

/// Marks the log as suspect at run time, unless the marker already says something worse.
pub(super) fn mark_suspect(dir: &Path, why: &str) -> io::Result<()> {
    match read_marker(dir)? {
        Some(before) if before.integrity != LogIntegrity::Suspect => Ok(()),
        _ => write_marker(dir, &IntegrityVerdict::new(LogIntegrity::Suspect, why)),
    }
}

/// Removes the marker.
pub(super) fn remove_marker(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(MARKER_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(dir)?.sync_all(),
    }
}

/// Moves the damaged log and its snapshots aside for analysis (B2), and returns the new location.
pub(super) fn quarantine(dir: &Path, incarnation: Incarnation) -> io::Result<PathBuf> {
    let quarantine_dir = dir.join(format!("set-aside-{}", incarnation.get()));
    fs::create_dir_all(&quarantine_dir)?;
    for name in LOG_DIRS {
        match fs::rename(dir.join(name), quarantine_dir.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    File::open(dir)?.sync_all()?;
    Ok(quarantine_dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_host::wal::{RecoveredGroup, TailTruncation};
    use SinceLogCheck::{Interrupted, Rebooted, SameBoot};

    fn log(has_log: bool, missing: u64, cut: Option<bool>) -> Recovered {
        let group = RecoveredGroup { hard_state: has_log.then(Default::default), ..RecoveredGroup::default() };
        let tail_cut =
            cut.map(|lost| TailTruncation { file: "f".into(), valid_bytes: 1, dropped_bytes: 2, lost_flushed: lost });
        let groups = [(RaftGroupId::DIRECTORY, group)].into();
        Recovered { groups, flushes_missing: missing, tail_truncation: tail_cut, ..Recovered::default() }
    }

    fn verdict(before: Option<LogIntegrity>, recovered: &Recovered, since: SinceLogCheck) -> LogIntegrity {
        assess(before.map(|integrity| IntegrityVerdict::new(integrity, "before")), recovered, since).integrity
    }

    #[test]
    fn the_verdict_depends_on_truncation_missing_flushes_and_the_previous_start() {
        assert_eq!(verdict(None, &log(true, 0, None), SameBoot), LogIntegrity::Intact);
        assert_eq!(verdict(None, &log(true, 0, Some(false)), SameBoot), LogIntegrity::Intact, "a torn last write");
        assert_eq!(verdict(None, &log(true, 0, Some(false)), Rebooted), LogIntegrity::Suspect, "after a power loss");
        assert_eq!(
            verdict(None, &log(true, 0, None), Interrupted),
            LogIntegrity::Suspect,
            "an interrupted start may have truncated the log"
        );
        assert_eq!(
            verdict(None, &log(false, 0, None), Interrupted),
            LogIntegrity::Empty,
            "there was no log to truncate"
        );
        assert_eq!(verdict(None, &log(true, 0, Some(true)), SameBoot), LogIntegrity::Suspect, "records are damaged");
        assert_eq!(verdict(None, &log(true, 3, None), SameBoot), LogIntegrity::Suspect, "truncated");
        assert_eq!(verdict(None, &log(false, 3, None), SameBoot), LogIntegrity::Lost, "deleted");
        assert_eq!(verdict(None, &log(false, 0, None), SameBoot), LogIntegrity::Empty, "a new disk");
    }

    #[test]
    fn a_verdict_persists_until_it_is_cleared_and_never_improves() {
        assert_eq!(verdict(Some(LogIntegrity::Suspect), &log(true, 0, None), SameBoot), LogIntegrity::Suspect);
        assert_eq!(verdict(Some(LogIntegrity::Lost), &log(true, 3, None), SameBoot), LogIntegrity::Lost);
        assert_eq!(verdict(Some(LogIntegrity::Empty), &log(true, 0, None), SameBoot), LogIntegrity::Empty);
        assert_eq!(verdict(Some(LogIntegrity::Empty), &log(true, 2, None), SameBoot), LogIntegrity::Lost);
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(read_marker(dir.path()).expect("readable"), None);
        let assessed = IntegrityVerdict::new(LogIntegrity::Lost, "it is gone: with 3 flushes");
        write_marker(dir.path(), &assessed).expect("writes");
        assert_eq!(read_marker(dir.path()).expect("readable"), Some(assessed));
        remove_marker(dir.path()).expect("clears");
        remove_marker(dir.path()).expect("clears twice");
        assert_eq!(read_marker(dir.path()).expect("readable"), None);
    }

    #[test]
    fn an_unreadable_log_is_moved_aside_unchanged() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(dir.path().join("wal")).expect("makes");
        fs::write(dir.path().join("wal/log"), "bytes").expect("writes");
        let quarantine_dir = quarantine(dir.path(), Incarnation(4)).expect("moves");
        assert_eq!(fs::read_to_string(quarantine_dir.join("wal/log")).expect("kept"), "bytes");
        assert!(!dir.path().join("wal").exists());
    }
}
