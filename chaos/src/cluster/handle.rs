//! Starts `quorate dev`, kills its processes, and starts them again.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_client::{filled, Client, Profile};
use quorate_ops::dev_layout::{FileLayout, Hosts, PortLayout, ReservedPorts};
use quorate_ops::parent_pipe::ParentPipe;
use rustix::process::Signal;

use super::{POLL, WAIT_TIMEOUT};
use crate::cluster::network::Networks;
use crate::cluster::process::{descendants, ProcessId};
use crate::cluster::volume::Volume;
use crate::cluster::ClusterAccess;
use crate::Error;

/// Allows for a heavily loaded machine. A normal cold start takes about 2 s.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// `quorate dev` prints a line with this prefix when the cluster serves.
const READY: &str = "Ready";

/// The default write-ahead log size. Three logs of production size take 9 GB.
pub const DEV_WAL_SIZE: &str = "dev";

/// How to start a cluster.
#[derive(Clone, Debug)]
pub struct LaunchOptions {
    /// Path of the `quorate` binary.
    pub binary: PathBuf,
    /// The value of `quorate dev --wal-size`.
    pub wal_size: String,
    /// Whether to pass `--secure`.
    pub secure: bool,
    /// The value of `quorate dev --shards`. `None` leaves the number of shards to the nodes.
    pub shards: Option<&'static str>,
    /// Variables for the cluster's processes and for [`Cluster::command`], such as settings and credentials.
    pub environment: Vec<(&'static str, String)>,
}

/// The options of a test. Its nodes have different numbers of shards, whatever the machine's size.
impl From<&Path> for LaunchOptions {
    fn from(binary: &Path) -> Self {
        Self {
            binary: binary.to_owned(),
            wal_size: DEV_WAL_SIZE.to_owned(),
            secure: false,
            shards: Some("3,2,1"),
            environment: Vec::new(),
        }
    }
}

/// A `quorate dev` process and its descendants. Dropping it kills them, and deletes the data directory if it is
/// temporary.
#[derive(Debug)]
pub struct Cluster {
    binary: PathBuf,
    wal_size: String,
    secure: bool,
    shards: Option<&'static str>,
    environment: Vec<(&'static str, String)>,
    ports: ReservedPorts,
    files: FileLayout,
    _temporary: Option<tempfile::TempDir>,
    dev: Option<Child>,
    standalone: Vec<(String, Child)>,
    output: Arc<Mutex<String>>,
    parent_pipe: Option<ParentPipe>,
    restart_observers: &'static str,
    own_process_group: bool,
    volumes: Vec<Arc<Volume>>,
    networks: Option<Networks>,
}

impl Cluster {
    /// Starts a cluster in a temporary directory on free ports, and waits until it serves.
    ///
    /// # Errors
    /// The cluster did not start. The message includes its output.
    pub fn start(binary: &Path) -> Result<Self, Error> {
        Self::start_with(binary, "never")
    }

    /// As [`Self::start`]. An observer that exits is restarted after `restart_observers` (`2s`, `never`).
    ///
    /// # Errors
    /// The cluster did not start.
    pub fn start_with(launch: impl Into<LaunchOptions>, restart_observers: &'static str) -> Result<Self, Error> {
        let mut cluster = Self::temporary(launch.into(), restart_observers)?;
        cluster.restart()?;
        Ok(cluster)
    }

    /// As [`Self::start_with`], in its own process group. The cluster then outlives a Ctrl-C in the terminal for as
    /// long as this process does.
    ///
    /// # Errors
    /// The cluster did not start.
    pub fn start_detached(launch: LaunchOptions, restart_observers: &'static str) -> Result<Self, Error> {
        let mut cluster = Self::temporary(launch, restart_observers)?;
        cluster.own_process_group = true;
        cluster.restart()?;
        Ok(cluster)
    }

    /// As [`Self::start`], with this many data nodes.
    ///
    /// # Errors
    /// The cluster did not start.
    pub fn start_with_nodes(binary: &Path, nodes: u64) -> Result<Self, Error> {
        let mut cluster = Self::temporary(binary.into(), "never")?;
        cluster.ports.ports.nodes = nodes;
        cluster.restart()?;
        Ok(cluster)
    }

    /// As [`Self::start_with`], followed by [`Self::move_to_volumes`].
    ///
    /// # Errors
    /// Mounting failed, or the cluster did not start.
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
    /// Mounting failed, or the cluster did not start.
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

