use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use super::*;

/// Three reports, with a note on the first one between the second and the third.
fn library() -> (tempfile::TempDir, Library) {
    let root = tempfile::tempdir().unwrap();
    let library = Library::new(root.path().join("drills"), None, TimeZone::UTC);
    library.add(&mut Report::example()).unwrap();
    library.add(&mut Report::example()).unwrap();
    let (handling, actions) = (Some("Reviewed.".to_owned()), vec!["Add a disk".to_owned()]);
    library.add_note(Note { report: 1, at: Timestamp::now(), author: "ana".into(), handling, actions }).unwrap();
    library.add(&mut Report::example()).unwrap();
    (root, library)
}

fn edit(path: &Path, from: &str, to: &str) {
    let text = fs::read_to_string(path).unwrap();
    assert!(text.contains(from), "{from}");
    fs::write(path, text.replace(from, to)).unwrap();
}

fn remove_report(dir: &Path, number: u64, entry: usize) {
    ["json", "html"].iter().for_each(|kind| fs::remove_file(dir.join(format!("000{number}-weekly.{kind}"))).unwrap());
    let mut chain: Value = serde_json::from_slice(&fs::read(dir.join(CHAIN_FILE)).unwrap()).unwrap();
    chain["entries"].as_array_mut().unwrap().remove(entry);
    fs::write(dir.join(CHAIN_FILE), chain.to_string()).unwrap();
}

#[test]
fn an_untouched_library_verifies_without_the_private_key() {
    let (root, library) = library();
    let key = root.path().join("drills.key");
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    fs::remove_file(key).unwrap();
    let contents = library.read().unwrap();
    assert_eq!(contents.problems, [""; 0]);
    assert_eq!(contents.reports.iter().map(|report| report.number).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(fs::read_to_string(library.index_path()).unwrap().contains("Add a disk"));
    assert!(library.prepare().unwrap_err().to_string().contains("drills.key is missing"));
}

#[test]
fn every_kind_of_tampering_is_found() {
    let changes: [fn(&Path); 9] = [
        |dir| edit(&dir.join("0002-weekly.json"), "80.0", "70.0"),
        |dir| edit(&dir.join("0002-weekly.html"), "80 ms", "70 ms"),
        |dir| edit(&dir.join(CHAIN_FILE), "Reviewed.", "Ignored."),
        |dir| fs::remove_file(dir.join("0003-weekly.json")).unwrap(),
        |dir| fs::remove_file(dir.join(CHAIN_FILE)).unwrap(),
        |dir| drop(fs::copy(dir.join("0001-weekly.json"), dir.join("0004-weekly.json"))),
        |dir| remove_report(dir, 1, 0),
        |dir| remove_report(dir, 2, 1),
        |dir| remove_report(dir, 3, 3),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (_root, library) = library();
        change(library.dir());
        assert!(!library.read().unwrap().problems.is_empty(), "change {number}");
    }
}

#[test]
fn the_next_report_does_not_repair_a_truncated_chain() {
    let (_root, library) = library();
    remove_report(library.dir(), 3, 3);
    assert!(library.add(&mut Report::example()).unwrap_err().to_string().contains("signature"));
}

#[test]
fn a_signed_report_whose_verdict_contradicts_its_measurements_is_found() {
    let (_root, library) = library();
    let mut report = Report::example();
    report.audit.lost = 1;
    library.add(&mut report).unwrap();
    assert_eq!(library.read().unwrap().problems, ["report 4: it says pass, but its measurements give fail"]);
}

#[test]
fn weeks_without_a_pass_or_a_fail_are_missed() {
    let week = |number: i64| jiff::civil::date(2026, 11, 2) + number.weeks();
    let report = |number, verdict| {
        let mut report = Report::example();
        (report.week_of, report.judgement.verdict) = (week(number), verdict);
        report
    };
    let reports = [report(0, Verdict::Pass), report(2, Verdict::Fail), report(3, Verdict::Skipped)];
    assert_eq!(missed_weeks(&reports, week(5)), [week(1), week(3), week(4)]);
    assert_eq!(missed_weeks(&[], week(5)), []);
}
