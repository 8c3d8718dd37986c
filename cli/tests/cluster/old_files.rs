//! What earlier builds left on disk opens and serves: every record in its place, and new ones after them. The archives are
//! made by `.ci/old-files`, each by the build of its day; they only ever come to be more.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_chaos::cluster::Cluster;
use quorate_chaos::metrics::sample;
use quorate_proto::file_header::{FileHeader, FileKind};

use crate::common::{self, binary, quorate, scrape, take_away, until};

fn archives() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/old");
    let entries = std::fs::read_dir(&folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display()));
    let mut found: Vec<_> = entries.map(|entry| entry.expect("readable").path()).collect();
    found.sort();
    found
}

/// Starts this build on what `archive` holds; the rows of `rows.txt` are those that its cluster had acknowledged.
/// A build that decided keys has named one that it declared void.
fn opened(archive: &Path) -> (Cluster, Vec<String>, Option<String>) {
    let (mut rows, mut void) = (Vec::new(), None);
    let unpack = |root: &Path| {
        let beside = root.parent().expect("below a temporary directory");
        let done = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(beside).status().expect("tar runs");
        assert!(done.success(), "{}", archive.display());
        let text = std::fs::read_to_string(root.join("rows.txt")).expect("its rows");
        std::fs::remove_file(root.join("rows.txt")).expect("its rows");
        rows = text.lines().map(str::to_owned).collect();
        void = std::fs::read_to_string(root.join("void.txt")).ok().map(|key| key.trim().to_owned());
    };
    let cluster = Cluster::start_on_copy(binary(), unpack);
    (cluster.unwrap_or_else(|e| panic!("{}: {e}", archive.display())), rows, void)
}

fn stored(cluster: &Cluster, count: usize) -> Vec<String> {
    let count = count.to_string();
    let args = ["consume", "orders", "--from", "earliest", "--count", &count, "--timeout", "60s"];
    let text = quorate(cluster, &[&args[..], &["--format", "%p %o %k %v"]].concat()).ok().text();
    let mut rows: Vec<_> = text.lines().map(str::to_owned).collect();
    rows.sort();
    rows
}

#[test]
fn what_earlier_builds_left_on_disk_opens_with_every_record_in_its_place_and_goes_on() {
    let archives = archives();
    assert!(archives.len() >= 3, "{archives:?}");
    for archive in archives {
        let (cluster, rows, void) = opened(&archive);
        assert!(rows.len() > 500, "{}", archive.display());
        assert!(stored(&cluster, rows.len()) == rows, "{}: records differ", archive.display());
        let new = ["produce", "orders", "--key", "account-1", "--idempotency-key", "new", "--output", "json"];
        let done = common::pipe(cluster.command().args(new), b"after the change of builds").ok().json();
        assert_eq!(done["committed"], 1, "{}: {done}", archive.display());
        let all = stored(&cluster, rows.len() + 1);
        let added: Vec<_> = all.iter().filter(|row| !rows.contains(row)).collect();
        assert!(matches!(added[..], [row] if row.ends_with(" account-1 after the change of builds")), "{added:?}");
        // Time is an index that the first builds did not write.
        let from = ["consume", "orders", "--from", "2000-01-01T00:00:00Z", "--count", "500", "--timeout", "60s"];
        assert_eq!(quorate(&cluster, &from).ok().text().lines().count(), 500);
        fates_of_old_keys_are_known(&cluster, &rows);
        match void {
            Some(key) => what_the_old_build_decided_stands(&cluster, &key),
            None => what_the_old_build_could_not_read_waits_for_the_operator(&cluster),
        }
    }
}

/// Rows begin with their idempotency key; `rows.txt` has partition, offset and record key before them.
fn fates_of_old_keys_are_known(cluster: &Cluster, rows: &[String]) {
    for row in rows.iter().step_by(rows.len() / 4) {
        let mut parts = row.splitn(4, ' ');
        let mut part = || parts.next().expect("four parts");
        let (partition, offset, record_key, value) = (part(), part(), part(), part());
        let key = value.split(',').next().expect("a key");
        let told = quorate(cluster, &["outcome", "orders", key, "--key", record_key, "--output", "json"]).ok().json();
        assert_eq!(
            (&told["outcome"], told["partition"].to_string()),
            (&"committed".into(), partition.to_owned()),
            "{told}"
        );
        assert_eq!(told["offset"].to_string(), offset, "{told}");
    }
}

