//! Logging and Prometheus metrics. `endpoint.rs` serves the metrics, `probes.rs` judges liveness and readiness,
//! `log_filter.rs` and `rate_limit.rs` select and limit log lines, `certificates.rs` watches for expiry, and
//! `process.rs` measures the process.

mod certificates;
mod endpoint;
mod log_filter;
mod probes;
mod process;
mod rate_limit;

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use metrics::Unit;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};
use quorate_tls::NodeTls;
use serde::{Deserialize, Serialize};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::net::accept::{self, ListenError};
use crate::security::Security;
use rate_limit::RateLimitedFormat;

pub use certificates::monitor_certificates;
pub use endpoint::{render_metrics, PartitionSeries};
pub use log_filter::{check_log_filter, override_log_filter};
pub use probes::report_readiness;

/// Where log lines go.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LogTarget {
    /// Standard error.
    #[default]
    Stderr,
    /// Appended to a file.
    File(PathBuf),
}

/// The form of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object per line, with `timestamp`, `level`, `message` and the event's own fields.
    Json,
}

/// Logging or metrics could not be started.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The log filter is invalid.
    #[error("log filter `{filter}`: {reason}")]
    Filter {
        /// The filter as it was given.
        filter: String,
        /// What is wrong.
        reason: String,
    },
    /// The log file cannot be opened.
    #[error("log file {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The metrics listener cannot be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The Prometheus recorder cannot be installed.
    #[error("metrics: {0}")]
    Metrics(String),
}

/// Installs the process-wide log subscriber: one line per event, with UTC timestamps. `filter` uses the `RUST_LOG`
/// syntax, such as `info` or `quorate_server=debug,info`. Each call site is limited to 20 lines in 10 s. A second call
/// has no effect.
///
/// # Errors
/// The filter is invalid, or the file cannot be opened.
pub fn init_logs(target: &LogTarget, filter: &str, format: LogFormat) -> Result<(), TelemetryError> {
    let subscriber = tracing_subscriber::registry().with(log_filter::reloadable(filter)?);
    let writer = match target {
        LogTarget::Stderr => BoxMakeWriter::new(io::stderr),
        LogTarget::File(path) => {
            let file = LogFile::open(path).map_err(|source| TelemetryError::File { path: path.clone(), source })?;
            BoxMakeWriter::new(std::sync::Mutex::new(file))
        }
    };
    // Drop lines that cannot be written. The default reports the failure on stderr, and panics if that fails too.
    let lines = tracing_subscriber::fmt::layer().log_internal_errors(false).with_writer(writer);
    let is_terminal = *target == LogTarget::Stderr && io::stderr().is_terminal();
    let lines = if is_terminal { lines } else { lines.with_ansi(false) };
    let layout = tracing_subscriber::fmt::format().with_target(false);
    // `try_init` fails only if a subscriber is already installed, as in tests that run several nodes in one process.
    let _ = match format {
        LogFormat::Text => subscriber.with(lines.event_format(RateLimitedFormat::new(layout, format))).try_init(),
        LogFormat::Json => {
            let layout = RateLimitedFormat::new(layout.json().flatten_event(true), format);
            subscriber.with(lines.json().event_format(layout)).try_init()
        }
    };
    Ok(())
}

/// A log file that is reopened within a second after `logrotate` has renamed or deleted it.
struct LogFile {
    path: PathBuf,
    file: File,
    last_check: Instant,
}

