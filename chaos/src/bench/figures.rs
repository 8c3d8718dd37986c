//! The figures that only some benchmarks add to their report.

use jiff::Timestamp;
use serde::Serialize;

use super::soak::{Pause, ProcessResources};
use crate::measure::LatencyMs;

/// The cost of one thread of one process.
#[derive(Clone, Debug, Serialize)]
pub struct BusyThread {
    /// The process, such as `node-2`.
    pub process: String,
    /// The thread's name.
    pub thread: String,
    /// Its CPU time per record that the whole cluster acknowledged.
    pub cpu_us_per_record: f64,
}

/// The figures of `bench ladder`. The report's other figures are those of the highest sustained rate, or of the first
/// rate if none was sustained. Its audit covers all rates.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LadderFigures {
    /// The rates that were measured. Only the last one may be unsustained.
    pub steps: Vec<LadderStep>,
    /// The higher rates, which were not tried.
    pub skipped_rates: Vec<f64>,
}

/// One rate of a ladder. The fields are defined by [`Report`](super::Report).
#[derive(Clone, Debug, Default, Serialize)]
pub struct LadderStep {
    /// Records per second that were offered.
    pub rate: f64,
    /// Whether the cluster kept up.
    pub sustained: bool,
    /// Records acknowledged per second.
    pub msgs_per_s: f64,
    /// Acknowledgement latency.
    pub latency_ms: LatencyMs,
    /// CPU time of all local processes per record.
    pub cpu_us_per_record: Option<f64>,
    /// The cluster's busiest threads.
    pub busiest_threads: Vec<BusyThread>,
    /// Context switches per second in the cluster's processes.
    pub context_switches_per_s: Option<f64>,
}

impl LadderFigures {
    /// Says how far the ladder got.
    #[must_use]
    pub fn conclusion(&self) -> String {
        let highest = match self.steps.iter().rfind(|step| step.sustained) {
            Some(step) => format!("sustained {} msgs/s at p99 {} ms", step.rate, step.latency_ms.p99),
            None => "sustained no rate".to_owned(),
        };
        match self.steps.last().filter(|step| !step.sustained) {
            Some(LadderStep { rate, msgs_per_s, .. }) => {
                format!("{highest}, stopped because {rate} msgs/s was not sustained ({msgs_per_s:.0} acknowledged)")
            }
            None => highest,
        }
    }
}

/// What the consumer group of `bench large` or `bench soak` measured.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GroupFigures {
    /// Time from when a record was due until its delivery.
    pub end_to_end_ms: LatencyMs,
    /// Records that the group had not acknowledged at the end. `None` if the cluster did not say.
    pub lag: Option<u64>,
}

/// The additional figures of `bench catch-up --tiered`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TieredFigures {
    /// The number of objects that hold the backlog.
    pub objects: usize,
    /// Their total size.
    pub object_bytes: u64,
    /// The bytes that the nodes read from the store for the readers.
    pub store_read_bytes: u64,
    /// The nodes' read requests for each GiB of objects.
    pub requests_per_gib: f64,
    /// Throughput of plain GETs of the same objects, in MB (10⁶ bytes) per second.
    pub plain_get_mb_s: f64,
    /// The size of each plain GET.
    pub plain_get_bytes: u64,
    /// The number of plain GETs in flight.
    pub plain_get_parallelism: usize,
    /// The readers' payload throughput, divided by `plain_get_mb_s`.
    pub ratio: f64,
}

/// The figures of `bench soak`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SoakFigures {
    /// When the load started, including its warm-up. All other times in seconds count from here.
    pub started_at: Timestamp,
    /// How long the load was measured. It is shorter than planned if the run was interrupted.
    pub measured_seconds: f64,
    /// Records that retention had deleted at the end. `None` if the cluster did not say.
    pub deleted_records: Option<u64>,
    /// Every period in which a record waited more than 200 ms for its acknowledgement or its delivery.
    pub pauses: Vec<Pause>,
    /// The data nodes, then the other processes on this host.
    pub processes: Vec<ProcessResources>,
    /// For each sample: its time in seconds, and the highest acknowledgement latency since the previous one.
    pub worst_latency_ms: Vec<(f64, f64)>,
}