/// Before and after the upgrade is made final.
fn what_the_old_build_decided_stands(cluster: &Cluster, void: &str) {
    let refused = || {
        let copy = ["produce", "orders", "--key", "account-1", "--idempotency-key", void];
        let done = common::pipe(cluster.command().args(copy), b"a late copy\n");
        assert!(done.code() == 1 && done.stderr.contains("KEY_VOID"), "{}", done.stderr);
    };
    refused();
    quorate(cluster, &["cluster", "finalize"]).ok();
    refused();
    let topic = quorate(cluster, &["topic", "describe", "orders"]).ok().text();
    assert!(topic.contains("100 GiB"), "{topic}");
    quorate(cluster, &["verify"]).ok();
}

/// Nothing goes into the log that the older build would stop at, until there is no way back to it.
fn what_the_old_build_could_not_read_waits_for_the_operator(cluster: &Cluster) {
    let resolve = || quorate(cluster, &["resolve", "orders", "given up", "--key", "account-1", "--output", "json"]);
    let refused = resolve();
    assert_eq!((refused.code(), &refused.json()["error"]["reason"]), (1, &"UNSUPPORTED_VERSION".into()));
    assert!(refused.stderr.contains("quorate cluster finalize"), "{}", refused.stderr);
    quorate(cluster, &["cluster", "finalize"]).ok();
    // The leader hears of it with its next message from the observers.
    let done = common::until("a decision", || Some(resolve()).filter(|done| done.code() == 0));
    assert_eq!(done.json()["outcome"], "void");
}

/// A segment of this data node.
fn segment(cluster: &Cluster, node: u64) -> PathBuf {
    let partitions = cluster.files().data(&format!("node-{node}")).join("partitions");
    let inside = |dir: &Path| -> Vec<PathBuf> {
        let entries = std::fs::read_dir(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
        entries.map(|entry| entry.expect("readable").path()).collect()
    };
    let generations = inside(&partitions).into_iter().flat_map(|group| inside(&group));
    let mut files = generations.flat_map(|generation| inside(&generation));
    files.find(|file| file.extension().is_some_and(|ext| ext == "segment")).expect("a segment")
}

#[test]
#[ignore = "long: waits for a repair that must not happen"]
fn what_a_newer_build_wrote_is_refused_by_its_version_and_is_neither_damage_nor_repaired() {
    let newest = archives().pop().expect("archives");
    let (mut cluster, rows, _) = opened(&newest);
    // A file that no checkpoint covers is not looked at: it is written again from the log.
    let new = ["produce", "orders", "--key", "account-1", "--idempotency-key", "new", "--output", "json"];
    common::pipe(cluster.command().args(new), b"uncovered\n").ok();
    let uncovered =
        || sample(&scrape(cluster.ports().node_metrics(1)), "quorate_uncheckpointed_bytes").expect("a sample");
    until("something uncovered", || (uncovered() > 0.0).then_some(()));
    until("a checkpoint", || (uncovered() == 0.0).then_some(()));
    take_away(&cluster, &[1]);
    let path = segment(&cluster, 1);
    let mut bytes = std::fs::read(&path).expect("readable");
    let newer = FileHeader { version: 2, ..FileHeader::current(FileKind::Segment) }.encode();
    bytes[..newer.len()].copy_from_slice(&newer);
    std::fs::write(&path, &bytes).expect("writable");
    cluster.start_alone("server", 1).unwrap_or_else(|e| panic!("{e}"));
    until("the refusal", || {
        let logs = cluster.logs();
        (logs.contains("has format version 2") && logs.contains("use a newer version")).then_some(())
    });
    let all = stored(&cluster, rows.len() + 1);
    assert!(rows.iter().all(|row| all.contains(row)), "the others go on");
    assert!(std::fs::read(&path).expect("still there") == bytes, "the file was changed");
}
