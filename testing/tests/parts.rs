//! `.ci/parts` is green only if tests ran, and it reports those that were skipped. This binary stands in for cargo.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// Set when `.ci/parts` runs this binary.
const NESTED: &str = "PARTS_TEST_NESTED";

/// Runs `.ci/parts tests` on the tests of this file that match `filter`. Returns its success and its output.
fn parts(filter: &str, require_tools: &str) -> (bool, String) {
    let folder = tempfile::tempdir().expect("a folder");
    let cargo = folder.path().join("cargo");
    let script = format!("#!/bin/sh\nwhile [ \"$1\" != -- ]; do shift; done\nshift\nexec \"${NESTED}\" \"$@\"\n");
    std::fs::write(&cargo, script).expect("writable");
    std::fs::set_permissions(&cargo, std::fs::Permissions::from_mode(0o755)).expect("our file");
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/parts"));
    command.arg("tests").env("CARGO", cargo).env(NESTED, std::env::current_exe().expect("this binary"));
    command.env("ONLY", filter).env("QUORATE_REQUIRE_TOOLS", require_tools).env_remove("EXCEPT").env_remove("SLOWEST");
    let output = command.output().expect("bash runs");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn a_run_lists_its_skips_and_fails_if_it_is_strict_or_empty() {
    if std::env::var_os(NESTED).is_some() {
        assert!(!quorate_testing::has_programs(&["sh", "no-such-tool"]));
        return;
    }
    let (passed, output) = parts("a_run_lists", "0");
    let summary =
        "\n1 skipped:\n  a_run_lists_its_skips_and_fails_if_it_is_strict_or_empty: not on the PATH: no-such-tool\n";
    assert!(passed && output.ends_with(summary), "{output}");

    let (passed, output) = parts("a_run_lists", "1");
    assert!(!passed && output.contains("forbids to skip this test: not on the PATH: no-such-tool"), "{output}");

    let (passed, output) = parts("no_such_test", "0");
    assert!(!passed && output.contains("no test matches"), "{output}");
}
