//! Skipped tests. Rust's test harness counts them as passed, so `.ci/parts` collects them from its output.

use std::io::Write;

/// Reports that the current test, or a part of it, cannot run on this machine. Call it on the test's own thread.
///
/// # Panics
/// `QUORATE_REQUIRE_TOOLS` is `1`.
#[track_caller]
pub fn skip(reason: &str) {
    let is_strict = std::env::var_os("QUORATE_REQUIRE_TOOLS").is_some_and(|value| value == "1");
    assert!(!is_strict, "QUORATE_REQUIRE_TOOLS=1 forbids to skip this test: {reason}");
    let thread = std::thread::current();
    let line = format!("SKIPPED {}: {}\n", thread.name().unwrap_or("a test"), reason.replace('\n', " "));
    // The harness captures `eprintln!`, but not this. One write keeps the line whole beside other tests' output.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}

/// Whether all these programs are on the `PATH`. Calls [`skip`] otherwise.
#[must_use]
#[track_caller]
pub fn has_programs(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = |name: &&str| !std::env::split_paths(&path).any(|folder| folder.join(name).is_file());
    let missing: Vec<&str> = programs.iter().copied().filter(is_missing).collect();
    if !missing.is_empty() {
        skip(&format!("not on the PATH: {}", missing.join(", ")));
    }
    missing.is_empty()
}
