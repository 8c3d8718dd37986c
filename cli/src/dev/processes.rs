//! Starts, restarts and stops the processes of a development cluster.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use quorate_chaos::cluster::network::command_in_namespace;
use quorate_chaos::cluster::process::ProcessId;
use quorate_ops::dev_layout::NODES;
use quorate_server::error::EXIT_REFUSED;
use rustix::process::Signal;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};

use super::setup::Setup;
use crate::support::error::CliError;
use crate::support::output::Output;
use crate::support::signals::Signals;

/// Limits the restart rate of a supervisor that keeps exiting.
const SUPERVISOR_RESTART_DELAY: Duration = Duration::from_secs(1);
/// A node shuts down within 20 s.
const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(25);
const OBSERVER_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Log lines to show if a process fails to start.
const LOG_TAIL_LINES: usize = 12;

/// One process: its command, and its name in files and logs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ProcessSpec {
    command: &'static str,
    name: String,
}

fn was_refused(process: &ProcessSpec, status: ExitStatus) -> bool {
    process.command == "server" && status.code() == Some(EXIT_REFUSED)
}

/// The observers and the data nodes' supervisors.
pub struct Processes<'a> {
    setup: &'a Setup,
    restart_observers: Option<Duration>,
    running: BTreeMap<ProcessSpec, ProcessId>,
    restart_at: BTreeMap<ProcessSpec, Instant>,
    exits: mpsc::UnboundedReceiver<(ProcessSpec, ExitStatus)>,
    exit_tx: mpsc::UnboundedSender<(ProcessSpec, ExitStatus)>,
}

impl<'a> Processes<'a> {
    /// Starts the observers first, because the data nodes connect to them.
    pub fn start(setup: &'a Setup, restart_observers: Option<Duration>) -> Result<Self, CliError> {
        let (exit_tx, exits) = mpsc::unbounded_channel();
        let mut all =
            Self { setup, restart_observers, running: BTreeMap::new(), restart_at: BTreeMap::new(), exits, exit_tx };
        for (command, role, count) in [("observer", "observer", NODES), ("server", "node", setup.ports.nodes)] {
            for id in 1..=count {
                all.spawn(ProcessSpec { command, name: format!("{role}-{id}") })?;
            }
        }
        Ok(all)
    }

    fn spawn(&mut self, process: ProcessSpec) -> Result<(), CliError> {
        let failed = |e: std::io::Error| CliError::error(format!("cannot start {}: {e}", process.name));
        let path = self.setup.files.output(&process.name);
        let out = File::options().create(true).append(true).open(path).map_err(failed)?;
        let (variable, value) = self.setup.parent_pipe.environment();
        let mut child = self
            .command(&process)
            .arg(process.command)
            .arg("--config")
            .arg(self.setup.files.config(&process.name))
            .env(variable, value)
            .stdin(Stdio::null())
            .stdout(out.try_clone().map_err(failed)?)
            .stderr(out)
            // Ctrl-C must reach only `quorate dev`, which stops the processes in order.
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        if let Some(pid) = child.id() {
            self.running.insert(process.clone(), ProcessId(pid));
        }
        let exit_tx = self.exit_tx.clone();
        tokio::spawn(async move {
            if let Ok(status) = child.wait().await {
                // The receiver is gone during shutdown.
                let _ = exit_tx.send((process, status));
            }
        });
        Ok(())
    }

    /// A command that runs this binary, in the data node's network namespace if it has one.
    fn command(&self, process: &ProcessSpec) -> Command {
        let number = process.name.strip_prefix("node-").and_then(|number| number.parse::<usize>().ok());
        let host = number.and_then(|number| self.setup.hosts.get(number.checked_sub(1)?));
        match host {
            Some(holder) => command_in_namespace(*holder, &self.setup.binary).into(),
            None => Command::new(&self.setup.binary),
        }
    }

    async fn next_exit(&mut self) -> (ProcessSpec, ExitStatus) {
        let exit = self.exits.recv().await.expect("this side holds a sender");
        self.running.remove(&exit.0);
        exit
    }

