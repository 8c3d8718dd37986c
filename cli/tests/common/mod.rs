//! Helpers of the tests that start real processes.

#![allow(dead_code)]

pub mod audited_load;
pub mod group;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::OnceLock;

use quorate_chaos::cluster::process::{ProcessId, Signal};
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::workload::orders;
pub use quorate_testing::{eventually, skip, until};
use serde_json::Value;

/// The binary under test.
pub fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quorate"))
}

/// A cluster that does not restart its observers.
pub fn cluster() -> Cluster {
    Cluster::start(binary()).unwrap_or_else(|e| panic!("{e}"))
}

/// A cluster whose data nodes have `line` in their configuration. Its processes are started without `quorate dev`.
pub fn cluster_with_config(line: &str) -> Cluster {
    let mut cluster = cluster();
    cluster.kill_all();
    for id in 1..=quorate_ops::dev_layout::NODES {
        let path = cluster.files().config(&format!("node-{id}"));
        let text = std::fs::read_to_string(&path).expect("a configuration");
        std::fs::write(&path, format!("{line}\n{text}")).expect("writable");
        cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
        cluster.start_process("server", id).unwrap_or_else(|e| panic!("{e}"));
    }
    let led = |partition: u32| {
        let place = format!("orders/{partition}");
        let found = quorate(&cluster, &["partition", "describe", &place, "--output", "json"]);
        found.code() == 0 && found.json()["authoritative"] == true && !found.json()["leader"].is_null()
    };
    until("the leaders", || (0..3).all(led).then_some(()).ok_or_else(|| cluster.logs()));
    cluster
}

/// The exit status and the output of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub status: ExitStatus,
    pub stdout: Vec<u8>,
    pub stderr: String,
}

impl CommandOutput {
    pub fn code(&self) -> i32 {
        self.status.code().unwrap_or(-1)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// The last JSON document on standard output.
    pub fn json(&self) -> Value {
        let text = self.text();
        let line = text.lines().last().unwrap_or_default();
        serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {text}\n{}", self.stderr))
    }

    /// Fails the test unless the command succeeded.
    #[track_caller]
    pub fn ok(self) -> Self {
        assert!(self.status.success(), "{:?}\n{}\n{}", self.status, self.text(), self.stderr);
        self
    }
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        Self {
            status: output.status,
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Runs `quorate …` against a cluster.
pub fn quorate(cluster: &Cluster, args: &[&str]) -> CommandOutput {
    cluster.command().args(args).output().expect("the binary runs").into()
}

/// Runs `quorate …` against no cluster.
pub fn quorate_offline(args: &[&str]) -> CommandOutput {
    let mut command = Command::new(binary());
    command.args(args).env_remove("QUORATE_OBSERVERS").env("XDG_CONFIG_HOME", "/nonexistent").stdin(Stdio::null());
    command.output().expect("the binary runs").into()
}

/// The sample order rows of `quorate dev`.
pub fn order_rows() -> &'static [u8] {
    static ROWS: OnceLock<String> = OnceLock::new();
    ROWS.get_or_init(|| orders::rows(orders::SEED, orders::ROWS)).as_bytes()
}

/// The rows without their line ends.
pub fn split_rows(rows: &[u8]) -> Vec<&[u8]> {
    let mut all: Vec<&[u8]> = rows.split(|&b| b == b'\n').collect();
    if all.last().is_some_and(|last| last.is_empty()) {
        all.pop();
    }
    all
}

/// The order rows as a file in a cluster's directory.
pub fn order_file(cluster: &Cluster) -> PathBuf {
    let path = cluster.files().root.join("test-orders.csv");
    std::fs::write(&path, order_rows()).expect("writes");
    path
}

/// A runtime for tests that use the SDK.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

/// Runs a command on this input.
pub fn pipe(command: &mut Command, input: &[u8]) -> CommandOutput {
    use std::io::Write;
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs");
    child.stdin.take().expect("piped").write_all(input).expect("the command reads its input");
    child.wait_with_output().expect("ends").into()
}

/// Fetches a node's metrics.
pub fn scrape(address: std::net::SocketAddr) -> String {
    quorate_chaos::measure::metrics::scrape(address).unwrap_or_else(|e| panic!("{address}: {e}"))
}

/// Kills these data nodes and their supervisors. Pauses `quorate dev`, which restarts them once it gets SIGCONT.
pub fn kill_nodes(cluster: &Cluster, nodes: &[u64]) {
    let victims = runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        let mut victims = Vec::new();
        for id in nodes {
            // Kill the supervisor first, or it restarts the node.
            victims.push(view.supervisor(*id).await.unwrap_or_else(|e| panic!("{e}")));
            victims.push(view.pid("server", *id).await.unwrap_or_else(|e| panic!("{e}")));
        }
        victims
    });
    cluster.dev_pid().expect("runs").signal(Signal::STOP).expect("our child");
    for victim in victims {
        victim.kill().expect("a running process");
    }
}

/// The peak resident memory of a process, in MiB.
pub fn peak_memory_mib(pid: ProcessId) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.0)).expect("a running process");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("Linux reports it");
    peak.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") >> 10
}

/// Whether this process can mount file systems. Skips the test otherwise.
pub fn can_mount() -> bool {
    let reason = quorate_chaos::cluster::volume::unavailable();
    if let Some(reason) = &reason {
        skip(reason);
    }
    reason.is_none()
}

/// Runs a `run.py` that starts pytest, and skips what pytest has skipped.
pub fn pytest(command: &mut Command) -> CommandOutput {
    let done = CommandOutput::from(command.output().expect("python3 is installed"));
    done.text().lines().filter_map(|line| line.strip_prefix("SKIPPED ")).for_each(skip);
    done
}

/// Polls `partition describe` until the description meets a condition, and returns it.
#[track_caller]
pub fn wait_for_partition(cluster: &Cluster, place: &str, what: &str, reached: impl Fn(&Value) -> bool) -> Value {
    until(what, || {
        let now = describe_partition(cluster, place);
        if reached(&now) {
            Ok(now)
        } else {
            Err(now)
        }
    })
}

/// The JSON of `partition describe`, which is an error if the observers do not answer.
pub fn describe_partition(cluster: &Cluster, place: &str) -> Value {
    let done = quorate(cluster, &["partition", "describe", place, "--output", "json"]);
    serde_json::from_str(done.text().lines().last().unwrap_or_default()).unwrap_or(Value::Null)
}
