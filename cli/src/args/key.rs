//! Arguments of `quorate outcome`, `quorate resolve` and `quorate cluster`.

use clap::{Args as ClapArgs, Subcommand};

use crate::support::time::{parse_ago, parse_expiry, Expiry};

#[derive(Debug, ClapArgs)]
pub struct KeyArgs {
    /// Topic: [namespace/]name
    pub topic: String,
    /// Idempotency key of the message
    pub idempotency_key: String,
    /// Its record key, which selects the partition to ask first. The other partitions are asked as well
    #[arg(long, value_name = "RECORD_KEY")]
    pub key: Option<String>,
    /// A time before the message was first sent: 2026-01-31T09:30:00Z, or how long ago (3h). Needed only where the partition
    /// has forgotten keys
    #[arg(long, value_name = "TIME", value_parser = parse_ago)]
    pub created_at: Option<i64>,
}

/// When keys were made and messages expire; the same for every row.
#[derive(Clone, Copy, Debug, Default, ClapArgs)]
pub struct Ages {
    /// When the idempotency keys were made: 2026-01-31T09:30:00Z, or how long ago (3h). A file sent again after the key
    /// window (24 h) is then refused (KEY_TOO_OLD) and not published twice
    #[arg(long, value_name = "TIME", value_parser = parse_ago)]
    pub key_created_at: Option<i64>,
    /// Messages that would come later than this are refused (EXPIRED): a time, or a duration (30s) that counts from the
    /// moment each row is sent
    #[arg(long, value_name = "TIME", value_parser = parse_expiry)]
    pub not_after: Option<Expiry>,
}

#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// After an upgrade: use what every node and observer understands by now; there is no way back
    #[command(
        after_help = "Until then nothing is written that the older version could not read, so an upgrade can be undone\nnode by node. Refused, naming them, while some nodes or observers run the older version.\n\nExample:\n  quorate cluster finalize"
    )]
    Finalize,
    /// Cluster time leapt and nothing ages since: say that it is right now
    #[command(
        after_help = "Cluster time is the median of the observers' wall clocks. Without --plan it is only shown, with a token.\nOnce accepted, ageing goes on: what is there counts as new, and nothing is deleted for the leap (but in a\ncluster that was upgraded and not finalized). Follow docs/runbooks/time-leap.md."
    )]
    AcceptTime {
        /// Execute the plan with this token
        #[arg(long, value_name = "TOKEN")]
        plan: Option<String>,
    },
}
