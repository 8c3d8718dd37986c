//! The node process, as the supervisor sees it: started or adopted, watched through a pidfd, and stopped by a signal.

use std::io::{BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::process::{ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::ids::Incarnation;
use rustix::event::{poll, PollFd, PollFlags};
use rustix::process::{pidfd_open, pidfd_send_signal, Pid, PidfdFlags, Signal};
use tokio::sync::watch;

use super::{ChildCommand, ENV_DIE_WITH, ENV_LAST_EXIT, ENV_SUPERVISOR_HASH};
use crate::error::ServerError;

/// The prefix of the line on standard output by which a node reports its incarnation to the supervisor.
pub(crate) const INCARNATION_LINE: &str = "incarnation ";
/// How long to wait for that line after the node has exited.
const INCARNATION_WAIT: Duration = Duration::from_millis(100);

/// One node process.
#[derive(Debug)]
pub(super) struct Child {
    pid: i32,
    pidfd: Arc<OwnedFd>,
    has_exited: watch::Receiver<bool>,
    /// `None` for an adopted process, because only its parent can collect its exit status.
    process: Option<std::process::Child>,
    incarnation: watch::Receiver<Option<Incarnation>>,
}

impl Child {
    /// Starts a node.
    pub fn start(
        command: &ChildCommand,
        secret: &str,
        last_exit: Option<i32>,
        exit_with_pid: Option<i32>,
    ) -> Result<Self, ServerError> {
        let mut builder = Command::new(&command.program);
        builder
            .args(&command.args)
            .env(ENV_SUPERVISOR_HASH, hash(secret))
            .env_remove(ENV_LAST_EXIT)
            .env_remove(ENV_DIE_WITH)
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        if let Some(status) = last_exit {
            builder.env(ENV_LAST_EXIT, status.to_string());
        }
        if let Some(pid) = exit_with_pid {
            builder.env(ENV_DIE_WITH, pid.to_string());
        }
        let program = command.program.display();
        let mut process =
            builder.spawn().map_err(|e| ServerError::Supervisor(format!("cannot start {program}: {e}")))?;
        let (sender, incarnation) = watch::channel(None);
        match watch_child(&mut process, sender) {
            Ok((pid, (pidfd, has_exited))) => Ok(Self { pid, pidfd, has_exited, process: Some(process), incarnation }),
            Err(error) => {
                // The process cannot be watched, so kill and reap it.
                let _ = process.kill();
                let _ = process.wait();
                Err(error)
            }
        }
    }

    /// Watches a node that another supervisor started.
    pub fn adopt(pid: i32, incarnation: Incarnation) -> Result<Self, ServerError> {
        let (_, incarnation) = watch::channel(Some(incarnation));
        let (pidfd, has_exited) = open(pid)?;
        Ok(Self { pid, pidfd, has_exited, process: None, incarnation })
    }

    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Waits for the exit. Returns the exit code or the negated signal number, or `None` for an adopted process.
    pub async fn exited(&mut self) -> Result<Option<i32>, ServerError> {
        use std::os::unix::process::ExitStatusExt;
        let fault = |e| ServerError::io("cannot watch the node", e);
        // The watcher thread always sets the flag before it ends.
        let _ = self.has_exited.wait_for(|has_exited| *has_exited).await;
        let Some(process) = &mut self.process else { return Ok(None) };
        let status = process.wait().map_err(fault)?;
        Ok(status.code().or_else(|| status.signal().map(|signal| -signal)))
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        // If the process has already exited, `exited` reports that.
        let _ = pidfd_send_signal(&self.pidfd, Signal::TERM);
    }

    /// The node's incarnation. `None` if it exited before it had one, in which case no exit notice is needed.
    pub async fn incarnation(&mut self) -> Option<Incarnation> {
        let known = tokio::time::timeout(INCARNATION_WAIT, self.incarnation.wait_for(Option::is_some)).await;
        known.ok()?.ok().and_then(|incarnation| *incarnation)
    }
}

/// A pidfd, and a flag that becomes true when the process exits.
type Watched = (Arc<OwnedFd>, watch::Receiver<bool>);

/// Starts the threads that watch a new process's output and exit.
fn watch_child(
    process: &mut std::process::Child,
    incarnation: watch::Sender<Option<Incarnation>>,
) -> Result<(i32, Watched), ServerError> {
    let pid = i32::try_from(process.id()).map_err(|e| ServerError::Supervisor(e.to_string()))?;
    if let Some(output) = process.stdout.take() {
        read_output(output, incarnation)?;
    }
    Ok((pid, open(pid)?))
}

/// The BLAKE3 hash of the secret, which the node presents to the observers.
pub(super) fn hash(secret: &str) -> String {
    blake3::hash(secret.as_bytes()).to_hex().to_string()
}

/// Reads the node's standard output on a dedicated thread, which ends with the node.
fn read_output(output: ChildStdout, incarnation: watch::Sender<Option<Incarnation>>) -> Result<(), ServerError> {
    let reader = move || {
        for line in BufReader::new(output).lines() {
            let Ok(line) = line else { return };
            if let Some(number) = line.strip_prefix(INCARNATION_LINE).and_then(|n| n.trim().parse().ok()) {
                incarnation.send_replace(Some(Incarnation(number)));
            }
        }
    };
    std::thread::Builder::new()
        .name("node-output".to_owned())
        .spawn(reader)
        .map(drop)
        .map_err(|e| ServerError::io("cannot start a thread", e))
}

/// Opens a pidfd for the process, and watches it on a dedicated thread.
fn open(pid: i32) -> Result<Watched, ServerError> {
    let fd = Arc::new(pidfd(pid).map_err(|e| ServerError::io(format!("cannot watch process {pid}"), e))?);
    let (sender, has_exited) = watch::channel(false);
    let watched = Arc::clone(&fd);
    let watch = move || {
        wait(&watched);
        sender.send_replace(true);
    };
    let thread = std::thread::Builder::new().name("node-exit".to_owned()).spawn(watch);
    thread.map_err(|e| ServerError::io("cannot start a thread", e))?;
    Ok((fd, has_exited))
}

/// Blocks until the process has exited.
fn wait(pidfd: &OwnedFd) {
    // Only a signal interrupts the wait.
    while poll(&mut [PollFd::new(pidfd, PollFlags::IN)], None).is_err() {}
}

fn pidfd(pid: i32) -> std::io::Result<OwnedFd> {
    let pid = Pid::from_raw(pid).ok_or(std::io::ErrorKind::InvalidInput)?;
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

/// Makes this process exit when its parent does. Returns the parent's process ID, if there is one.
pub(super) fn exit_with_parent() -> Result<Option<i32>, ServerError> {
    let parent = rustix::process::getppid().map(Pid::as_raw_pid);
    if let Some(parent) = parent {
        exit_with(parent)?;
    }
    Ok(parent)
}

/// Makes this process exit when process `pid` does. A parent-death signal is not enough: it fires when the parent's
/// *thread* ends, and does not reach grandchildren.
pub(crate) fn exit_with(pid: i32) -> Result<(), ServerError> {
    let watched = pidfd(pid);
    let watch = move || {
        if let Ok(fd) = watched {
            wait(&fd);
        }
        // If the pidfd could not be opened, the process had already exited.
        std::process::exit(0);
    };
    std::thread::Builder::new()
        .name("end-with".to_owned())
        .spawn(watch)
        .map(drop)
        .map_err(|e| ServerError::io("cannot start a thread", e))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> ChildCommand {
        ChildCommand { program: "/bin/sh".into(), args: vec!["-c".into(), script.into()] }
    }

    #[tokio::test]
    async fn an_exit_reports_the_status_and_the_incarnation() {
        let mut child = Child::start(&shell("echo incarnation 7; exit 3"), "s", None, None).unwrap();
        assert_eq!(child.exited().await.unwrap(), Some(3));
        assert_eq!(child.incarnation().await, Some(Incarnation(7)));
    }

    #[tokio::test]
    async fn a_killed_node_has_the_signal_as_status() {
        let mut child = Child::start(&shell("kill -9 $$"), "s", None, None).unwrap();
        assert_eq!(child.exited().await.unwrap(), Some(-9));
        assert_eq!(child.incarnation().await, None);
    }

    #[tokio::test]
    async fn an_adopted_node_is_watched_too() {
        let mut process = Command::new("/bin/sh").args(["-c", "read x"]).stdin(Stdio::piped()).spawn().unwrap();
        let mut child = Child::adopt(i32::try_from(process.id()).unwrap(), Incarnation(4)).unwrap();
        drop(process.stdin.take());
        assert_eq!(child.exited().await.unwrap(), None);
        assert_eq!(child.incarnation().await, Some(Incarnation(4)));
        process.wait().unwrap();
    }

    #[tokio::test]
    async fn the_node_gets_the_hash_and_never_the_secret() {
        let script = format!("test \"${ENV_SUPERVISOR_HASH}\" = {} && ! env | grep -q hidden", hash("hidden"));
        let mut child = Child::start(&shell(&script), "hidden", None, None).unwrap();
        assert_eq!(child.exited().await.unwrap(), Some(0));
    }
}
