//! Arguments of `quorate bench`.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand, ValueEnum};

use crate::span::parse_size;

#[derive(Debug, ClapArgs)]
pub struct BenchArgs {
    /// Start a cluster of its own for it, also while one runs here or is named
    #[arg(long, global = true)]
    pub private: bool,
    /// Write-ahead log of that cluster's data nodes; `production` takes 3 GB of disk for each [default: dev]
    #[arg(long, global = true, value_parser = ["dev", "production"])]
    pub wal_size: Option<String>,
    #[command(subcommand)]
    pub verb: BenchVerb,
}

#[derive(Debug, Subcommand)]
pub enum BenchVerb {
    /// Throughput: a fixed number of records in flight
    #[command(
        after_help = "Uses the cluster given by --observers, else a running `quorate dev`, else a private one.\n\nExamples:\n  quorate bench publish --producers 1 --in-flight 256 --size 1KiB --seconds 10\n  quorate bench publish --producers 12 --in-flight 64 --output json"
    )]
    Publish {
        /// Producers
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        producers: u32,
        /// Records in flight of each
        #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=65_536))]
        in_flight: u32,
        #[command(flatten)]
        common: BenchCommon,
    },
    /// Latency at a fixed rate, open loop
    Steady {
        /// Records a second
        #[arg(long, default_value_t = 1_000.0)]
        rate: f64,
        /// Shape of the load
        #[arg(long, value_enum, default_value_t = Shape::Orders)]
        shape: Shape,
        #[command(flatten)]
        common: BenchCommon,
    },
    /// A backlog is read while publishing goes on: how fast, and does publishing notice?
    #[command(
        after_help = "Without --cached the backlog is read from the disk: root drops the page cache, others advise the system to\nforget the files of a private cluster; the result says which.\n\nExamples:\n  quorate bench catch-up --backlog 2GiB --readers 2\n  quorate bench catch-up --backlog 2GiB --rate 5000 --cached --output json"
    )]
    CatchUp {
        /// Payload bytes to be read
        #[arg(long, default_value = "1GiB", value_parser = parse_size)]
        backlog: usize,
        /// Records a second that are published before, meanwhile and afterwards
        #[arg(long, default_value_t = 1_000.0)]
        rate: f64,
        /// Readers; each reads a part of the backlog of its own
        #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        readers: u32,
        /// They read at different speeds, the slowest a MiB a second
        #[arg(long)]
        uneven: bool,
        /// Leave the backlog in the system's page cache
        #[arg(long)]
        cached: bool,
        /// Bytes of a payload
        #[arg(long, default_value = "1KiB", value_parser = parse_size)]
        size: usize,
        /// Seconds of publishing that are measured before and after
        #[arg(long, default_value_t = 4.0)]
        seconds: f64,
        /// How often the backlog is read; the median counts
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
    },
    /// One partition is flooded and its consumers read nothing: does another one notice?
    #[command(
        after_help = "Examples:\n  quorate bench neighbours\n  quorate bench neighbours --producers 1000 --in-flight 16 --stuck 200 --output json"
    )]
    Neighbours {
        /// Records a second to the partition that must not notice
        #[arg(long, default_value_t = 200.0)]
        rate: f64,
        /// Producers that flood the other one
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        producers: u32,
        /// Records in flight of each
        #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u32).range(1..=65_536))]
        in_flight: u32,
        /// Consumers that subscribe to it and read nothing
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=1_000))]
        stuck: u32,
        /// Consumers that read it from its beginning meanwhile, again and again
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(0..=1_000))]
        behind: u32,
        /// Bytes of a payload
        #[arg(long, default_value = "1KiB", value_parser = parse_size)]
        size: usize,
        /// Seconds before and after the flood, and of each of its six turns: three times
        /// without, three times with the consumers that read nothing
        #[arg(long, default_value_t = 5.0)]
        seconds: f64,
    },
    /// One partition commits nothing while its producer goes on: does another one notice?
    #[command(after_help = "Example:\n  quorate bench stuck --in-flight 4096 --size 4KiB")]
    Stuck {
        /// Records a second to the partition that must not notice
        #[arg(long, default_value_t = 500.0)]
        rate: f64,
        /// Records that wait for the stuck one
        #[arg(long, default_value_t = 4_096, value_parser = clap::value_parser!(u32).range(1..=65_536))]
        in_flight: u32,
        /// Bytes of each of them
        #[arg(long, default_value = "4KiB", value_parser = parse_size)]
        size: usize,
        /// How often it gets stuck; the median counts
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
        /// Seconds for which it is stuck, and that are measured before and after
        #[arg(long, default_value_t = 3.0)]
        seconds: f64,
    },
    /// A partition has no majority for a while: do its producers ask in step?
    #[command(after_help = "Example:\n  quorate bench outage --producers 1000 --outage 5")]
    Outage {
        /// Producers
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        producers: u32,
        /// Records in flight of each
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=65_536))]
        in_flight: u32,
        /// Bytes of a payload
        #[arg(long, default_value = "200", value_parser = parse_size)]
        size: usize,
        /// Seconds for which both followers stand still
        #[arg(long, default_value_t = 5.0)]
        outage: f64,
        /// Seconds of publishing before and after
        #[arg(long, default_value_t = 10.0)]
        seconds: f64,
    },
    /// What do idempotency keys cost, on a partition that remembers many?
    #[command(after_help = "Example:\n  quorate bench keys --remembered 1000000")]
    Keys {
        /// Keys that are remembered; from 100000 on, for each new one an old one leaves
        #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(..=10_000_000))]
        remembered: u64,
        /// How often it is measured, without and with keys
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
        /// Seconds of each measurement
        #[arg(long, default_value_t = 5.0)]
        seconds: f64,
        /// Records in flight
        #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=65_536))]
        in_flight: u32,
        /// Bytes of a payload
        #[arg(long, default_value = "200", value_parser = parse_size)]
        size: usize,
    },
    /// Planned handoffs under load: no request may fail
    #[command(after_help = "Example:\n  quorate bench handoff --repeat 20")]
    Handoff(HandoffArgs),
    /// Faults under load: how long do clients wait?
    #[command(after_help = "Example:\n  quorate bench failover --fault kill --repeat 10")]
    Failover {
        /// What is done to the cluster
        #[arg(long, value_enum, default_value_t = FaultName::Kill)]
        fault: FaultName,
        /// How often
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        repeat: u32,
        #[command(flatten)]
        common: FailoverCommon,
    },
    /// Nothing is done to the cluster: nobody may be suspected
    #[command(
        after_help = "Exit code 11 if a leader was suspected or anything moved, 12 if the audit is not clean.\n\nExample:\n  quorate bench quiet --minutes 30 --burden processors"
    )]
    Quiet {
        /// How long
        #[arg(long, default_value_t = 30.0)]
        minutes: f64,
        /// What weighs on the hosts meanwhile
        #[arg(long, value_enum, default_value_t = BurdenName::None)]
        burden: BurdenName,
        /// Partitions of the topic
        #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        partitions: u32,
        /// Records a second over all partitions
        #[arg(long, default_value_t = 100.0)]
        rate: f64,
        /// Bytes of a payload
        #[arg(long, default_value = "200", value_parser = parse_size)]
        size: usize,
    },
    /// Keys are asked for and decided while their leader is killed: how long does an answer take?
    #[command(after_help = "Starts a private cluster. Example:\n  quorate bench outcome --kills 40")]
    Outcome {
        /// How often
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        kills: u32,
        /// Stop the leader's processes instead, as if its host hung: they go on once another one answers
        #[arg(long)]
        pause: bool,
    },
    /// Many partitions: what they cost at rest, and what happens when the node that leads them dies
    #[command(
        after_help = "Starts a private cluster. Example:\n  quorate bench partitions --partitions 1000 --output json"
    )]
    Partitions {
        /// Partitions beside the busy one
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        partitions: u32,
        /// How often the busy one is measured, alone and among the others
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
        /// Seconds of each round, and a quarter of the rest
        #[arg(long, default_value_t = 5.0)]
        seconds: f64,
        /// How often the node that leads all of them is killed
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        kills: u32,
        /// Records a second over all partitions meanwhile
        #[arg(long, default_value_t = 500.0)]
        rate: f64,
        /// Payload bytes that each node holds when everything is started again
        #[arg(long, default_value = "5GiB", value_parser = parse_size)]
        stored: usize,
    },
    /// Segments are written to the disk of the log: does publishing notice?
    #[command(
        after_help = "Starts two private clusters, one with its segments in memory; needs root. Example:\n  quorate bench write-back --rate 500 --size 16KiB"
    )]
    WriteBack {
        /// Records a second
        #[arg(long, default_value_t = 500.0)]
        rate: f64,
        /// Bytes of a payload
        #[arg(long, default_value = "16KiB", value_parser = parse_size)]
        size: usize,
        /// How often each cluster is measured; the median counts
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
        /// Seconds of each round
        #[arg(long, default_value_t = 5.0)]
        seconds: f64,
    },
    /// Results of `failover` and `handoff` beside their objectives, as a table and a picture
    #[command(
        after_help = "Exit code 11 if an objective is missed, 12 if an audit is not clean.\n\nExample:\n  quorate bench timelines target/bench/timelines --plot timelines.svg"
    )]
    Timelines {
        /// JSON files of `--output json`, or directories of them
        #[arg(required = true)]
        reports: Vec<PathBuf>,
        /// Draw all gaps into this SVG file
        #[arg(long, value_name = "FILE")]
        plot: Option<PathBuf>,
    },
}

