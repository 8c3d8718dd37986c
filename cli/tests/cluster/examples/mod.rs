//! Runs the SDK's consumer group examples as real processes.

mod inbox;
mod postgres;

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};

use quorate_chaos::cluster::process::{ProcessId, Signal};
use quorate_chaos::cluster::Cluster;

use crate::common::{binary, cluster, pipe, quorate, runtime, until, CommandOutput};

/// Builds the examples beside the binary under test. `--workspace` keeps the features that most crates already have.
fn build_examples() {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--quiet", "--workspace", "--examples", "--features", "quorate-client/inbox-example"]);
    cargo.args((!cfg!(debug_assertions)).then_some("--release"));
    // `.ci/time-tests` sets it, and it would make cargo rebuild dependencies.
    cargo.env_remove("RUSTC_BOOTSTRAP");
    CommandOutput::from(cargo.output().expect("cargo runs")).ok();
}

/// An example with its arguments. All its processes append their output to one file.
struct Example {
    program: PathBuf,
    args: Vec<String>,
    output: PathBuf,
}

impl Example {
    fn new(cluster: &Cluster, name: &str, args: &[&str]) -> Self {
        Self {
            program: binary().with_file_name("examples").join(name),
            args: args.iter().map(ToString::to_string).chain(cluster.observers()).collect(),
            output: cluster.files().output(name),
        }
    }

    fn start(&self) -> Process {
        let output = File::options().create(true).append(true).open(&self.output).expect("writable");
        Process(Command::new(&self.program).args(&self.args).stdout(output).spawn().expect("the example runs"))
    }

    fn output(&self) -> String {
        std::fs::read_to_string(&self.output).expect("readable")
    }
}

/// Dropping it sends SIGKILL.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn wait_until_consumed(cluster: &Cluster, group: &str) {
    let runtime = runtime();
    let admin = runtime.block_on(cluster.client()).expect("a client").admin();
    until("the group has no lag", || runtime.block_on(admin.group_lag(group)).ok().filter(|lag| *lag == 0));
}

#[test]
#[ignore = "long: builds the examples"]
fn the_group_and_worker_examples_consume_retry_and_shut_down() {
    build_examples();
    let cluster = cluster();
    let publish =
        |lines: &str| pipe(cluster.command().args(["produce", "orders", "--key", "a"]), lines.as_bytes()).ok();

    let group = Example::new(&cluster, "group", &[]);
    for line in ["first\n", "second\n"] {
        publish(line);
        let _member = group.start();
        wait_until_consumed(&cluster, "settlement");
    }
    let output = group.output();
    assert_eq!(Vec::from_iter(output.lines().filter_map(|line| line.split(": ").last())), ["first", "second"]);

    publish("flaky\npoison\nlast\n");
    let worker = Example::new(&cluster, "worker", &[]);
    let mut member = worker.start();
    wait_until_consumed(&cluster, "shipping");
    ProcessId(member.0.id()).signal(Signal::TERM).expect("our child");
    assert!(until("the worker exits", || member.0.try_wait().expect("our child")).success());
    assert_eq!(worker.output(), "shipped first\nshipped second\nshipped flaky\nshipped last\n");
    assert_eq!(quorate(&cluster, &["consume", "dlq/shipping", "--until", "end"]).ok().text(), "poison\n");
}
