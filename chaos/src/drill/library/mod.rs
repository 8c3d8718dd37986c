//! The report library: a directory in which any change or removal of a report can be detected.
//!
//! ```text
//!   drills/0001-weekly.json, .html   one report
//!   drills/chain.json                the signed hash chain over all reports and notes
//!   drills/index.html                derived from the above
//!   drills.key                       the private key, outside the directory so that the directory can be shared
//! ```

mod chain;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use aws_lc_rs::signature::Ed25519KeyPair;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use rustix::fs::{flock, FlockOperation};

pub use chain::Note;
use chain::{sha256, Chain, Content};

use super::files::{lock_file, read_optional, replace};
use super::plan::WEEKLY;
use super::report::{html, monday_of, Report, Verdict};
use crate::Error;

const CHAIN_FILE: &str = "chain.json";
const INDEX_FILE: &str = "index.html";
/// Bytes of text in one note.
const MAX_NOTE_BYTES: usize = 16_384;

/// A library directory.
#[derive(Clone, Debug)]
pub struct Library {
    dir: PathBuf,
    key_file: Option<PathBuf>,
    zone: TimeZone,
}

/// A library's contents, and the result of verifying them.
#[derive(Debug, Default)]
pub struct Contents {
    /// The reports that are intact, oldest first.
    pub reports: Vec<Report>,
    /// All notes, oldest first.
    pub notes: Vec<Note>,
    /// The key that the chain claims to be signed with, in hexadecimal.
    pub public_key: String,
    /// The hash of each chain entry, oldest first. The last one identifies the library's whole contents.
    pub hashes: Vec<String>,
    /// Mondays of the past weeks, since the first weekly run, in which the weekly job neither passed nor failed.
    pub missed_weeks: Vec<Date>,
    /// Everything that was changed, removed or added. Empty if the library is intact.
    pub problems: Vec<String>,
}

impl Contents {
    /// The notes on one report.
    pub fn notes_of(&self, report: u64) -> impl Iterator<Item = &Note> {
        self.notes.iter().filter(move |note| note.report == report)
    }
}

impl Library {
    /// Names a library without touching it. The key file is `<dir>.key` by default. `zone` defines the calendar weeks.
    #[must_use]
    pub fn new(dir: PathBuf, key_file: Option<PathBuf>, zone: TimeZone) -> Self {
        Self { dir, key_file, zone }
    }

    /// The directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of a report's `html` or `json` file.
    #[must_use]
    pub fn path_of(&self, report: &Report, extension: &str) -> PathBuf {
        self.dir.join(format!("{}.{extension}", report.file_stem()))
    }

    /// The path of the index page.
    #[must_use]
    pub fn index_path(&self) -> PathBuf {
        self.dir.join(INDEX_FILE)
    }

    /// Creates the directory and the key if needed, and checks that a report can be added.
    ///
    /// # Errors
    /// The directory is not writable, the chain is broken, or the key is not the one that signed it.
    pub fn prepare(&self) -> Result<(), Error> {
        self.open_for_append().map(drop)
    }

    /// Gives the report the next number, stores and signs it, and renders the index again.
    ///
    /// # Errors
    /// As [`Self::prepare`].
    pub fn add(&self, report: &mut Report) -> Result<(), Error> {
        let (_lock, chain, key) = self.open_for_append()?;
        report.number = chain.reports().count() as u64 + 1;
        // A crash may have left files with this number that never reached the chain.
        for name in self.report_files().iter().filter(|name| number_of(name) == Some(report.number)) {
            let path = self.dir.join(name);
            std::fs::rename(&path, self.dir.join(format!("{name}.unsigned")))
                .map_err(|e| Error::file("move", &path, &e))?;
        }
        let json = serde_json::to_string_pretty(report).expect("reports have string keys only");
        let mut files = BTreeMap::new();
        for (extension, text) in [("json", json), ("html", html::report(report))] {
            replace(&self.path_of(report, extension), text.as_bytes())?;
            files.insert(format!("{}.{extension}", report.file_stem()), sha256(text.as_bytes()));
        }
        self.append(chain, Content::Report { number: report.number, files }, &key)
    }

    /// Adds a signed note. The report's own files do not change.
    ///
    /// # Errors
    /// There is no such report, the note is empty or longer than 16 KiB, or as [`Self::prepare`].
    pub fn add_note(&self, note: Note) -> Result<(), Error> {
        let bytes: usize = note.handling.iter().chain(&note.actions).map(|text| text.trim().len()).sum();
        if !(1..=MAX_NOTE_BYTES).contains(&bytes) {
            return Err(Error::new(format!("a note needs 1 to {MAX_NOTE_BYTES} bytes of text")));
        }
        let (_lock, chain, key) = self.open_for_append()?;
        if chain.reports().all(|(number, _)| number != note.report) {
            return Err(Error::new(format!("{} has no report {}", self.dir.display(), note.report)));
        }
        self.append(chain, Content::Note(note), &key)
    }

    /// Reads everything and verifies it: the chain, the signature, every file's hash and every verdict.
    ///
    /// # Errors
    /// A file exists but cannot be read. Changed and missing files are [`Contents::problems`], not errors.
    pub fn read(&self) -> Result<Contents, Error> {
        // Wait for a writer, if the directory has one. An auditor's read-only copy needs no lock.
        let lock = File::open(self.dir.join("chain.lock")).ok();
        let _lock = lock.filter(|file| flock(file, FlockOperation::LockShared).is_ok());
        self.read_locked()
    }

