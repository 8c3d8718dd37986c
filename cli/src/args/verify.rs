//! Arguments of `quorate verify`.

use std::path::PathBuf;

use clap::Args as ClapArgs;

#[derive(Debug, ClapArgs)]
#[command(
    after_help = "Every replica reads its files back from its disk, tests all checksums and computes the digest chain;\nequal records have equal digests at equal offsets. What differs is named by partition, offsets and node.\nA replica whose files are damaged is repaired by itself afterwards.\n\nWith --data-dir no cluster is asked: the directory of a node that does not run is checked, and nothing\nin it is changed.\n\nExit code 12 if anything differs, 10 if a replica did not answer.\n\nExamples:\n  quorate verify\n  quorate verify orders/0 --output json\n  quorate verify --data-dir /var/lib/quorate/node-1"
)]
pub struct VerifyArgs {
    /// Topics or partitions (orders, orders/0); a final slash marks a topic [default: all]
    pub what: Vec<String>,
    /// Most MiB that each node reads in a second
    #[arg(long, value_name = "MIB", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=65_536))]
    pub rate: u64,
    /// Check this data directory of a stopped node instead
    #[arg(long, value_name = "DIR", conflicts_with_all = ["what", "rate"])]
    pub data_dir: Option<PathBuf>,
    /// Its write-ahead log: `wal_dir` of the node's configuration [default: `wal` in the data directory]
    #[arg(long, value_name = "DIR", requires = "data_dir")]
    pub wal_dir: Option<PathBuf>,
}