    /// As [`Self::start_with`], with each data node and its supervisor in a separate network namespace.
    ///
    /// # Errors
    /// The thread has not called [`crate::cluster::network::enter`], or the cluster did not start.
    pub fn start_on_networks(launch: impl Into<LaunchOptions>, restart_observers: &'static str) -> Result<Self, Error> {
        let mut cluster = Self::temporary(launch.into(), restart_observers)?;
        cluster.networks = Some(Networks::new()?);
        cluster.ports.ports.hosts = Hosts::Namespaces;
        cluster.restart()?;
        Ok(cluster)
    }

    /// Prepares a cluster in a temporary directory without starting it.
    fn temporary(launch: LaunchOptions, restart_observers: &'static str) -> Result<Self, Error> {
        let temporary = tempfile::Builder::new()
            .prefix("quorate-")
            .tempdir()
            .map_err(|e| Error::new(format!("cannot create a temporary directory: {e}")))?;
        let files = FileLayout::new(temporary.path().join("data"));
        Self::not_started(launch, files, Some(temporary), restart_observers)
    }

    fn not_started(
        LaunchOptions { binary, wal_size, secure, shards, environment }: LaunchOptions,
        files: FileLayout,
        temporary: Option<tempfile::TempDir>,
        restart_observers: &'static str,
    ) -> Result<Self, Error> {
        let ports = ReservedPorts::find().map_err(|e| Error::new(format!("cannot reserve ports: {e}")))?;
        Ok(Self {
            binary,
            wal_size,
            secure,
            shards,
            environment,
            ports,
            files,
            _temporary: temporary,
            dev: None,
            standalone: Vec::new(),
            output: Arc::default(),
            parent_pipe: None,
            restart_observers,
            own_process_group: false,
            volumes: Vec::new(),
            networks: None,
        })
    }

    /// Starts a cluster in `directory`, which is emptied first and kept afterwards. The cluster exits with this process
    /// even if it is never dropped, so tests may share it through a `static`.
    ///
    /// # Errors
    /// The cluster did not start.
    pub fn start_in(launch: impl Into<LaunchOptions>, directory: &Path) -> Result<Self, Error> {
        let failed = |e: std::io::Error| Error::new(format!("{}: {e}", directory.display()));
        match std::fs::remove_dir_all(directory) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(failed(e)),
            _ => {}
        }
        std::fs::create_dir_all(directory).map_err(failed)?;
        let mut cluster = Self::not_started(launch.into(), FileLayout::new(directory.join("data")), None, "never")?;
        cluster.restart()?;
        Ok(cluster)
    }

