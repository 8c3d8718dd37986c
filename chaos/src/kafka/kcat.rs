//! Starts `kcat` processes with a cluster's Kafka addresses and credentials.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorate_ops::Secret;
use quorate_proto::convert::PROTOCOL_VERSION;
use quorate_proto::v1::directory_client::DirectoryClient;
use quorate_proto::v1::WatchRoutesRequest;
use rustix::process::{set_parent_process_death_signal, Signal};
use tempfile::NamedTempFile;

use super::POLL;
use crate::cluster::process::ProcessId;
use crate::cluster::ClusterAccess;
use crate::Error;

const TOOL: &str = "kcat";
/// Longest wait for one observer's routes.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(5);

/// Why this machine cannot run a Kafka load; `None` if it can.
#[must_use]
pub fn unavailable() -> Option<String> {
    let missing = Command::new(TOOL).arg("-V").stdin(Stdio::null()).output().is_err();
    missing.then(|| format!("cannot run Kafka clients: the tool {TOOL} is missing; install {TOOL}"))
}

/// The settings that all processes of a load share.
pub(super) struct Kcat {
    /// Has mode 0600. A password must not be an argument, because other users can read a command line.
    config: NamedTempFile,
}

impl Kcat {
    pub(super) async fn configure(access: &ClusterAccess) -> Result<Self, Error> {
        let mut settings = security_settings(access)?;
        settings.push(("bootstrap.servers", bootstrap_servers(access).await?));
        let write = || -> io::Result<NamedTempFile> {
            let mut file = NamedTempFile::new()?;
            settings.iter().try_for_each(|(key, value)| writeln!(file, "{key}={value}"))?;
            Ok(file)
        };
        Ok(Self { config: write().map_err(|error| Error::new(format!("cannot configure {TOOL}: {error}")))? })
    }

    /// Starts a process. It is killed when the calling thread exits, so it cannot outlive a killed drill.
    pub(super) fn spawn(&self, args: &[&str]) -> Result<(Process, ChildStdin, ChildStdout), Error> {
        let mut command = Command::new(TOOL);
        // Without `-E`, kcat exits at errors from which librdkafka recovers.
        command.arg("-F").arg(self.config.path()).arg("-E").args(args);
        // Ctrl-C is for the parent, which ends its clients in order.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        #[allow(unsafe_code)]
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        unsafe {
            command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?));
        }
        let mut child = command.spawn().map_err(|error| Error::new(format!("cannot start {TOOL}: {error}")))?;
        let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
        let ((stdin, stdout), stderr) = pipes.expect("all three are piped");
        let log = Arc::<Mutex<Vec<LogLine>>>::default();
        let lines = Arc::clone(&log);
        let reader = std::thread::spawn(move || {
            for text in BufReader::new(stderr).lines().map_while(Result::ok) {
                let line = LogLine { at: Instant::now(), text };
                lines.lock().push(line);
            }
        });
        Ok((Process { child, log, reader }, stdin, stdout))
    }
}

/// A line of a process's standard error.
pub(super) struct LogLine {
    pub(super) at: Instant,
    pub(super) text: String,
}

/// A `kcat` process. Dropping it kills the process.
pub(super) struct Process {
    child: Child,
    log: Arc<Mutex<Vec<LogLine>>>,
    /// Ends when the process has exited and its log is complete.
    reader: JoinHandle<()>,
}

impl Process {
    pub(super) fn log(&self) -> MutexGuard<'_, Vec<LogLine>> {
        self.log.lock()
    }

    /// The last line of the log, as the end of an error message.
    pub(super) fn last_words(&self) -> String {
        self.log().last().map_or_else(String::new, |line| format!("; {TOOL} said: {}", line.text))
    }

    pub(super) fn terminate(&self) {
        // The process may have exited already.
        let _ = ProcessId(self.child.id()).signal(Signal::TERM);
    }

    /// Waits for the exit, and kills the process after `timeout`.
    pub(super) async fn wait(&mut self, timeout: Duration) {
        let started = Instant::now();
        while !self.reader.is_finished() {
            if started.elapsed() >= timeout {
                let _ = self.child.kill();
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn security_settings(access: &ClusterAccess) -> Result<Vec<(&'static str, String)>, Error> {
    let ClusterAccess { profile, secret, .. } = access;
    let file = |key, path: &Option<PathBuf>| path.as_ref().map(|path| (key, path.display().to_string()));
    let Some(ca) = file("ssl.ca.location", &profile.ca_file) else { return Ok(Vec::new()) };
    let certificate = file("ssl.certificate.location", &profile.cert_file);
    match (secret, certificate.zip(file("ssl.key.location", &profile.key_file))) {
        (Some(Secret::Password { user, password }), _) => Ok(vec![
            ca,
            ("security.protocol", "SASL_SSL".to_owned()),
            ("sasl.mechanism", "SCRAM-SHA-256".to_owned()),
            ("sasl.username", user.clone()),
            ("sasl.password", password.clone()),
        ]),
        (None, Some((certificate, key))) => Ok(vec![ca, ("security.protocol", "SSL".to_owned()), certificate, key]),
        _ => Err(Error::new("the drill's Kafka clients need a certificate or a password, and cannot use a token")),
    }
}

/// The Kafka addresses in the routes of the first observer that answers.
async fn bootstrap_servers(access: &ClusterAccess) -> Result<String, Error> {
    for observer in &access.profile.observers {
        let mut directory = DirectoryClient::new(access.security.channel(observer)?);
        let request = WatchRoutesRequest {
            protocol_version: PROTOCOL_VERSION,
            client_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..WatchRoutesRequest::default()
        };
        let first = async { directory.watch_routes(request).await?.into_inner().message().await };
        let Ok(Ok(Some(routes))) = tokio::time::timeout(ROUTES_TIMEOUT, first).await else { continue };
        let addresses: Vec<String> =
            routes.nodes.into_iter().map(|node| node.kafka_address).filter(|address| !address.is_empty()).collect();
        if addresses.is_empty() {
            return Err(Error::new("no data node has a Kafka listener"));
        }
        return Ok(addresses.join(","));
    }
    Err(Error::new("no observer returned the routes"))
}
