//! A client in another language, with nothing but the `.proto` files: Python's grpcio from PyPI.

use std::path::Path;
use std::process::Command;

use crate::common::{cluster, quorate, CommandOutput};

#[test]
fn a_python_client_publishes_fetches_consumes_in_a_group_and_uses_reflection() {
    let script =
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").join("client-sdk/python/run.py");
    let cluster = cluster();
    // Kept between runs: the packages are fetched once.
    let environment = Path::new(env!("CARGO_TARGET_TMPDIR")).join("python");
    let mut command = Command::new("python3");
    command.arg(script).arg("--venv").arg(environment).args(cluster.observers());
    let done = CommandOutput::from(command.output().expect("python3 is installed"));
    let output = done.text();
    print!("{output}");
    assert_ne!(done.code(), 3, "needs python3 with venv, and PyPI: {}", done.stderr);
    done.ok();
    for kind in ["data node", "observer"] {
        let asked = output.lines().filter(|line| line.starts_with(kind) && line.contains("reflection"));
        assert_eq!(asked.count(), 3, "{output}");
    }
    // The dead letter that Python built from the documented format is one that the command line understands.
    let letters = quorate(&cluster, &["dlq", "list", "python", "--output", "json"]).ok().text();
    assert!(letters.contains("default/python-group") && letters.contains("not an order"), "{letters}");
}
