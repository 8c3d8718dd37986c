//! CPU time, context switches and disk writes of a set of processes over an interval.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::cluster::process::{cpu_of, threads, ProcessId, ThreadStat};
use crate::cluster::LocalProcess;

/// The role of the process that measures.
pub const CLIENT: &str = "client";

/// Resources that a set of processes has used.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// The length of the interval.
    pub elapsed: Duration,
    /// Total CPU time.
    pub cpu: Duration,
    /// Bytes written to storage.
    pub written: u64,
    /// Every thread that was alive at the end of the interval.
    pub threads: Vec<ThreadUsage>,
}

/// Resources that one thread has used.
#[derive(Clone, Debug)]
pub struct ThreadUsage {
    /// The role of its process.
    pub role: &'static str,
    /// The name of its process.
    pub process: String,
    /// Its name, and its usage in the interval.
    pub stat: ThreadStat,
}

/// Measures [`Usage`] from its creation on.
#[derive(Debug)]
pub struct UsageMeter {
    started: Instant,
    baselines: Vec<(LocalProcess, Counters)>,
}

/// What one process has used since it started.
#[derive(Debug)]
struct Counters {
    cpu: Duration,
    written: u64,
    threads: BTreeMap<u32, ThreadStat>,
}

impl Counters {
    fn read(pid: ProcessId) -> Self {
        Self { cpu: cpu_of(&[pid]), written: bytes_written(pid).unwrap_or_default(), threads: threads(pid) }
    }
}

impl UsageMeter {
    /// Starts to measure this process and those of the cluster.
    #[must_use]
    pub fn start(cluster: Vec<LocalProcess>) -> Self {
        let client = LocalProcess { role: CLIENT, name: CLIENT.to_owned(), pid: ProcessId::current() };
        let baseline = |process: LocalProcess| {
            let counters = Counters::read(process.pid);
            (process, counters)
        };
        Self { baselines: cluster.into_iter().chain([client]).map(baseline).collect(), started: Instant::now() }
    }

    /// The usage since the start.
    #[must_use]
    pub fn read(&self) -> Usage {
        let mut usage = Usage { elapsed: self.started.elapsed(), ..Usage::default() };
        for (process, before) in &self.baselines {
            let now = Counters::read(process.pid);
            usage.cpu += now.cpu.saturating_sub(before.cpu);
            usage.written += now.written.saturating_sub(before.written);
            for (id, mut stat) in now.threads {
                if let Some(before) = before.threads.get(&id) {
                    stat.cpu = stat.cpu.saturating_sub(before.cpu);
                    stat.context_switches = stat.context_switches.saturating_sub(before.context_switches);
                }
                usage.threads.push(ThreadUsage { role: process.role, process: process.name.clone(), stat });
            }
        }
        usage
    }
}

fn bytes_written(pid: ProcessId) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{}/io", pid.0)).ok()?;
    text.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.trim().parse().ok()
}
