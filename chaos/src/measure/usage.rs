//! CPU time and disk writes of a set of processes over an interval.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::process::{cpu_by_thread, cpu_of, ProcessId};

/// Resources that a set of processes has used.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// Total CPU time.
    pub cpu: Duration,
    /// Bytes written to storage.
    pub written: u64,
    /// CPU time by `role/thread name`. Threads with the same name are summed.
    pub threads: BTreeMap<String, Duration>,
}

impl Usage {
    fn sample(processes: &[(&'static str, ProcessId)]) -> Self {
        let mut usage = Self::default();
        for (role, pid) in processes {
            usage.cpu += cpu_of(&[*pid]);
            usage.written += bytes_written(*pid).unwrap_or_default();
            for (thread, cpu) in cpu_by_thread(*pid) {
                *usage.threads.entry(format!("{role}/{thread}")).or_default() += cpu;
            }
        }
        usage
    }
}

/// Measures [`Usage`] from its creation on.
#[derive(Debug)]
pub struct UsageMeter {
    processes: Vec<(&'static str, ProcessId)>,
    baseline: Usage,
}

impl UsageMeter {
    /// Starts to measure these processes, each labelled with its role.
    #[must_use]
    pub fn start(processes: Vec<(&'static str, ProcessId)>) -> Self {
        Self { baseline: Usage::sample(&processes), processes }
    }

    /// The usage since the start.
    #[must_use]
    pub fn read(&self) -> Usage {
        let mut usage = Usage::sample(&self.processes);
        usage.cpu = usage.cpu.saturating_sub(self.baseline.cpu);
        usage.written = usage.written.saturating_sub(self.baseline.written);
        for (thread, cpu) in &mut usage.threads {
            *cpu = cpu.saturating_sub(self.baseline.threads.get(thread).copied().unwrap_or_default());
        }
        usage
    }
}

fn bytes_written(pid: ProcessId) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{}/io", pid.0)).ok()?;
    text.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.trim().parse().ok()
}