    /// Completes when a process exits, which is an error during startup. The exception is a data node that was removed
    /// from the cluster, which is subtracted from `expected_nodes`.
    pub async fn first_exit(&mut self, expected_nodes: &Cell<u64>, output: &Output) -> CliError {
        let (mut process, mut status) = self.next_exit().await;
        while was_refused(&process, status) && expected_nodes.get() > NODES {
            expected_nodes.set(expected_nodes.get() - 1);
            self.on_exit(process, status, output);
            (process, status) = self.next_exit().await;
        }
        let files = &self.setup.files;
        let log_tail = [files.output(&process.name), files.log(&process.name)].map(|path| tail(&path)).concat();
        CliError::error(format!("{} did not start ({status}):\n{}", process.name, log_tail.trim_end()))
    }

    /// Restarts processes that exit. Never returns.
    pub async fn watch(&mut self, output: &Output) {
        loop {
            let next = self.restart_at.values().min().copied();
            let timer: Sleep = tokio::time::sleep_until(next.unwrap_or_else(|| Instant::now() + NODE_STOP_TIMEOUT));
            tokio::select! {
                (process, status) = self.next_exit() => self.on_exit(process, status, output),
                () = timer => {}
            }
            let now = Instant::now();
            let restart_at: Vec<ProcessSpec> =
                self.restart_at.iter().filter(|(_, at)| **at <= now).map(|(m, _)| m.clone()).collect();
            for process in restart_at {
                self.restart_at.remove(&process);
                output.note(&format!("restarting {}", process.name));
                if let Err(failed) = self.spawn(process.clone()) {
                    output.note(&format!("{failed:?}"));
                    self.restart_at.insert(process, now + SUPERVISOR_RESTART_DELAY);
                }
            }
        }
    }

    fn on_exit(&mut self, process: ProcessSpec, status: ExitStatus, output: &Output) {
        if was_refused(&process, status) {
            let log = self.setup.files.log(&process.name);
            return output.note(&format!(
                "{} was removed or refused, and has exited; see {}",
                process.name,
                log.display()
            ));
        }
        let after = if process.command == "observer" { self.restart_observers } else { Some(SUPERVISOR_RESTART_DELAY) };
        let command =
            format!("quorate {} --config {}", process.command, self.setup.files.config(&process.name).display());
        match after {
            Some(after) => {
                let seconds = after.as_secs_f64();
                output.note(&format!(
                    "{} exited ({status}); it restarts in {seconds} s, or run: {command}",
                    process.name
                ));
                self.restart_at.insert(process, Instant::now() + after);
            }
            None => output.note(&format!("{} exited ({status}); to restart it, run: {command}", process.name)),
        }
    }

    /// Stops the data nodes first, so that they can notify the observers, and then the observers. Another signal kills
    /// all of them at once.
    pub async fn stop(&mut self, signals: &mut Signals) {
        for (command, limit) in [("server", NODE_STOP_TIMEOUT), ("observer", OBSERVER_STOP_TIMEOUT)] {
            self.signal(command, Signal::TERM);
            let until = Instant::now() + limit;
            while self.running.keys().any(|process| process.command == command) {
                tokio::select! {
                    _ = self.next_exit() => {}
                    () = tokio::time::sleep_until(until) => break,
                    () = signals.recv() => {
                        self.signal("server", Signal::KILL);
                        self.signal("observer", Signal::KILL);
                        return;
                    }
                }
            }
            self.signal(command, Signal::KILL);
        }
    }

    fn signal(&self, command: &str, signal: Signal) {
        for (process, pid) in &self.running {
            if process.command == command {
                // The process may have just exited.
                let _ = pid.signal(signal);
            }
        }
    }
}

fn tail(path: &Path) -> String {
    let text = std::fs::read_to_string(PathBuf::from(path)).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let mut last = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
    if !last.is_empty() {
        last.push('\n');
    }
    last
}