/// What `failover` and `handoff` share.
#[derive(Debug, ClapArgs)]
pub struct FailoverCommon {
    /// Partitions whose leaders are hit at once; the gap is the longest of theirs
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub partitions: u32,
    /// Records a second meanwhile, over all partitions
    #[arg(long, default_value_t = 1_000.0)]
    pub rate: f64,
    /// Bytes of a payload
    #[arg(long, default_value = "200", value_parser = parse_size)]
    pub size: usize,
    /// Records in flight at least when the fault strikes: more than the rate brings are sent just before it
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=60_000))]
    pub in_flight: u64,
    /// Draw all gaps into this SVG file
    #[arg(long, value_name = "FILE")]
    pub plot: Option<PathBuf>,
}

#[derive(Debug, ClapArgs)]
pub struct HandoffArgs {
    /// How often
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub repeat: u32,
    /// What is done to the target right after the handoff is asked for
    #[arg(long, value_enum)]
    pub target_fault: Option<TargetFault>,
    #[command(flatten)]
    pub common: FailoverCommon,
}

#[derive(Debug, ClapArgs)]
pub struct BenchCommon {
    /// Bytes of a payload
    #[arg(long, default_value = "1KiB", value_parser = parse_size)]
    pub size: usize,
    /// Seconds
    #[arg(long, default_value_t = 10.0)]
    pub seconds: f64,
    /// Partitions of the topic
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub partitions: u32,
    /// Records without idempotency keys
    #[arg(long)]
    pub no_idempotency_keys: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TargetFault {
    /// kill -9 its node process
    Kill,
    /// SIGSTOP its node process and supervisor; SIGCONT after the gap
    Pause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Shape {
    /// One producer, 64 keys
    Orders,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BurdenName {
    /// Nothing
    None,
    /// Two spinning threads for each processor
    Processors,
    /// Every log's file system stands still for 200 ms again and again (private cluster, needs root)
    Flushes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FaultName {
    /// kill -9 the leader's node process
    Kill,
    /// kill -9 the leader's node process and its supervisor
    KillWithSupervisor,
    /// kill -9 the leader's node process and the observer leader at the same instant
    KillWithObserverLeader,
    /// kill -9 the observer leader
    ObserverLeader,
    /// kill -9 an observer that does not lead
    Observer,
    /// Freeze the file system of the leader's write-ahead log (private cluster, needs root)
    Hang,
    /// SIGSTOP the leader's node process and supervisor; SIGCONT after the gap
    Pause,
    /// Cut the leader's host off from everybody (private cluster, needs root and iproute2)
    Cut,
    /// Let nothing in to the leader's host; what it sends arrives (as `cut`)
    Deaf,
    /// Let nothing out of the leader's host; what is sent to it arrives (as `cut`)
    Mute,
    /// Cut the leader's host off from the observers only (as `cut`)
    CutObservers,
    /// kill -9 every process, and start all again (private cluster)
    RestartAll,
}
