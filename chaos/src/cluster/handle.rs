//! A handle on a real cluster of real processes: starts `quorate dev`, kills its processes, starts them again.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_client::Client;
use rustix::process::Signal;

use super::view::connect;
use super::{POLL, WAIT_TIMEOUT};
use crate::cluster::layout::{FileLayout, Hosts, PortLayout, ReservedPorts};
use crate::cluster::network::Networks;
use crate::cluster::parent_pipe::ParentPipe;
use crate::cluster::process::{descendants, ProcessId};
use crate::cluster::volume::Volume;
use crate::Error;

/// A cold start on a loaded machine with two cores; a healthy one takes two seconds.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The line with which `quorate dev` says that everything is ready.
const READY: &str = "Ready";

/// The size of the data nodes' write-ahead logs unless another is asked for: three of production take 9 GB.
pub const DEV_WAL_SIZE: &str = "dev";

/// What a cluster is started from.
#[derive(Clone, Debug)]
pub struct LaunchOptions {
    /// `quorate`.
    pub binary: PathBuf,
    /// As `quorate dev --wal-size` takes it.
    pub wal_size: String,
}

impl From<&Path> for LaunchOptions {
    fn from(binary: &Path) -> Self {
        Self { binary: binary.to_owned(), wal_size: DEV_WAL_SIZE.to_owned() }
    }
}

/// One `quorate dev` and all below it. Dropping it kills every process and deletes a temporary data directory.
#[derive(Debug)]
pub struct Cluster {
    binary: PathBuf,
    wal_size: String,
    ports: ReservedPorts,
    files: FileLayout,
    _temporary: Option<tempfile::TempDir>,
    dev: Option<Child>,
    standalone: Vec<(String, Child)>,
    output: Arc<Mutex<String>>,
    parent_pipe: Option<ParentPipe>,
    restart_observers: &'static str,
    volumes: Vec<Arc<Volume>>,
    networks: Option<Networks>,
}

impl Cluster {
    /// Starts a cluster in a temporary directory on ports of its own and waits until it serves.
    ///
    /// # Errors
    /// It did not come up; the text holds what it said.
    pub fn start(binary: &Path) -> Result<Self, Error> {
        Self::start_with(binary, "never")
    }

    /// The same; observers that die are started again after `restart_observers` (`2s`, `never`).
    ///
    /// # Errors
    /// It did not come up.
    pub fn start_with(launch: impl Into<LaunchOptions>, restart_observers: &'static str) -> Result<Self, Error> {
        let mut cluster = Self::temporary(launch.into(), restart_observers)?;
        cluster.restart()?;
        Ok(cluster)
    }

    /// The same, then stopped and started again on the file systems that `mount` makes meanwhile.
    ///
    /// # Errors
    /// It did not come up.
    pub fn start_on_volumes(
        launch: impl Into<LaunchOptions>,
        restart_observers: &'static str,
        mount: impl FnOnce(&FileLayout) -> Result<Vec<Arc<Volume>>, Error>,
    ) -> Result<Self, Error> {
        let mut cluster = Self::start_with(launch, restart_observers)?;
        cluster.move_to_volumes(mount)?;
        Ok(cluster)
    }

    /// Stops the cluster, lets `mount` create file systems for its directories, and starts it again.
    ///
    /// # Errors
    /// Mounting failed, or the cluster did not come up.
    pub fn move_to_volumes(
        &mut self,
        mount: impl FnOnce(&FileLayout) -> Result<Vec<Arc<Volume>>, Error>,
    ) -> Result<(), Error> {
        self.interrupt()?;
        self.volumes = mount(&self.files)?;
        self.restart()
    }

    /// Imitates a power cut: kills every process and discards what its volume had not flushed.
    ///
    /// Returns whether every volume lost a marker file that was deliberately left unflushed. [`Self::restart`]
    /// turns the power back on.
    ///
    /// # Errors
    /// A volume could not be shut down or mounted again.
    pub fn cut_power(&mut self) -> Result<bool, Error> {
        // Stop first: a running node would see its disk fail and report that, which a power cut does not allow.
        self.pids().into_iter().for_each(|process| drop(process.signal(Signal::STOP)));
        let shut_down = self.volumes.iter().try_for_each(|volume| volume.shut_down());
        self.kill_all();
        shut_down?;
        let lost = self.volumes.iter().map(|volume| volume.remount()).collect::<Result<Vec<bool>, Error>>()?;
        Ok(!lost.is_empty() && !lost.contains(&false))
    }

