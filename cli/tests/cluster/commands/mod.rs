//! Everyday use of the command line. Most tests share one cluster, and each uses its own topic.

mod consume;
mod offline;
mod outages;
mod produce;
mod topics;

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{channel, Receiver};
use std::sync::OnceLock;
use std::time::Duration;

use quorate_chaos::cluster::process::{ProcessId, Signal};
use quorate_chaos::cluster::Cluster;

use crate::common::{binary, pipe, until, CommandOutput};

/// Longest wait for a line of output, on a loaded machine.
const LINE_LIMIT: Duration = Duration::from_secs(60);

pub fn shared() -> &'static Cluster {
    static SHARED: OnceLock<Cluster> = OnceLock::new();
    SHARED.get_or_init(|| {
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("first-use");
        Cluster::start_in(binary(), &directory).unwrap_or_else(|e| panic!("{e}"))
    })
}

/// `quorate` with these space-separated arguments.
pub fn command_on(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.command();
    command.args(line.split_whitespace());
    command
}

pub fn command(line: &str) -> Command {
    command_on(shared(), line)
}

pub fn run(line: &str) -> CommandOutput {
    command(line).output().expect("the binary runs").into()
}

pub fn feed(line: &str, input: impl AsRef<[u8]>) -> CommandOutput {
    pipe(&mut command(line), input.as_ref())
}

/// Creates a topic and waits until all its partitions serve.
pub fn create(topic: &str, partitions: u32) {
    run(&format!("topic create {topic} --partitions {partitions} --keys 10000")).ok();
    read(topic);
}

/// All values of a topic, one per line.
fn read(topic: &str) -> String {
    run(&format!("consume {topic} --until end")).ok().text()
}

pub fn numbers(range: std::ops::Range<u32>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}

#[track_caller]
pub fn assert_fails(done: &CommandOutput, code: i32, message: &str) {
    assert!(done.code() == code && done.stderr.contains(message), "{}: {}\n{}", done.code(), done.text(), done.stderr);
}

/// A command whose standard input stays open, and whose output is read while it runs.
pub struct Running {
    child: Child,
    stdout: Receiver<String>,
    stderr: Receiver<String>,
}

impl Running {
    pub fn start(mut command: Command) -> Self {
        fn lines(stream: impl Read + Send + 'static) -> Receiver<String> {
            let (sender, receiver) = channel();
            std::thread::spawn(move || {
                BufReader::new(stream).lines().map_while(Result::ok).try_for_each(|l| sender.send(l))
            });
            receiver
        }
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("runs");
        let (stdout, stderr) = (lines(child.stdout.take().expect("piped")), lines(child.stderr.take().expect("piped")));
        Self { child, stdout, stderr }
    }

    fn write(&mut self, text: &str) {
        self.child.stdin.as_mut().expect("open").write_all(text.as_bytes()).expect("the command reads");
    }

    fn close_input(&mut self) {
        self.child.stdin = None;
    }

    pub fn next_line(&self) -> String {
        self.stdout.recv_timeout(LINE_LIMIT).expect("a line of output")
    }

    /// Waits for a line on standard error that contains `text`.
    fn error_line(&self, text: &str) -> String {
        let mut lines = std::iter::from_fn(|| self.stderr.recv_timeout(LINE_LIMIT).ok());
        lines.find(|line| line.contains(text)).unwrap_or_else(|| panic!("no line with `{text}`"))
    }

    pub fn signal(&self, signal: Signal) {
        ProcessId(self.child.id()).signal(signal).expect("our child");
    }

    /// Waits for the exit, and returns the output that was not read yet.
    pub fn finish(mut self) -> CommandOutput {
        let status = until("the command to exit", || self.child.try_wait().expect("our child"));
        let rest = |lines: &Receiver<String>| lines.iter().map(|line| line + "\n").collect::<String>();
        CommandOutput { status, stdout: rest(&self.stdout).into_bytes(), stderr: rest(&self.stderr) }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
