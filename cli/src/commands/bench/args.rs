//! Arguments of `quorate bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{value_parser, Args, Subcommand, ValueEnum};
use quorate_chaos::audit::payload::MIN_SIZE;
use quorate_chaos::bench::Fault;

use crate::support::time::parse_duration;
use crate::support::units::parse_size;

#[derive(Debug, Args)]
#[command(after_help = "\
Uses the cluster given by --observers, or else a running `quorate dev`, or else a private cluster.
Every record is read back. The exit code is 12 if one was lost, duplicated or reordered.
In a running cluster, the topics (bench-*) are deleted afterwards, unless the audit fails.
To test network and disk faults, or objectives, use `quorate chaos run`.")]
pub struct BenchArgs {
    /// Start a private cluster, even if another one is running or configured
    #[arg(long, global = true)]
    pub private: bool,
    /// Write-ahead log size of the private cluster; `production` takes 3 GB of disk per node [default: dev]
    #[arg(long, global = true, value_parser = ["dev", "production"])]
    pub wal_size: Option<String>,
    /// Use TLS and ACLs in the private cluster
    #[arg(long, global = true)]
    pub secure: bool,
    #[command(subcommand)]
    pub command: BenchCommand,
}

#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    #[command(flatten)]
    Single(SingleBenchmark),
    /// Run every benchmark within ten minutes, and write an HTML page with charts
    #[command(after_help = "\
Each benchmark gets a new private cluster. On a running cluster, the failover
benchmarks are skipped, and the others write about 6 GB to each replica.

