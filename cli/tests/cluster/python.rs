//! A client in another language, with nothing but the `.proto` files: Python's grpcio from PyPI.

use std::path::Path;
use std::process::Command;

use parking_lot::Mutex;
use quorate_chaos::cluster::Cluster;

use crate::common::{cluster, pipe, quorate, CommandOutput};
use crate::security::fixture::{shared, User};

const PASSWORD: &str = "correct horse";

/// Runs `client-sdk/python/run.py`. A login uses `password`.
pub fn run_python(cluster: &Cluster, args: &[&str], password: &str) -> CommandOutput {
    // Two runs must not create the virtual environment at the same time.
    static ENVIRONMENT: Mutex<()> = Mutex::new(());
    let _exclusive = ENVIRONMENT.lock();
    let script =
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").join("client-sdk/python/run.py");
    // Kept between runs: the packages are fetched once.
    let environment = Path::new(env!("CARGO_TARGET_TMPDIR")).join("python");
    let mut command = Command::new("python3");
    command.arg(script).arg("--venv").arg(environment).args(args).args(cluster.observers());
    let done = CommandOutput::from(command.env("QUORATE_PASSWORD", password).output().expect("python3 is installed"));
    assert_ne!(done.code(), 3, "needs python3 with venv, and PyPI: {}", done.stderr);
    done
}

#[test]
#[ignore = "long: another Python client"]
fn a_python_client_authenticates_with_a_certificate_or_a_password() {
    let (cluster, name) = (shared(), "python");
    let user = User::new(cluster, name);
    quorate(cluster, &["topic", "create", name, "--partitions", "1"]).ok();
    quorate(cluster, &["acl", "grant", name, "publish,consume", "--topic", name]).ok();
    pipe(cluster.command().args(["user", "create", name, "--password-stdin"]), PASSWORD.as_bytes()).ok();
    let files = ["ca.pem", "cert.pem", "key.pem"].map(|file| user.profile.with_file_name(file));
    let [ca, cert, key] = files.each_ref().map(|file| file.to_str().expect("UTF-8"));
    let run =
        |login: &[&str], password| run_python(cluster, &[&["--topic", name, "--ca", ca], login].concat(), password);

    run(&["--cert", cert, "--key", key], "").ok();
    run(&["--user", name], PASSWORD).ok();
    let refused = run(&["--user", name], "a wrong password");
    assert!(refused.code() == 1 && refused.stderr.contains("StatusCode.UNAUTHENTICATED"), "{}", refused.stderr);
}

#[test]
fn a_python_client_publishes_fetches_consumes_in_a_group_and_uses_reflection() {
    let cluster = cluster();
    let done = run_python(&cluster, &[], "");
    let output = done.text();
    print!("{output}");
    done.ok();
    for kind in ["data node", "observer"] {
        let asked = output.lines().filter(|line| line.starts_with(kind) && line.contains("reflection"));
        assert_eq!(asked.count(), 3, "{output}");
    }
    // The dead letter that Python built from the documented format is one that the command line understands.
    let letters = quorate(&cluster, &["dlq", "list", "python", "--output", "json"]).ok().text();
    assert!(letters.contains("default/python-group") && letters.contains("not an order"), "{letters}");
}
