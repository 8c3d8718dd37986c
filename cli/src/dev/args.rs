//! Arguments of `quorate dev`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_ops::dev_layout::{MAX_NODES, NODES};

use crate::support::time::parse_duration;

#[derive(Debug, Args)]
#[command(after_help = "\
Ctrl-C stops every process. The data is kept for the next start.

Examples:
  quorate dev
  quorate dev --secure --data quorate-secure
  quorate dev --object-store file:///tmp/quorate-objects
  quorate dev --data /tmp/second --port-base 7400")]
pub struct DevArgs {
    /// Directory for all data and logs; created if it is missing
    #[arg(long, default_value = "quorate-data")]
    pub data: PathBuf,
    /// Number of data nodes, 3 to 9; restart with more to try `quorate cluster rebalance` [default: as before, or 3]
    #[arg(long, value_parser = clap::value_parser!(u64).range(NODES..=MAX_NODES))]
    pub nodes: Option<u64>,
    /// First of the 70 ports that the cluster uses
    #[arg(long, default_value_t = quorate_ops::dev_layout::DEFAULT_BASE_PORT)]
    pub port_base: u16,
    /// Kafka port of the first data node [default: 9092, or 61 above another --port-base]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1_024..=65_000))]
    pub kafka_port: Option<u16>,
    /// First of the three ports of the web console [default: 5 above --port-base]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1_024..=65_000))]
    pub console_port: Option<u16>,
    /// Use TLS, authentication and ACLs, as a production cluster does
    #[arg(long)]
    pub secure: bool,
    /// Store for tiered topics: s3://BUCKET/PREFIX, or file:///FOLDER, which is created [default: as before, or none]
    #[arg(long, value_name = "URL")]
    pub object_store: Option<String>,
    /// Delay before an observer that has exited is restarted, or `never`
    #[arg(long, value_name = "DELAY", default_value = "20s", value_parser = parse_restart_delay)]
    pub restart_observers: RestartDelay,
    /// Write-ahead log size of the data nodes; `production` takes 3 GB of disk per node
    #[arg(long, default_value = "dev", value_parser = ["dev", "production"])]
    pub wal_size: String,
    /// The number of shards of each data node, repeated if there are more nodes [default: by the number of CPUs]
    #[arg(long, value_name = "N,...", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=16))]
    pub shards: Vec<u32>,
    /// For each data node, the ID of a process in its network namespace (set by `quorate chaos`)
    #[arg(long, hide = true, value_delimiter = ',')]
    pub hosts: Vec<u32>,
}

/// `None` means that observers are never restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartDelay(pub Option<Duration>);

fn parse_restart_delay(text: &str) -> Result<RestartDelay, String> {
    (text != "never").then(|| parse_duration(text)).transpose().map(RestartDelay)
}