    /// The same with each data node and its supervisor on a network host of its own, which can be cut off.
    ///
    /// # Errors
    /// This process is not in a network of its own ([`crate::cluster::network::enter`]), or the cluster did not come up.
    pub fn start_on_networks(launch: impl Into<LaunchOptions>, restart_observers: &'static str) -> Result<Self, Error> {
        let mut cluster = Self::temporary(launch.into(), restart_observers)?;
        cluster.networks = Some(Networks::new()?);
        cluster.ports.ports.hosts = Hosts::Namespaces;
        cluster.restart()?;
        Ok(cluster)
    }

    /// Not started yet, in a temporary directory.
    fn temporary(launch: LaunchOptions, restart_observers: &'static str) -> Result<Self, Error> {
        let temporary = tempfile::Builder::new()
            .prefix("quorate-")
            .tempdir()
            .map_err(|e| Error::new(format!("no temporary directory: {e}")))?;
        let files = FileLayout::new(temporary.path().join("data"));
        Self::not_started(launch, files, Some(temporary), restart_observers)
    }

    fn not_started(
        LaunchOptions { binary, wal_size }: LaunchOptions,
        files: FileLayout,
        temporary: Option<tempfile::TempDir>,
        restart_observers: &'static str,
    ) -> Result<Self, Error> {
        let ports = ReservedPorts::find().map_err(|e| Error::new(format!("no free ports: {e}")))?;
        Ok(Self {
            binary,
            wal_size,
            ports,
            files,
            _temporary: temporary,
            dev: None,
            standalone: Vec::new(),
            output: Arc::default(),
            parent_pipe: None,
            restart_observers,
            volumes: Vec::new(),
            networks: None,
        })
    }