/// Interval between checks for rotation.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl LogFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Self { path: path.to_owned(), file, last_check: Instant::now() })
    }

    fn is_rotated(&self) -> bool {
        let id = |file: io::Result<std::fs::Metadata>| file.map(|file| (file.dev(), file.ino())).ok();
        id(std::fs::metadata(&self.path)) != id(self.file.metadata())
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.last_check.elapsed() >= ROTATION_CHECK_INTERVAL {
            self.last_check = Instant::now();
            if self.is_rotated() {
                // Keep the old file if a new one cannot be created.
                if let Ok(new) = Self::open(&self.path) {
                    *self = new;
                }
            }
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Histogram bounds for durations in seconds: 50 µs to 10 s.
const SECONDS: [f64; 17] =
    [0.00005, 0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0];

/// Histogram bounds for sizes in bytes: 1 KiB to 4 MiB, the largest group commit.
const BYTES: [f64; 13] = [
    1_024.0,
    2_048.0,
    4_096.0,
    8_192.0,
    16_384.0,
    32_768.0,
    65_536.0,
    131_072.0,
    262_144.0,
    524_288.0,
    1_048_576.0,
    2_097_152.0,
    4_194_304.0,
];

/// Installs the process-wide metrics recorder and serves it at `<address>/metrics`, over HTTPS if `tls` is given.
/// A scraper then needs `describe` on the cluster. Returns the bound address. Call it within a tokio runtime.
///
/// # Errors
/// The address cannot be bound, or a recorder is already installed.
pub fn serve_metrics(
    address: SocketAddr,
    tls: Option<&NodeTls>,
    security: Security,
) -> Result<SocketAddr, TelemetryError> {
    let (bound, incoming) = accept::incoming(accept::Purpose::Metrics, address, tls)?;
    let failed = |error: &dyn std::fmt::Display| TelemetryError::Metrics(error.to_string());
    let recorder = PrometheusBuilder::new()
        .set_buckets(&SECONDS)
        .and_then(|builder| builder.set_buckets_for_metric(Matcher::Suffix("_bytes".to_owned()), &BYTES))
        .map_err(|error| failed(&error))?
        .build_recorder();
    let handle = recorder.handle();
    metrics::set_global_recorder(recorder).map_err(|error| failed(&error))?;
    endpoint::RECORDER.get_or_init(|| handle.clone());
    tokio::spawn(endpoint::serve(incoming, handle, security));
    Ok(bound)
}

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution of samples.
    Histogram,
}

/// A metric with its unit and meaning.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// The name: `quorate_…`, ending in the unit.
    pub name: &'static str,
    /// Kind.
    pub kind: MetricKind,
    /// Unit.
    pub unit: Unit,
    /// One sentence for the `# HELP` line.
    pub help: &'static str,
}

/// The metrics that data nodes and observers have in common.
const HOST_METRICS: &[Metric] = &[
    Metric {
        name: "process_resident_memory_bytes",
        kind: MetricKind::Gauge,
        unit: Unit::Bytes,
        help: "Resident memory of the process",
    },
    Metric { name: "process_open_fds", kind: MetricKind::Gauge, unit: Unit::Count, help: "Open file descriptors" },
    Metric {
        name: "quorate_connections",
        kind: MetricKind::Gauge,
        unit: Unit::Count,
        help: "Open connections, by listener",
    },
    Metric {
        name: "quorate_connections_limit",
        kind: MetricKind::Gauge,
        unit: Unit::Count,
        help: "Maximum connections, by listener; a share of the limit on open files",
    },
    Metric {
        name: "quorate_connections_refused_total",
        kind: MetricKind::Counter,
        unit: Unit::Count,
        help: "Connections that were closed because a listener was at its limit",
    },
    Metric {
        name: "quorate_connections_unauthenticated_total",
        kind: MetricKind::Counter,
        unit: Unit::Count,
        help: "TLS connections that were closed because they had not authenticated",
    },
    Metric {
        name: "quorate_tls_handshake_failures_total",
        kind: MetricKind::Counter,
        unit: Unit::Count,
        help: "TLS handshakes that either side refused",
    },
    Metric {
        name: "quorate_tls_certificate_expiry_days",
        kind: MetricKind::Gauge,
        unit: Unit::Count,
        help: "Days until the certificate of this process expires",
    },
    Metric {
        name: "quorate_tls_ca_expiry_days",
        kind: MetricKind::Gauge,
        unit: Unit::Count,
        help: "Days until the first CA in its chain expires",
    },
    Metric {
        name: "quorate_tls_certificate_validity_days",
        kind: MetricKind::Gauge,
        unit: Unit::Count,
        help: "Days from the start to the end of the validity of this process's certificate",
    },
    Metric {
        name: "quorate_tls_ca_validity_days",
        kind: MetricKind::Gauge,
        unit: Unit::Count,
        help: "The same for the first CA in its chain to expire",
    },
    Metric {
        name: "quorate_tls_reload_failed",
        kind: MetricKind::Gauge,
        unit: Unit::Count,
        help: "1 while the TLS files on disk are invalid and the previous ones are in use",
    },
    Metric {
        name: "quorate_access_denied_total",
        kind: MetricKind::Counter,
        unit: Unit::Count,
        help: "Calls that were refused as UNAUTHENTICATED or FORBIDDEN, by reason",
    },
    Metric {
        name: "quorate_jwks_reload_failed",
        kind: MetricKind::Gauge,
        unit: Unit::Count,
        help: "1 while the JWT issuer's key file is invalid and the previous keys are in use",
    },
    Metric {
        name: "quorate_impersonations_total",
        kind: MetricKind::Counter,
        unit: Unit::Count,
        help: "Messages that were refused because they named another node as their sender",
    },
    Metric {
        name: "quorate_implausible_messages_total",
        kind: MetricKind::Counter,
        unit: Unit::Count,
        help: "Peer messages that were rejected because they contain impossible values",
    },
    Metric {
        name: "quorate_wal_flush_seconds",
        kind: MetricKind::Histogram,
        unit: Unit::Seconds,
        help: "Duration of one group commit of the write-ahead log, including its flush",
    },
    Metric {
        name: "quorate_wal_flush_bytes",
        kind: MetricKind::Histogram,
        unit: Unit::Bytes,
        help: "Size of one group commit of the write-ahead log",
    },
    Metric {
        name: "quorate_wal_purge_seconds",
        kind: MetricKind::Histogram,
        unit: Unit::Seconds,
        help: "Duration of one purge of old write-ahead log files",
    },
    Metric {
        name: "quorate_peer_frames_dropped_total",
        kind: MetricKind::Counter,
        unit: Unit::Count,
        help: "Frames to a peer that were dropped because its queue was full",
    },
];