Example:
  quorate bench all --private --out results")]
    All {
        /// Directory for index.html and the JSON reports
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Run small loads for a moment each, only to check that they work
        #[arg(long)]
        quick: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum SingleBenchmark {
    /// Measure throughput with a fixed number of records in flight
    #[command(after_help = "\
Examples:
  quorate bench publish --producers 1 --in-flight 256 --size 1KiB --seconds 10
  quorate bench publish --producers 12 --in-flight 64 --output json")]
    Publish {
        /// Number of producers
        #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1_000))]
        producers: u32,
        /// Records in flight per producer
        #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(1..=65_536))]
        in_flight: u32,
        #[command(flatten)]
        load: LoadArgs,
    },
    /// Measure latency at a fixed rate (open loop)
    #[command(after_help = "Example:\n  quorate bench steady --rate 5000 --size 200")]
    Steady {
        /// Records per second
        #[arg(long, default_value_t = 1_000.0, value_parser = parse_positive)]
        rate: f64,
        #[command(flatten)]
        load: LoadArgs,
    },
    /// Measure latency at rising rates, up to the first that is not sustained
    #[command(after_help = "\
A rate is sustained if every record is acknowledged, and the last one no later
than 5 % of --seconds (at least 250 ms) after it was due.

Examples:
  quorate bench ladder
  quorate bench ladder --partitions 24 --rates 1000,5000,20000,50000")]
    Ladder {
        /// Comma-separated rates, in records per second
        #[arg(long, default_value = "1000,5000,10000,20000,50000,100000,200000")]
        #[arg(value_delimiter = ',', value_parser = parse_positive)]
        rates: Vec<f64>,
        /// Payload size in bytes
        #[arg(long, default_value = "200", value_parser = parse_payload_size)]
        size: usize,
        /// How long each rate is measured
        #[arg(long, default_value = "10", value_parser = parse_seconds)]
        seconds: Duration,
        /// Partitions of the topic
        #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1_000))]
        partitions: u32,
        #[command(flatten)]
        run: RunArgs,
    },
    /// Measure latency with many producers that each send small requests
    #[command(after_help = "\
By default, 12 producers each publish 2000 records per second to 24 partitions.

Example:
  quorate bench producers --seconds 60")]
    Producers {
        /// Number of producers; each has its own connections
        #[arg(long, default_value_t = 12, value_parser = value_parser!(u32).range(1..=256))]
        producers: u32,
        /// Records per second, over all producers
        #[arg(long, default_value_t = 24_000.0, value_parser = parse_positive)]
        rate: f64,
        /// Payload size in bytes
        #[arg(long, default_value = "200", value_parser = parse_payload_size)]
        size: usize,
        /// How long to measure
        #[arg(long, default_value = "10", value_parser = parse_seconds)]
        seconds: Duration,
        /// Partitions of the topic
        #[arg(long, default_value_t = 24, value_parser = value_parser!(u32).range(1..=1_000))]
        partitions: u32,
        #[command(flatten)]
        run: RunArgs,
    },
    /// Measure publish and end-to-end latency of large records, with a consumer group
    #[command(after_help = "\
The default rate is 120 MiB/s, and --rate 4800 is 300 MiB/s. Each replica stores
all of it. The load ends on time even if the rate is not sustained.

Example:
  quorate bench large --rate 480 --producers 6 --consumers 6 --partitions 24")]
    Large {
        /// Number of producers; each has its own connections
        #[arg(long, default_value_t = 24, value_parser = value_parser!(u32).range(1..=256))]
        producers: u32,
        /// Members of the consumer group
        #[arg(long, default_value_t = 24, value_parser = value_parser!(u32).range(1..=256))]
        consumers: u32,
        /// Records per second, over all producers
        #[arg(long, default_value_t = 1_920.0, value_parser = parse_positive)]
        rate: f64,
        /// Payload size in bytes
        #[arg(long, default_value = "64KiB", value_parser = parse_payload_size)]
        size: usize,
        /// How long to measure
        #[arg(long, default_value = "10", value_parser = parse_seconds)]
        seconds: Duration,
        /// Partitions of the topic
        #[arg(long, default_value_t = 96, value_parser = value_parser!(u32).range(1..=1_000))]
        partitions: u32,
        #[command(flatten)]
        run: RunArgs,
    },
    /// Run a long load, and report its pauses and the trends of memory and file descriptors
    #[command(after_help = "\
Retention is on, and a consumer group audits and acknowledges every record. Each
pause above 200 ms is listed with its time in UTC and the evidence for its cause.
Ctrl-C ends the run early, with a report.

Examples:
  quorate bench soak --private
  quorate bench soak --duration 2h --no-idempotency-keys --output json")]
    Soak {
        /// Records per second
        #[arg(long, default_value_t = 20_000.0, value_parser = parse_positive)]
        rate: f64,
        /// Payload size in bytes
        #[arg(long, default_value = "200", value_parser = parse_payload_size)]
        size: usize,
        /// How long to measure
        #[arg(long, default_value = "30m", value_parser = parse_soak_duration)]
        duration: Duration,
        /// Partitions of the topic
        #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1_000))]
        partitions: u32,
        /// Size limit of each partition
        #[arg(long, default_value = "256MiB", value_parser = parse_size)]
        retention_bytes: usize,
        #[command(flatten)]
        run: RunArgs,
    },
    /// Measure how long clients wait during a failover or a handoff
    #[command(after_help = "\
The cluster's processes must run on this host.

Examples:
  quorate bench failover --fault kill --repeat 10
  quorate bench failover --fault handoff --repeat 20")]
    Failover {
        /// The fault to inject
        #[arg(long, value_enum, default_value_t = FaultArg::Kill)]
        fault: FaultArg,
        /// Number of faults
        #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=1_000))]
        repeat: u32,
        /// Partitions that each fault hits; the longest of their gaps is reported
        #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=16))]
        partitions: u32,
        /// Records per second, over all partitions
        #[arg(long, default_value_t = 1_000.0, value_parser = parse_positive)]
        rate: f64,
        /// Payload size in bytes
        #[arg(long, default_value = "200", value_parser = parse_payload_size)]
        size: usize,
    },
    /// Measure read throughput from a backlog, and publish latency in the meantime
    #[command(after_help = "\
The page cache is not dropped. To read from the disk, choose a backlog that exceeds the machine's RAM.

Examples:
  quorate bench catch-up --backlog 2GiB --readers 2
  quorate bench catch-up --tiered --store-latency 50ms \\
      --object-store 's3://bench?endpoint=http://127.0.0.1:8333'")]
    CatchUp {
        /// Payload bytes in the backlog
        #[arg(long, default_value = "1GiB", value_parser = parse_size)]
        backlog: usize,
        /// Records per second that are published while the backlog is read
        #[arg(long, default_value_t = 1_000.0, value_parser = parse_positive)]
        rate: f64,
        /// Number of readers; each reads its own part of the backlog
        #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(1..=64))]
        readers: u32,
        /// Payload size in bytes
        #[arg(long, default_value = "1KiB", value_parser = parse_payload_size)]
        size: usize,
        /// How long publish latency is measured before the readers start
        #[arg(long, default_value = "4", value_parser = parse_seconds)]
        seconds: Duration,
        /// How long to publish before the measurement starts
        #[arg(long, default_value = "2s", value_parser = parse_duration)]
        warm_up: Duration,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Measure a consumer group's throughput, and end-to-end latency
    #[command(after_help = "\
First, one producer publishes as fast as it can, and one group consumes and
acknowledges that backlog. Then records are published at a fixed rate, once for
each number of groups, and latency runs from the send to the delivery.

Example:
  quorate bench consume --rate 5000 --groups 1,5 --size 200")]
    Consume {
        /// Records in flight while throughput is measured
        #[arg(long, default_value_t = 4_096, value_parser = value_parser!(u32).range(1..=65_536))]
        in_flight: u32,
        /// Records per second while latency is measured
        #[arg(long, default_value_t = 5_000.0, value_parser = parse_positive)]
        rate: f64,
        /// Comma-separated numbers of groups with which latency is measured
        #[arg(long, default_value = "1,5", value_delimiter = ',', value_parser = value_parser!(u32).range(1..=32))]
        groups: Vec<u32>,
        /// Payload size in bytes
        #[arg(long, default_value = "200", value_parser = parse_payload_size)]
        size: usize,
        /// How long each measurement lasts
        #[arg(long, default_value = "10", value_parser = parse_seconds)]
        seconds: Duration,
        /// Partitions of the topic
        #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=64))]
        partitions: u32,
        /// How long to publish before the measurement starts
        #[arg(long, default_value = "2s", value_parser = parse_duration)]
        warm_up: Duration,
    },
}

/// The options that `publish` and `steady` share.
#[derive(Debug, Args)]
pub struct LoadArgs {
    /// Payload size in bytes
    #[arg(long, default_value = "1KiB", value_parser = parse_payload_size)]
    pub size: usize,
    /// How long to measure
    #[arg(long, default_value = "10", value_parser = parse_seconds)]
    pub seconds: Duration,
    /// Partitions of the topic
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1_000))]
    pub partitions: u32,
    #[command(flatten)]
    pub run: RunArgs,
}