    /// Starts a cluster in this directory, whose old contents are deleted first and which stays afterwards. Its
    /// processes end with this one in any case, so it may be shared by tests through a `static`.
    ///
    /// # Errors
    /// It did not come up.
    pub fn start_in(binary: &Path, directory: &Path) -> Result<Self, Error> {
        let failed = |e: std::io::Error| Error::new(format!("{}: {e}", directory.display()));
        match std::fs::remove_dir_all(directory) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(failed(e)),
            _ => {}
        }
        std::fs::create_dir_all(directory).map_err(failed)?;
        let mut cluster = Self::not_started(binary.into(), FileLayout::new(directory.join("data")), None, "never")?;
        cluster.restart()?;
        Ok(cluster)
    }

    /// Starts `quorate dev` on the data that is there and waits until it serves.
    ///
    /// # Errors
    /// It did not come up.
    pub fn restart(&mut self) -> Result<(), Error> {
        let parent_pipe = ParentPipe::new().map_err(|e| Error::new(format!("no pipe: {e}")))?;
        let (variable, value) = parent_pipe.environment();
        let mut child = self
            .dev_command()
            .env(variable, value)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|e| Error::new(format!("cannot start {}: {e}", self.binary.display())))?;
        if let Ok(mut output) = self.output.lock() {
            output.clear();
        }
        let streams: [Option<Box<dyn std::io::Read + Send>>; 2] = [
            child.stdout.take().map(|s| Box::new(s) as Box<dyn std::io::Read + Send>),
            child.stderr.take().map(|s| Box::new(s) as Box<dyn std::io::Read + Send>),
        ];
        for stream in streams.into_iter().flatten() {
            let output = self.output.clone();
            // Ends with the process's output.
            std::thread::spawn(move || {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    if let Ok(mut output) = output.lock() {
                        output.push_str(&line);
                        output.push('\n');
                    }
                }
            });
        }
        self.dev = Some(child);
        self.parent_pipe = Some(parent_pipe);
        self.wait_ready()
    }

    fn wait_ready(&mut self) -> Result<(), Error> {
        let started = Instant::now();
        loop {
            if self.dev_output().lines().any(|line| line.starts_with(READY)) {
                return Ok(());
            }
            let ended = match &mut self.dev {
                Some(child) => child.try_wait().ok().flatten(),
                None => return Err(Error::new("the cluster was not started")),
            };
            if let Some(status) = ended {
                return Err(Error::new(format!(
                    "quorate dev ended with {status}:\n{}{}",
                    self.dev_output(),
                    self.logs()
                )));
            }
            if started.elapsed() > START_TIMEOUT {
                return Err(Error::new(format!(
                    "not ready after {START_TIMEOUT:?}:\n{}{}",
                    self.dev_output(),
                    self.logs()
                )));
            }
            std::thread::sleep(POLL);
        }
    }

    /// `quorate dev` with this cluster's data and ports.
    #[must_use]
    pub fn dev_command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg("dev").arg("--data").arg(&self.files.root);
        command.arg("--port-base").arg(self.ports.ports.base.to_string());
        command.arg("--restart-observers").arg(self.restart_observers);
        command.arg("--wal-size").arg(&self.wal_size);
        if let Some(networks) = &self.networks {
            command.arg("--hosts").arg(networks.hosts());
        }
        command
    }

    /// `quorate` talking to this cluster.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.env("QUORATE_OBSERVERS", self.observers().join(",")).stdin(Stdio::null());
        command
    }

    /// What `quorate dev` has printed since its last start.
    #[must_use]
    pub fn dev_output(&self) -> String {
        self.output.lock().map(|output| output.clone()).unwrap_or_default()
    }

    /// The last lines of all processes' logs.
    #[must_use]
    pub fn logs(&self) -> String {
        const LINES: usize = 30;
        let mut all = String::new();
        let Ok(entries) = std::fs::read_dir(self.files.root.join("logs")) else { return all };
        let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        for path in paths {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            if !lines.is_empty() {
                let tail = &lines[lines.len().saturating_sub(LINES)..];
                all.push_str(&format!("--- {}\n{}\n", path.display(), tail.join("\n")));
            }
        }
        all
    }

    /// Its observers.
    #[must_use]
    pub fn observers(&self) -> Vec<String> {
        self.ports.ports.observers()
    }

    /// Its ports.
    #[must_use]
    pub fn ports(&self) -> PortLayout {
        self.ports.ports
    }

    /// Its files.
    #[must_use]
    pub fn files(&self) -> &FileLayout {
        &self.files
    }

    /// The file systems made for it, in the order in which they were.
    #[must_use]
    pub fn volumes(&self) -> &[Arc<Volume>] {
        &self.volumes
    }

    /// Its data nodes' networks.
    #[must_use]
    pub fn networks(&self) -> Option<&Networks> {
        self.networks.as_ref()
    }

    /// A new client.
    ///
    /// # Errors
    /// No observer answers.
    pub async fn client(&self) -> Result<Client, Error> {
        connect(&self.observers()).await
    }

    /// Process id of `quorate dev`.
    #[must_use]
    pub fn dev_pid(&self) -> Option<ProcessId> {
        self.dev.as_ref().map(|child| ProcessId(child.id()))
    }

    /// Nothing that is killed is started again by `quorate dev`, as long as this is held.
    #[must_use]
    pub fn suspend_restarts(&self) -> RestartGuard {
        let dev = self.dev_pid().filter(|dev| dev.signal(Signal::STOP).is_ok());
        RestartGuard(dev)
    }

    /// Every process of the cluster, `quorate dev` last.
    #[must_use]
    pub fn pids(&self) -> Vec<ProcessId> {
        let mut all = Vec::new();
        if let Some(dev) = self.dev_pid() {
            all.extend(descendants(dev));
            all.push(dev);
        }
        for (_, child) in &self.standalone {
            let pid = ProcessId(child.id());
            all.extend(descendants(pid));
            all.push(pid);
        }
        all
    }

    /// Starts one more data node, like the third and in a fault domain of its own; `id` is 4 to 9.
    ///
    /// # Errors
    /// Its configuration cannot be written, or it cannot be started.
    pub fn add_node(&mut self, id: u64) -> Result<(), Error> {
        let (ports, name) = (self.ports(), format!("node-{id}"));
        let failed = |e: std::io::Error| Error::new(format!("no configuration for {name}: {e}"));
        let text = std::fs::read_to_string(self.files.config("node-3")).map_err(failed)?;
        let mut text = text.replace("node-3", &name).replace("node_id = 3", &format!("node_id = {id}"));
        for address in [PortLayout::node, PortLayout::node_peer, PortLayout::node_metrics] {
            text = text.replace(&address(ports, 3).to_string(), &address(ports, id).to_string());
        }
        std::fs::write(self.files.config(&name), text).map_err(failed)?;
        self.start_process("server", id)
    }

    /// Starts one process by itself, from its configuration file, as an operator would: `kind` is `observer` or
    /// `server`, `id` its number.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn start_process(&mut self, kind: &str, id: u64) -> Result<(), Error> {
        let name = if kind == "observer" { format!("observer-{id}") } else { format!("node-{id}") };
        let failed = |e: std::io::Error| Error::new(format!("cannot start {name}: {e}"));
        let output = File::options().create(true).append(true).open(self.files.output(&name)).map_err(failed)?;
        let parent_pipe = self.parent_pipe.as_ref().ok_or_else(|| Error::new("the cluster was not started"))?;
        let (variable, value) = parent_pipe.environment();
        let mut command = match self.networks.as_ref().filter(|_| kind == "server") {
            Some(networks) => networks.command(id, &self.binary)?,
            None => Command::new(&self.binary),
        };
        let child = command
            .env(variable, value)
            .arg(kind)
            .arg("--config")
            .arg(self.files.config(&name))
            .stdin(Stdio::null())
            .stdout(output.try_clone().map_err(failed)?)
            .stderr(output)
            .spawn()
            .map_err(failed)?;
        self.standalone.push((name, child));
        Ok(())
    }

    /// `kill -9` for every process at once, `quorate dev` included.
    pub fn kill_all(&mut self) {
        let all = self.pids();
        // Stopped first, so that no supervisor starts anything in between.
        for pid in &all {
            let _ = pid.signal(Signal::STOP);
        }
        for pid in all.iter().chain(&self.pids()) {
            let _ = pid.kill();
        }
        if let Some(mut dev) = self.dev.take() {
            let _ = dev.wait();
        }
        for (_, child) in &mut self.standalone {
            let _ = child.wait();
        }
        self.standalone.clear();
        let started = Instant::now();
        while all.iter().any(|pid| pid.is_alive()) && started.elapsed() < WAIT_TIMEOUT {
            std::thread::sleep(POLL);
        }
    }

    /// SIGINT to `quorate dev`; waits for its end.
    ///
    /// # Errors
    /// It was not running, or did not end in time.
    pub fn interrupt(&mut self) -> Result<std::process::ExitStatus, Error> {
        let mut dev = self.dev.take().ok_or_else(|| Error::new("quorate dev does not run"))?;
        ProcessId(dev.id()).signal(Signal::INT).map_err(|e| Error::new(format!("SIGINT: {e}")))?;
        let started = Instant::now();
        loop {
            match dev.try_wait() {
                Ok(Some(status)) => return Ok(status),
                Ok(None) if started.elapsed() < WAIT_TIMEOUT => std::thread::sleep(POLL),
                other => {
                    self.dev = Some(dev);
                    return Err(Error::new(format!("quorate dev did not end on SIGINT: {other:?}\n{}", self.logs())));
                }
            }
        }
    }
}

/// See [`Cluster::suspend_restarts`].
#[derive(Debug)]
pub struct RestartGuard(Option<ProcessId>);

impl Drop for RestartGuard {
    fn drop(&mut self) {
        if let Some(dev) = self.0 {
            // It may be gone, with the whole cluster.
            let _ = dev.signal(Signal::CONT);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("quorate dev said:\n{}\n{}", self.dev_output(), self.logs());
        }
        for volume in &self.volumes {
            // A process that waits for a frozen disk does not even die.
            let _ = volume.thaw();
        }
        self.kill_all();
        // Before the directory that they are mounted in.
        self.volumes.clear();
    }
}