/// Registers the units and help texts of `metrics` and of this crate's own metrics. Call it after [`serve_metrics`].
pub fn describe(metrics: &[Metric]) {
    for metric in HOST_METRICS.iter().chain(metrics) {
        match metric.kind {
            MetricKind::Counter => metrics::describe_counter!(metric.name, metric.unit, metric.help),
            MetricKind::Gauge => metrics::describe_gauge!(metric.name, metric.unit, metric.help),
            MetricKind::Histogram => metrics::describe_histogram!(metric.name, metric.unit, metric.help),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_filter_is_quoted_in_the_error() {
        let error = init_logs(&LogTarget::Stderr, "quorate=loud", LogFormat::Text).unwrap_err().to_string();
        assert!(error.contains("`quorate=loud`"), "{error}");
    }

    #[test]
    fn a_rotated_log_file_is_reopened() {
        let dir = tempfile::tempdir().unwrap();
        let (path, old) = (dir.path().join("node.log"), dir.path().join("node.log.1"));
        let mut log = LogFile::open(&path).unwrap();
        log.write_all(b"one\n").unwrap();
        std::fs::rename(&path, &old).unwrap();
        assert!(log.is_rotated());
        log.last_check = log.last_check.checked_sub(ROTATION_CHECK_INTERVAL).unwrap();
        log.write_all(b"two\n").unwrap();
        assert_eq!(std::fs::read(&old).unwrap(), b"one\n");
        assert_eq!(std::fs::read(&path).unwrap(), b"two\n");
    }

    #[test]
    fn metrics_are_served_with_help_text() {
        use std::io::Read;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let address = {
            let _within = runtime.enter();
            serve_metrics("127.0.0.1:0".parse().unwrap(), None, Security::default()).unwrap()
        };
        describe(&[Metric {
            name: "quorate_test_seconds",
            kind: MetricKind::Histogram,
            unit: Unit::Seconds,
            help: "A test.",
        }]);
        metrics::histogram!("quorate_test_seconds").record(0.003);
        // The exporter binds its listener once the runtime runs it.
        let mut socket = loop {
            match std::net::TcpStream::connect(address) {
                Ok(socket) => break socket,
                Err(_) => std::thread::yield_now(),
            }
        };
        socket.write_all(b"GET /metrics HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n").unwrap();
        let mut page = String::new();
        socket.read_to_string(&mut page).unwrap();
        assert!(page.contains("# HELP quorate_test_seconds A test."), "{page}");
        assert!(page.contains("quorate_test_seconds_bucket{le=\"0.005\"} 1"), "{page}");
    }
}