    fn read_locked(&self) -> Result<Contents, Error> {
        let (chain, mut problems) = self.read_chain()?;
        let mut unlisted = self.report_files();
        let mut reports = Vec::new();
        for (number, files) in chain.reports() {
            for (name, hash) in files {
                // Only names from the directory listing are opened: the chain may be forged.
                let bytes = if unlisted.remove(name) { read_optional(&self.dir.join(name))? } else { None };
                match bytes {
                    None => problems.push(format!("report {number}: {name} was removed")),
                    Some(bytes) if sha256(&bytes) != *hash => {
                        problems.push(format!("report {number}: {name} was changed"))
                    }
                    Some(bytes) if name.ends_with(".json") => match parse_and_rejudge(&bytes) {
                        Ok(report) => reports.push(report),
                        Err(problem) => problems.push(format!("report {number}: {problem}")),
                    },
                    Some(_) => {}
                }
            }
        }
        problems.extend(unlisted.into_iter().map(|name| format!("{name} is not in the signed chain")));
        let missed_weeks = missed_weeks(&reports, monday_of(Timestamp::now(), &self.zone));
        let (hashes, notes) = (chain.hashes().collect(), chain.notes().cloned().collect());
        Ok(Contents { reports, notes, public_key: chain.public_key, hashes, missed_weeks, problems })
    }

    /// The chain, and what is wrong with it.
    fn read_chain(&self) -> Result<(Chain, Vec<String>), Error> {
        let broken = |problem: String| Ok((Chain::default(), vec![problem]));
        match read_optional(&self.dir.join(CHAIN_FILE))?.map(|bytes| serde_json::from_slice::<Chain>(&bytes)) {
            Some(Ok(chain)) => {
                let problems = chain.problems();
                Ok((chain, problems))
            }
            Some(Err(error)) => broken(format!("{CHAIN_FILE} was changed: {error}")),
            None if self.index_path().exists() => broken(format!("{CHAIN_FILE} was removed")),
            None => Ok((Chain::default(), Vec::new())),
        }
    }

    /// Names of the files that look like reports.
    fn report_files(&self) -> BTreeSet<String> {
        let entries = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|name| number_of(name).is_some())
            .collect()
    }

    fn open_for_append(&self) -> Result<(File, Chain, Ed25519KeyPair), Error> {
        std::fs::create_dir_all(&self.dir).map_err(|error| Error::file("create", &self.dir, &error))?;
        let lock = lock_file(&self.dir.join("chain.lock"))?;
        flock(&lock, FlockOperation::LockExclusive).map_err(|error| Error::file("lock", &self.dir, &error.into()))?;
        let (chain, mut problems) = self.read_chain()?;
        // One report beyond the chain is a crash in `add`. More than one means that the chain was truncated.
        let next = chain.reports().count() as u64 + 1;
        let beyond = self.report_files().into_iter().filter(|name| number_of(name) > Some(next));
        problems.extend(beyond.map(|name| format!("{name} is not in the signed chain")));
        // Signing a broken chain would make it look intact.
        if let Some(problem) = problems.first() {
            let dir = self.dir.display();
            return Err(Error::new(format!(
                "{dir}: {problem}. Restore the library, or start a new one with --library"
            )));
        }
        let key_file = self.key_file()?;
        let key = match chain::read_key(&key_file)? {
            None if chain.entries.is_empty() => chain::create_key(&key_file)?,
            Some(key) if chain.entries.is_empty() || chain::public_key(&key) == chain.public_key => key,
            _ => {
                let (file, dir) = (key_file.display(), self.dir.display());
                return Err(Error::new(format!("{file} is missing or is not the key that signed {dir}")));
            }
        };
        Ok((lock, chain, key))
    }

    fn key_file(&self) -> Result<PathBuf, Error> {
        if let Some(path) = &self.key_file {
            return Ok(path.clone());
        }
        let mut path =
            self.dir.canonicalize().map_err(|error| Error::file("open", &self.dir, &error))?.into_os_string();
        path.push(".key");
        Ok(path.into())
    }

    fn append(&self, mut chain: Chain, content: Content, key: &Ed25519KeyPair) -> Result<(), Error> {
        chain.append(content, key);
        replace(
            &self.dir.join(CHAIN_FILE),
            &serde_json::to_vec_pretty(&chain).expect("the chain has string keys only"),
        )?;
        let contents = self.read_locked()?;
        let notes = |number| contents.notes_of(number).flat_map(Note::lines).collect();
        replace(&self.index_path(), html::index(&contents.reports, &contents.missed_weeks, notes).as_bytes())
    }
}

/// The number in a report's file name, such as 12 in `0012-weekly.json`.
fn number_of(file_name: &str) -> Option<u64> {
    let stem = file_name.strip_suffix(".json").or_else(|| file_name.strip_suffix(".html"))?;
    stem.split_once('-')?.0.parse().ok()
}

fn parse_and_rejudge(json: &[u8]) -> Result<Report, String> {
    let report: Report = serde_json::from_slice(json).map_err(|error| format!("cannot be parsed: {error}"))?;
    let (stated, recomputed) = (report.judgement.verdict, report.judge().verdict);
    if stated != recomputed {
        return Err(format!("it says {stated}, but its measurements give {recomputed}"));
    }
    Ok(report)
}

fn missed_weeks(reports: &[Report], this_week: Date) -> Vec<Date> {
    let weekly = || reports.iter().filter(|report| report.name == WEEKLY);
    let decided = weekly().filter(|report| matches!(report.judgement.verdict, Verdict::Pass | Verdict::Fail));
    let covered: BTreeSet<Date> = decided.map(|report| report.week_of).collect();
    let Some(first) = weekly().map(|report| report.week_of).min() else { return Vec::new() };
    first.series(1.week()).take_while(|week| *week < this_week).filter(|week| !covered.contains(week)).collect()
}
