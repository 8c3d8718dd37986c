//! Processes of this host: signals, parents, CPU time.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

pub use rustix::process::Signal;
use rustix::process::{kill_process, test_kill_process, Pid};

use crate::Error;

/// A process ID on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId(pub u32);

impl std::fmt::Display for ProcessId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "pid {}", self.0)
    }
}

/// `USER_HZ`: the unit of `/proc/<pid>/stat`, 100 on every Linux ABI.
const TICKS_PER_SECOND: u64 = 100;

/// Fields of `/proc/<pid>/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// `R`, `S`, `D`, `T`, `Z` …
    pub state: char,
    /// The parent process.
    pub parent: ProcessId,
    /// CPU time used by all its threads, user and kernel, in steps of 10 ms.
    pub cpu: Duration,
    /// Start time in clock ticks after boot. Together with the process ID it identifies the process uniquely.
    pub start: u64,
}

impl ProcessId {
    fn pid(self) -> io::Result<Pid> {
        i32::try_from(self.0)
            .ok()
            .and_then(Pid::from_raw)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("{self} is not a valid process ID")))
    }

    /// This process.
    #[must_use]
    pub fn current() -> Self {
        Self(std::process::id())
    }

    /// Sends `signal`.
    ///
    /// # Errors
    /// The process does not exist, or belongs to another user.
    pub fn signal(self, signal: Signal) -> io::Result<()> {
        kill_process(self.pid()?, signal).map_err(Into::into)
    }

    /// Sends SIGKILL.
    ///
    /// # Errors
    /// As [`Self::signal`].
    pub fn kill(self) -> io::Result<()> {
        self.signal(Signal::KILL)
    }

    /// Whether the process may still hold its files and ports. After SIGKILL, the main thread can be a zombie while
    /// another thread still waits for a flush. That counts as alive; a zombie without other threads does not.
    #[must_use]
    pub fn is_alive(self) -> bool {
        match self.stat() {
            Ok(stat) if matches!(stat.state, 'Z' | 'X') => {
                std::fs::read_dir(format!("/proc/{}/task", self.0)).is_ok_and(|threads| threads.count() > 1)
            }
            Ok(_) => true,
            Err(_) => self.pid().is_ok_and(|pid| test_kill_process(pid).is_ok()),
        }
    }

    /// Whether the process's first argument is `verb`. Guards against mistaking a process ID from another host for a
    /// local one.
    #[must_use]
    pub fn runs_subcommand(self, verb: &str) -> bool {
        self.arguments().get(1).is_some_and(|argument| argument == verb)
    }

    /// Its command line, program first. Empty if the process has exited.
    #[must_use]
    pub fn arguments(self) -> Vec<String> {
        let line = std::fs::read(format!("/proc/{}/cmdline", self.0)).unwrap_or_default();
        String::from_utf8_lossy(&line).split_terminator('\0').map(str::to_owned).collect()
    }

    /// Its resident memory in bytes. `None` if the process has exited.
    #[must_use]
    pub fn resident_bytes(self) -> Option<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0)).ok()?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.trim().strip_suffix(" kB")?;
        Some(kib.parse::<u64>().ok()? << 10)
    }

    /// The number of its open file descriptors. `None` if the process has exited, or belongs to another user.
    #[must_use]
    pub fn open_descriptors(self) -> Option<usize> {
        Some(std::fs::read_dir(format!("/proc/{}/fd", self.0)).ok()?.count())
    }

    /// Reads `/proc/<pid>/stat`.
    ///
    /// # Errors
    /// No such process.
    pub fn stat(self) -> io::Result<Stat> {
        let text = std::fs::read_to_string(format!("/proc/{}/stat", self.0))?;
        parse_stat(&text).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "cannot parse /proc/pid/stat"))
    }
}

fn parse_stat(text: &str) -> Option<Stat> {
    // The second field is the command in parentheses and may hold anything.
    let (_, rest) = text.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(Stat {
        state: fields.first()?.chars().next()?,
        parent: ProcessId(fields.get(1)?.parse().ok()?),
        cpu: Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND),
        start: fields.get(19)?.parse().ok()?,
    })
}

/// Sends `signal` to each process, in order.
///
/// # Errors
/// A process cannot be signalled. The ones after it are skipped.
pub fn signal_all(processes: &[ProcessId], signal: Signal) -> Result<(), Error> {
    for process in processes {
        process.signal(signal).map_err(|e| Error::new(format!("cannot send {signal:?} to {process}: {e}")))?;
    }
    Ok(())
}

/// All processes below `root`, children before grandchildren, without `root` itself.
#[must_use]
pub fn descendants(root: ProcessId) -> Vec<ProcessId> {
    let mut parents: Vec<(ProcessId, ProcessId)> = Vec::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        if let Ok(stat) = ProcessId(pid).stat() {
            parents.push((stat.parent, ProcessId(pid)));
        }
    }
    let mut found = vec![root];
    let mut at = 0;
    while at < found.len() {
        let parent = found[at];
        found.extend(parents.iter().filter(|(p, _)| *p == parent).map(|(_, child)| *child));
        at += 1;
    }
    found.remove(0);
    found
}

/// Total CPU time of these processes. A process that has exited counts as zero.
#[must_use]
pub fn cpu_of(pids: &[ProcessId]) -> Duration {
    pids.iter().filter_map(|pid| pid.stat().ok()).map(|stat| stat.cpu).sum()
}

/// What one thread has used since it started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThreadStat {
    /// The thread's name, which the kernel cuts to 15 bytes.
    pub name: String,
    /// CPU time, user and kernel, in steps of 10 ms.
    pub cpu: Duration,
    /// Voluntary and involuntary context switches.
    pub context_switches: u64,
}

/// The threads of a process, by thread ID. Empty if the process has exited.
#[must_use]
pub fn threads(pid: ProcessId) -> BTreeMap<u32, ThreadStat> {
    let read = |entry: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let status = std::fs::read_to_string(entry.path().join("status")).ok()?;
        let switches = status.lines().filter_map(|line| line.split_once("ctxt_switches:"));
        let thread = ThreadStat {
            name: stat.split_once('(')?.1.rsplit_once(')')?.0.to_owned(),
            cpu: parse_stat(&stat)?.cpu,
            context_switches: switches.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum(),
        };
        Some((entry.file_name().to_str()?.parse().ok()?, thread))
    };
    std::fs::read_dir(format!("/proc/{}/task", pid.0)).into_iter().flatten().flatten().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_when_the_command_name_contains_parentheses() {
        let text = "42 (a) b (c)) S 7 42 42 0 -1 4194560 1 0 0 0 150 50 0 0 20 0 3 0 9999 1 1";
        let stat = parse_stat(text).expect("parses");
        assert_eq!(stat.parent, ProcessId(7));
        assert_eq!(stat.cpu, Duration::from_secs(2));
        assert_eq!((stat.state, stat.start), ('S', 9999));
    }

    #[test]
    fn this_process_is_alive_and_has_a_parent() {
        let own = ProcessId::current();
        assert!(own.is_alive());
        std::thread::sleep(Duration::from_millis(1));
        assert!(threads(own).values().any(|thread| thread.context_switches > 0));
        assert!(descendants(own.stat().expect("own stat").parent).contains(&own));
    }

    #[test]
    fn a_killed_child_is_not_alive_even_as_a_zombie() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("sleep starts");
        let pid = ProcessId(child.id());
        assert!(pid.is_alive());
        pid.kill().expect("our own child");
        while pid.is_alive() {
            std::thread::yield_now();
        }
        child.wait().expect("reaped");
    }
}
