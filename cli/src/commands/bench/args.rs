//! Arguments of `quorate bench`.

use std::time::Duration;

use clap::{value_parser, Args, Subcommand, ValueEnum};
use quorate_chaos::bench::Fault;
use quorate_chaos::workload::payload::MIN_SIZE;

use crate::support::units::parse_size;

#[derive(Debug, Args)]
#[command(after_help = "\
Uses the cluster given by --observers, or else a running `quorate dev`, or else a private cluster.
Every record is read back. The exit code is 12 if one was lost, duplicated or reordered.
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

Example:
  quorate bench catch-up --backlog 2GiB --readers 2")]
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
        /// How long each measurement publishes
        #[arg(long, default_value = "10", value_parser = parse_seconds)]
        seconds: Duration,
        /// Partitions of the topic
        #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=64))]
        partitions: u32,
    },
}

/// The options that `publish` and `steady` share.
#[derive(Debug, Args)]
pub struct LoadArgs {
    /// Payload size in bytes
    #[arg(long, default_value = "1KiB", value_parser = parse_payload_size)]
    pub size: usize,
    /// How long to publish
    #[arg(long, default_value = "10", value_parser = parse_seconds)]
    pub seconds: Duration,
    /// Partitions of the topic
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1_000))]
    pub partitions: u32,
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

fn parse_payload_size(text: &str) -> Result<usize, String> {
    let size = Some(parse_size(text)?).filter(|size| (MIN_SIZE..=1 << 20).contains(size));
    size.ok_or_else(|| format!("expected {MIN_SIZE} bytes to 1 MiB"))
}