    /// Starts `quorate dev` on the existing data, and waits until it serves.
    ///
    /// # Errors
    /// The cluster did not start.
    pub fn restart(&mut self) -> Result<(), Error> {
        let parent_pipe = ParentPipe::new().map_err(|e| Error::new(format!("cannot create the parent pipe: {e}")))?;
        let (variable, value) = parent_pipe.environment();
        let mut command = self.dev_command();
        if self.own_process_group {
            command.process_group(0);
        }
        let mut child = command
            .env(variable, value)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|e| Error::new(format!("cannot start {}: {e}", self.binary.display())))?;
        self.output.lock().clear();
        let streams: [Option<Box<dyn std::io::Read + Send>>; 2] = [
            child.stdout.take().map(|s| Box::new(s) as Box<dyn std::io::Read + Send>),
            child.stderr.take().map(|s| Box::new(s) as Box<dyn std::io::Read + Send>),
        ];
        for stream in streams.into_iter().flatten() {
            let output = self.output.clone();
            // The thread ends when the process closes its output.
            std::thread::spawn(move || {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    output.lock().push_str(&(line + "\n"));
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
                    "quorate dev exited with {status}:\n{}{}",
                    self.dev_output(),
                    self.logs()
                )));
            }
            if started.elapsed() > START_TIMEOUT {
                return Err(Error::new(format!(
                    "the cluster is not ready after {START_TIMEOUT:?}:\n{}{}",
                    self.dev_output(),
                    self.logs()
                )));
            }
            std::thread::sleep(POLL);
        }
    }

    /// A `quorate dev` command with this cluster's data directory and ports.
    #[must_use]
    pub fn dev_command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.envs(self.environment.clone());
        command.arg("dev").arg("--data").arg(&self.files.root);
        command.arg("--port-base").arg(self.ports.ports.base.to_string());
        command.arg("--restart-observers").arg(self.restart_observers);
        command.arg("--wal-size").arg(&self.wal_size);
        command.arg("--nodes").arg(self.ports.ports.nodes.to_string());
        command.args(self.secure.then_some("--secure"));
        command.args(self.shards.into_iter().flat_map(|shards| ["--shards", shards]));
        if let Some(networks) = &self.networks {
            command.arg("--hosts").arg(networks.hosts());
        }
        command
    }

    /// A `quorate` command that connects to this cluster, as its admin if it is secure.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.envs(self.environment.clone());
        command.env("QUORATE_OBSERVERS", self.observers().join(",")).stdin(Stdio::null());
        if self.secure {
            command.env("QUORATE_PROFILE", self.files.admin_profile());
        }
        command
    }

    /// What `quorate dev` has printed since its last start.
    #[must_use]
    pub fn dev_output(&self) -> String {
        self.output.lock().clone()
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

    /// The observers' addresses.
    #[must_use]
    pub fn observers(&self) -> Vec<String> {
        self.ports.ports.observers()
    }

    /// The cluster's ports.
    #[must_use]
    pub fn ports(&self) -> PortLayout {
        self.ports.ports
    }

    /// The cluster's files.
    #[must_use]
    pub fn files(&self) -> &FileLayout {
        &self.files
    }

    /// The file systems that `mount` returned, in the same order.
    #[must_use]
    pub fn volumes(&self) -> &[Arc<Volume>] {
        &self.volumes
    }

    /// The data nodes' network namespaces, if they have any.
    #[must_use]
    pub fn networks(&self) -> Option<&Networks> {
        self.networks.as_ref()
    }

    /// A new client. In a secure cluster it is the admin.
    ///
    /// # Errors
    /// No observer answers.
    pub async fn client(&self) -> Result<Client, Error> {
        self.access()?.connect().await
    }

    /// The observers, and the admin's credentials if the cluster is secure.
    ///
    /// # Errors
    /// The admin's profile cannot be read.
    pub fn access(&self) -> Result<ClusterAccess, Error> {
        let profile = self.secure.then(|| Profile::read(&self.files.admin_profile())).transpose();
        let profile = profile.map_err(|error| Error::new(error.to_string()))?.unwrap_or_default();
        ClusterAccess::load(filled!(Profile { observers: self.observers(), ..profile }), None)
    }

    /// The process ID of `quorate dev`.
    #[must_use]
    pub fn dev_pid(&self) -> Option<ProcessId> {
        self.dev.as_ref().map(|child| ProcessId(child.id()))
    }

    /// Pauses `quorate dev` until the guard is dropped, so that it restarts nothing.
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

    /// Starts another data node, configured like node 3 but in its own fault domain. `id` is 4 to 9.
    ///
    /// # Errors
    /// The configuration cannot be written, or the process cannot be started.
    pub fn add_node(&mut self, id: u64) -> Result<(), Error> {
        let (ports, name) = (self.ports(), format!("node-{id}"));
        let failed = |e: std::io::Error| Error::new(format!("cannot write the configuration of {name}: {e}"));
        let text = std::fs::read_to_string(self.files.config("node-3")).map_err(failed)?;
        let mut text = text.replace("node-3", &name).replace("node_id = 3", &format!("node_id = {id}"));
        for address in [PortLayout::node, PortLayout::node_peer, PortLayout::node_metrics, PortLayout::node_kafka] {
            text = text.replace(&address(ports, 3).to_string(), &address(ports, id).to_string());
        }
        std::fs::write(self.files.config(&name), text).map_err(failed)?;
        self.start_process("server", id)
    }

    /// Starts one process from its configuration file, without `quorate dev`. `kind` is `observer` or `server`.
    ///
    /// # Errors
    /// The process cannot be started.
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
            .envs(self.environment.clone())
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

    /// Kills every process, including `quorate dev`, and waits until they have exited.
    pub fn kill_all(&mut self) {
        let all = self.pids();
        // Pause them first, so that no supervisor restarts a node in between.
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

    /// Sends SIGINT to `quorate dev`, and waits for it to exit.
    ///
    /// # Errors
    /// It was not running, or it did not exit in time.
    pub fn interrupt(&mut self) -> Result<std::process::ExitStatus, Error> {
        let mut dev = self.dev.take().ok_or_else(|| Error::new("quorate dev is not running"))?;
        ProcessId(dev.id()).signal(Signal::INT).map_err(|e| Error::new(format!("SIGINT: {e}")))?;
        let started = Instant::now();
        loop {
            match dev.try_wait() {
                Ok(Some(status)) => return Ok(status),
                Ok(None) if started.elapsed() < WAIT_TIMEOUT => std::thread::sleep(POLL),
                other => {
                    self.dev = Some(dev);
                    return Err(Error::new(format!("quorate dev did not exit on SIGINT: {other:?}\n{}", self.logs())));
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
            // The cluster may have been stopped already.
            let _ = dev.signal(Signal::CONT);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("output of quorate dev:\n{}\n{}", self.dev_output(), self.logs());
        }
        for volume in &self.volumes {
            // A process that is blocked on a frozen file system cannot be killed.
            let _ = volume.thaw();
        }
        self.kill_all();
        // Unmount before the temporary directory is deleted.
        self.volumes.clear();
    }
}