/// The object store of `catch-up`.
#[derive(Debug, Args)]
pub struct StoreArgs {
    /// Read the backlog from an object store, and compare with plain GETs; implies --private
    #[arg(long)]
    pub tiered: bool,
    /// The store, as s3://BUCKET/PREFIX or file:///FOLDER [default: a temporary folder]
    #[arg(long, value_name = "URL", requires = "tiered")]
    pub object_store: Option<String>,
    /// Time added to each request; needs an s3:// URL with ?endpoint=http://HOST:PORT
    #[arg(long, value_name = "DELAY", requires = "tiered", value_parser = parse_duration)]
    pub store_latency: Option<Duration>,
}

/// The options of most loads.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// How long to publish before the measurement starts
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    pub warm_up: Duration,
    /// Publish records without idempotency keys
    #[arg(long)]
    pub no_idempotency_keys: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FaultArg {
    /// Kill the leader's node process
    Kill,
    /// Kill the leader's node process and its supervisor
    KillWithSupervisor,
    /// Kill the leader's node process and the observer leader at the same time
    KillWithObserverLeader,
    /// Kill the observer leader
    ObserverLeader,
    /// Kill an observer that is a follower
    Observer,
    /// Pause the leader's node process and its supervisor until the gap has ended
    Pause,
    /// Hand leadership to the next replica, without a fault
    Handoff,
}

impl From<FaultArg> for Fault {
    fn from(fault: FaultArg) -> Self {
        match fault {
            FaultArg::Kill => Self::Kill,
            FaultArg::KillWithSupervisor => Self::KillWithSupervisor,
            FaultArg::KillWithObserverLeader => Self::KillWithObserverLeader,
            FaultArg::ObserverLeader => Self::ObserverLeader,
            FaultArg::Observer => Self::Observer,
            FaultArg::Pause => Self::Pause,
            FaultArg::Handoff => Self::Handoff,
        }
    }
}

fn parse_positive(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|value| *value > 0.0 && *value < 1e6).ok_or("expected a number above 0 and below 1000000")
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    parse_positive(text).map(Duration::from_secs_f64)
}

fn parse_soak_duration(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?)
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| "expected more than 0 s".to_owned())
}

fn parse_payload_size(text: &str) -> Result<usize, String> {
    let size = Some(parse_size(text)?).filter(|size| (MIN_SIZE..=1 << 20).contains(size));
    size.ok_or_else(|| format!("expected {MIN_SIZE} bytes to 1 MiB"))
}
