//! The configuration of a data node, with its defaults. `memory` and `threads` derive theirs from the host.

mod memory;
mod threads;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_bucket::{Bucket, BucketError};
use quorate_consensus::space::DiskThresholds;
use quorate_consensus::timing::Timing;
use quorate_host::config::{LoadedTls, TlsSettings};
use quorate_host::security::{JwtSettings, Security};
use quorate_host::space::Disks;
use quorate_host::telemetry::LogFormat;
use quorate_host::tls::Identity;
use quorate_node_core::node::{NodeLimits, TieringLimits};
use quorate_proto::address::check_address;
use quorate_proto::ids::{ClusterId, NodeId};
use quorate_proto::limits::IN_MEMORY_KEY_WINDOWS;
use quorate_proto::names::{TopicName, DEFAULT_NAMESPACE};
use serde::{Deserialize, Serialize};

pub use self::memory::{MemoryBudgets, MemoryConfig};
pub use self::threads::{ThreadConfig, ThreadCounts};
use crate::error::ServerError;
use crate::limits::{ClientLimits, Quota};

/// The address of one observer's session service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObserverAddress {
    /// The observer's node ID.
    pub id: u64,
    /// The observer's host:port.
    pub address: String,
}

/// The size of the write-ahead log (WAL).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WalSize {
    /// 2 GB in files of 128 MB, recycled and prefilled.
    #[default]
    Production,
    /// 64 MB in files of 16 MB, not prefilled: for `quorate dev` and tests.
    Dev,
}

/// What a leader does when it cannot renew its lease because no observer majority responds (protocol L6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObserverLossSetting {
    /// Stop serving when the lease ends.
    #[default]
    Stop,
    /// Keep serving with a majority of data nodes, which confirms every read.
    ReadIndex,
}

/// How a leader confirms its leadership before it answers a linearizable read (protocol R1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadMode {
    /// A majority confirms it, once for all pending reads.
    #[default]
    ReadIndex,
    /// The lease and the fence confirm it. This saves a round trip, and is correct while clock drift is within its
    /// bound.
    Lease,
}

/// The table `[kafka]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct KafkaConfig {
    /// The ip:port on which to accept Kafka clients. Unset = none. Set it on all data nodes or on none.
    pub listen: Option<SocketAddr>,
    /// The host:port advertised to Kafka clients. Default: `kafka.listen`.
    pub advertise: Option<String>,
    /// The namespace whose topics Kafka clients see. It must be the same on all data nodes.
    pub namespace: String,
    /// How long an empty group of Kafka clients waits for more members before its first assignment, like Kafka's
    /// `group.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay_ms: u64,
}

impl Default for KafkaConfig {
    fn default() -> Self {
        Self {
            listen: None,
            advertise: None,
            namespace: DEFAULT_NAMESPACE.to_owned(),
            initial_rebalance_delay_ms: 3_000,
        }
    }
}

/// The table `[scrub]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ScrubConfig {
    /// Rate limit of the scrub, which finds damaged data before a reader does (protocol B6). 0 = no scrub.
    pub bytes_per_second: u64,
    /// Pause between two passes of the scrub.
    pub interval_s: u64,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self { bytes_per_second: 8 << 20, interval_s: 24 * 3_600 }
    }
}

/// A data node's configuration. Unknown keys are errors. Each name states its unit.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ServerConfig {
    /// The cluster's ID: 32 hexadecimal digits, not all zero.
    pub cluster_id: String,
    /// This node's ID: at least 1, and unique in the cluster.
    pub node_id: u64,
    /// A human-readable name for this node.
    pub name: String,
    /// This node's rack, host or zone. The replicas of a partition are placed in distinct fault domains. Empty = the
    /// node's name.
    pub fault_domain: String,
    /// The directory for segments, key runs and the node's identity.
    pub data_dir: PathBuf,
    /// The directory for the write-ahead log (WAL). Default: `data_dir/wal`.
    pub wal_dir: Option<PathBuf>,
    /// The size of the WAL: `production` (2 GB, written in full at the first start) or `dev` (64 MB).
    pub wal_size: WalSize,
    /// The ip:port on which to accept clients.
    pub listen: SocketAddr,
    /// The ip:port on which to accept other data nodes.
    pub peer_listen: SocketAddr,
    /// The host:port advertised to clients. Default: `listen`.
    pub advertise: Option<String>,
    /// The host:port advertised to other nodes. Default: `peer_listen`.
    pub peer_advertise: Option<String>,
    /// The listener for Kafka clients.
    pub kafka: KafkaConfig,
    /// The ip:port on which to serve Prometheus metrics. Unset = no metrics.
    pub metrics_listen: Option<SocketAddr>,
    /// What a leader does when it cannot renew its lease: `stop` serving, or continue with `read_index`.
    pub observer_loss: ObserverLossSetting,
    /// How a leader confirms linearizable reads: with a majority (`read_index`), or by its `lease`.
    pub reads: ReadMode,
    /// The ID and address of every observer.
    pub observers: Vec<ObserverAddress>,
    /// Allows unencrypted listeners on addresses other than loopback.
    pub allow_plaintext: bool,
    /// The certificate, key and CA bundle. Setting them turns on TLS, authentication and ACLs.
    pub tls: TlsSettings,
    /// The issuer whose JSON Web Tokens are accepted. Unset = none.
    pub jwt: JwtSettings,
    /// The file to append logs to. Unset = standard error.
    pub log_file: Option<PathBuf>,
    /// The log filter, in the syntax of `RUST_LOG`.
    pub log_filter: String,
    /// The form of log lines: `text` or `json`.
    pub log_format: LogFormat,
    /// Exit when the parent process exits. Used by `quorate dev`.
    pub die_with_parent: bool,
    /// The memory budgets.
    pub memory: MemoryConfig,
    /// Bytes of unanswered publishes per connection, across all its streams.
    pub connection_max_bytes: u64,
    /// Bytes per second that one principal may publish to this node before it gets `QUOTA`. 0 = unlimited.
    pub principal_bytes_per_second: u64,
    /// Bytes of unanswered publishes that one principal may have before it gets `QUOTA`. 0 = unlimited.
    pub principal_max_bytes: u64,
    /// Bytes per second that one connection may fetch. 0 = unlimited.
    pub consumer_bytes_per_second: u64,
    /// Bytes of unsent fetch responses per connection. Responses get smaller as the limit is approached.
    pub consumer_max_bytes: u64,
    /// A leader whose oldest uncommitted entry is this old refuses low-priority publishes. It refuses normal priority
    /// at twice this age, and core priority at four times.
    pub degraded_after_ms: u64,
    /// Rate limit for all catch-up reads together. While publishing is behind, it backs off to as little as 16 MiB/s.
    /// The default, 512 MiB/s, leaves more than half of a 10 Gbit/s link and of an NVMe disk to publishing.
    pub catch_up_bytes_per_second: u64,
    /// The sizes of the thread pools.
    pub threads: ThreadConfig,
    /// Event loops among which the partitions are divided, each with a storage thread. 0 = one per four CPUs, up to 16.
    pub shards: u32,
    /// Idempotency keys that a partition keeps in memory. Older keys are looked up on disk. If all partitions together
    /// exceed three times this number, each gets a fair share.
    pub keys_in_memory: usize,
    /// Idempotency keys that all partitions on this node retain together. Each takes about 9 bytes of memory and 100
    /// bytes of disk. Topics that would need more are refused. Above the limit, the longest key windows shrink on all
    /// their replicas.
    pub node_keys_max: Option<u64>,
    /// A new segment starts once the current one reaches this size.
    pub segment_bytes: u64,
    /// The store for tiered topics: `s3://BUCKET/PREFIX` or `file:///FOLDER`. It must be the same on all data nodes.
    pub object_store_url: Option<String>,
    /// A tiered partition seals and uploads its segment once the first record in it is this old.
    pub upload_interval_s: u64,
    /// Rate limit for all uploads together. While publishing is behind, they get at most 16 MiB/s.
    pub upload_bytes_per_second: u64,
    /// Pause between two searches for orphaned and missing objects in the object store.
    pub object_store_sweep_interval_s: u64,
    /// The thresholds of free disk space (protocol B5).
    pub disk: DiskThresholds,
    /// The scrub, which finds damaged data before a reader does (protocol B6).
    pub scrub: ScrubConfig,
    /// Rate limit for sending one snapshot, and for verifying a resumed transfer (protocol M2).
    pub snapshot_bytes_per_second: u64,
    /// A publish stream whose client reads no responses for this long is aborted.
    pub client_stall_timeout_ms: u64,
    /// Time allowed for handing off leaders at shutdown.
    pub drain_timeout_ms: u64,
    /// Time allowed for closing, after the drain.
    pub shutdown_timeout_ms: u64,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            cluster_id: String::new(),
            node_id: 0,
            name: String::new(),
            fault_domain: String::new(),
            data_dir: PathBuf::from("quorate-data"),
            wal_dir: None,
            wal_size: WalSize::Production,
            listen: SocketAddr::from(([127, 0, 0, 1], 7301)),
            peer_listen: SocketAddr::from(([127, 0, 0, 1], 7401)),
            advertise: None,
            peer_advertise: None,
            kafka: KafkaConfig::default(),
            metrics_listen: None,
            observer_loss: ObserverLossSetting::Stop,
            reads: ReadMode::ReadIndex,
            observers: Vec::new(),
            allow_plaintext: false,
            tls: TlsSettings::default(),
            jwt: JwtSettings::default(),
            log_file: None,
            log_filter: String::from("info"),
            log_format: LogFormat::Text,
            die_with_parent: false,
            memory: MemoryConfig::default(),
            connection_max_bytes: 16 << 20,
            principal_bytes_per_second: 0,
            principal_max_bytes: 0,
            consumer_bytes_per_second: 0,
            consumer_max_bytes: 32 << 20,
            degraded_after_ms: 400,
            catch_up_bytes_per_second: 512 << 20,
            threads: ThreadConfig::default(),
            shards: 0,
            keys_in_memory: NodeLimits::default().partition_keys_in_memory,
            node_keys_max: None,
            segment_bytes: 64 << 20,
            object_store_url: None,
            upload_interval_s: TieringLimits::default().roll_interval.as_secs(),
            upload_bytes_per_second: 256 << 20,
            object_store_sweep_interval_s: TieringLimits::default().sweep_interval.as_secs(),
            disk: DiskThresholds::default(),
            scrub: ScrubConfig::default(),
            snapshot_bytes_per_second: 64 << 20,
            client_stall_timeout_ms: 30_000,
            drain_timeout_ms: 20_000,
            shutdown_timeout_ms: 5_000,
        }
    }
}

impl ServerConfig {
    /// Validates all settings.
    ///
    /// # Errors
    /// One message that names every invalid setting.
    pub fn validate(&self) -> Result<(), ServerError> {
        let mut errors = Vec::new();
        if ClusterId::from_hex(&self.cluster_id).is_none_or(|id| id == ClusterId::NONE) {
            errors.push(format!("cluster_id '{}' must be 32 hexadecimal digits, not all zero", self.cluster_id));
        }
        if self.node_id == 0 {
            errors.push("node_id must be at least 1".to_owned());
        }
        if self.keys_in_memory == 0 {
            errors.push("keys_in_memory must be at least 1".to_owned());
        }
        if self.node_keys_max == Some(0) {
            errors.push("node_keys_max must be at least 1".to_owned());
        }
        if self.shards > threads::MAX_SHARDS {
            errors.push(format!("shards must be at most {}", threads::MAX_SHARDS));
        }
        if self.name.is_empty() {
            errors.push("name must not be empty".to_owned());
        }
        if self.observers.is_empty() {
            errors.push("observers must name at least one observer".to_owned());
        }
        if self.observers.iter().any(|o| o.id == 0) {
            errors.push("each observer needs an id of at least 1".to_owned());
        }
        errors.extend(self.address_errors());
        if self.connection_max_bytes < 4 << 20 {
            errors.push("connection_max_bytes must be at least 4 MiB (one batch)".to_owned());
        }
        if self.memory().queued_request_max_bytes < 8 << 20 {
            errors.push("memory.queued_request_max_bytes must be at least 8 MiB (two batches)".to_owned());
        }
        if self.degraded_after_ms == 0 {
            errors.push("degraded_after_ms must be at least 1".to_owned());
        }
        if self.snapshot_bytes_per_second < 1 << 16 {
            errors.push("snapshot_bytes_per_second must be at least 64 KiB".to_owned());
        }
        if self.catch_up_bytes_per_second < 1 << 20 {
            errors.push("catch_up_bytes_per_second must be at least 1 MiB".to_owned());
        }
        if self.segment_bytes < 1 << 16 {
            errors.push("segment_bytes must be at least 64 KiB".to_owned());
        }
        if self.upload_bytes_per_second < 1 << 16 {
            errors.push("upload_bytes_per_second must be at least 64 KiB".to_owned());
        }
        for (name, seconds) in [
            ("upload_interval_s", self.upload_interval_s),
            ("object_store_sweep_interval_s", self.object_store_sweep_interval_s),
        ] {
            if !(1..=7 * 86_400).contains(&seconds) {
                errors.push(format!("{name} must be from 1 to 604800 (7 days)"));
            }
        }
        if self.scrub.interval_s == 0 {
            errors.push("scrub.interval_s must be at least 1".to_owned());
        }
        if let Err(conflicts) = self.disk.validate() {
            errors.extend(conflicts);
        }
        if let Err(conflicts) = self.timing().validate() {
            errors.extend(conflicts);
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(ServerError::Config(errors.join("; ")))
        }
    }

    fn address_errors(&self) -> Vec<String> {
        let mut listeners = vec![
            ("listen", self.listen, "advertise", &self.advertise),
            ("peer_listen", self.peer_listen, "peer_advertise", &self.peer_advertise),
        ];
        listeners.extend(self.kafka.listen.map(|at| ("kafka.listen", at, "kafka.advertise", &self.kafka.advertise)));
        let advertised = listeners.iter().filter_map(|(_, _, name, address)| Some((*name, address.as_ref()?)));
        let mut errors: Vec<String> = advertised
            .chain(self.observers.iter().map(|o| ("observers.address", &o.address)))
            .filter_map(|(name, address)| check_address(address).err().map(|fault| format!("{name} {fault}")))
            .collect();
        errors.extend(self.tls.validate(listeners.iter().map(|(name, at, ..)| (*name, *at)), self.allow_plaintext));
        for (index, (listener, address, name, advertised_as)) in listeners.iter().enumerate() {
            if address.ip().is_unspecified() && advertised_as.is_none() {
                errors.push(format!(
                    "clients and peers cannot connect to {address}: set {name} to this node's reachable host:port"
                ));
            }
            let same = listeners[..index].iter().find(|(_, other, ..)| address.port() != 0 && other == address);
            errors.extend(same.map(|(other, ..)| format!("{other} and {listener} are both {address}")));
        }
        if self.kafka.advertise.is_some() && self.kafka.listen.is_none() {
            errors.push("kafka.advertise needs kafka.listen".to_owned());
        }
        if format!("{}/topic", self.kafka.namespace).parse::<TopicName>().ok().is_none_or(|name| name.is_reserved()) {
            errors.push(format!(
                "kafka.namespace '{}' is not a valid namespace, or starts with `_`",
                self.kafka.namespace
            ));
        }
        errors
    }

    /// Creates the state for authenticating and authorizing clients, and loads the keys of `[jwt]`.
    ///
    /// # Errors
    /// `[jwt]` is incomplete, or its key file is invalid.
    pub fn load_security(&self) -> Result<Security, ServerError> {
        Security::new(self.tls.is_enabled(), &self.jwt).map_err(ServerError::Config)
    }

    /// Loads the files of `[tls]`, and starts to follow their changes.
    ///
    /// # Errors
    /// A file is invalid, or the certificate does not belong to this node.
    pub fn load_tls(&self) -> Result<LoadedTls, ServerError> {
        let mut advertised = vec![self.client_address(), self.peer_address()];
        advertised.extend(self.kafka_address());
        self.tls.load(Identity::node(self.cluster(), self.node()), &advertised).map_err(ServerError::Config)
    }

    /// Opens this cluster's folder in the object store, if one is configured. [`Self::validate`] does not check the URL,
    /// because a node must start without its store.
    #[must_use]
    pub fn object_store(&self) -> Option<Result<Bucket, BucketError>> {
        Some(Bucket::open(self.object_store_url.as_ref()?).map(|bucket| bucket.folder(self.cluster())))
    }

    /// The protocol's timeouts and intervals.
    #[must_use]
    pub fn timing(&self) -> Timing {
        Timing::default()
    }

    /// The memory budgets: the configured ones, and shares of the memory for the others.
    #[must_use]
    pub fn memory(&self) -> MemoryBudgets {
        MemoryBudgets::of(self)
    }

    /// The limits for the node's core.
    #[must_use]
    pub fn limits(&self) -> NodeLimits {
        NodeLimits {
            disk_thresholds: self.disk,
            degraded_after: Duration::from_millis(self.degraded_after_ms),
            partition_keys_in_memory: self.keys_in_memory,
            node_keys_max: self.memory().node_keys_max,
            node_storage_backlog_bytes: self.memory().storage_queue_bytes,
            node_keys_in_memory: self.keys_in_memory.saturating_mul(IN_MEMORY_KEY_WINDOWS),
            node_retained_log_bytes: match self.wal_size {
                WalSize::Production => NodeLimits::default().node_retained_log_bytes,
                // A quarter of the WAL. Above its size limit, raft-engine has to rewrite the live entries.
                WalSize::Dev => 16 << 20,
            },
            tiering: TieringLimits {
                roll_interval: Duration::from_secs(self.upload_interval_s),
                sweep_interval: Duration::from_secs(self.object_store_sweep_interval_s),
                ..TieringLimits::default()
            },
            ..NodeLimits::default()
        }
    }

    /// The quotas and memory budgets for clients.
    #[must_use]
    pub fn client_limits(&self) -> ClientLimits {
        ClientLimits {
            principal: Quota { bytes_per_second: self.principal_bytes_per_second, max_bytes: self.principal_max_bytes }
                .into(),
            fetch: Quota { bytes_per_second: self.consumer_bytes_per_second, max_bytes: 0 }.into(),
            connection_publish_bytes: self.connection_max_bytes,
            connection_response_bytes: self.consumer_max_bytes,
            node_request_bytes: self.memory().queued_request_max_bytes,
            node_response_bytes: self.memory().unsent_response_max_bytes,
            stall_timeout: Duration::from_millis(self.client_stall_timeout_ms),
        }
    }

    /// The settings for catch-up reads.
    #[must_use]
    pub fn catch_up(&self) -> CatchUpSettings {
        CatchUpSettings {
            threads: self.threads().catch_up,
            cache_bytes: self.memory().catch_up_cache_bytes,
            bytes_per_second: self.catch_up_bytes_per_second,
        }
    }

    /// The numbers of threads: the configured ones, and shares of the CPUs for the others.
    #[must_use]
    pub fn threads(&self) -> ThreadCounts {
        ThreadCounts::of(self, std::thread::available_parallelism().map_or(1, usize::from))
    }

    /// The file systems that hold the data directory and the WAL. Directories that do not exist yet are left out.
    ///
    /// # Errors
    /// A directory cannot be examined.
    pub fn disks(&self) -> Result<Disks, ServerError> {
        let disks = Disks::new([self.data_dir.clone(), self.wal_dir()], self.disk);
        disks.map_err(|e| ServerError::io("cannot examine the disks", e))
    }

    /// The cluster's ID. Call [`Self::validate`] first.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        ClusterId::from_hex(&self.cluster_id).unwrap_or(ClusterId::NONE)
    }

    /// This node's ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        NodeId(self.node_id)
    }

    /// The directory of the WAL.
    #[must_use]
    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("wal"))
    }

    /// The host:port advertised to clients.
    #[must_use]
    pub fn client_address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.listen.to_string())
    }

    /// The host:port advertised to other data nodes.
    #[must_use]
    pub fn peer_address(&self) -> String {
        self.peer_advertise.clone().unwrap_or_else(|| self.peer_listen.to_string())
    }

    /// The host:port advertised to Kafka clients, if the node accepts them.
    #[must_use]
    pub fn kafka_address(&self) -> Option<String> {
        self.kafka.listen.map(|listen| self.kafka.advertise.clone().unwrap_or_else(|| listen.to_string()))
    }

    /// This node's fault domain.
    #[must_use]
    pub fn domain(&self) -> &str {
        if self.fault_domain.is_empty() {
            &self.name
        } else {
            &self.fault_domain
        }
    }

    /// Time allowed for handing off leaders at shutdown.
    #[must_use]
    pub fn drain_timeout(&self) -> Duration {
        Duration::from_millis(self.drain_timeout_ms)
    }

    /// Pause between two passes of the scrub.
    #[must_use]
    pub fn scrub_interval(&self) -> Duration {
        Duration::from_secs(self.scrub.interval_s)
    }

    /// Time allowed for closing, after the drain.
    #[must_use]
    pub fn shutdown_timeout(&self) -> Duration {
        Duration::from_millis(self.shutdown_timeout_ms)
    }
}

/// The settings for catch-up reads.
#[derive(Clone, Debug)]
pub struct CatchUpSettings {
    /// Number of reader threads.
    pub threads: usize,
    /// Size of the block cache in bytes.
    pub cache_bytes: u64,
    /// Initial limit on the bytes read from disk per second, and on the bytes returned per second.
    pub bytes_per_second: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_thresholds_and_rates_are_refused_by_name() {
        let valid = ServerConfig {
            cluster_id: "0000000000000000000000000000002a".to_owned(),
            node_id: 1,
            name: "n1".to_owned(),
            observers: vec![ObserverAddress { id: 1, address: "127.0.0.1:7101".to_owned() }],
            ..ServerConfig::default()
        };
        valid.validate().expect("valid");
        let wrong = ServerConfig {
            disk: DiskThresholds { hard_bytes: 3 << 30, ballast_bytes: 4 << 30, ..DiskThresholds::default() },
            scrub: ScrubConfig { interval_s: 0, ..ScrubConfig::default() },
            kafka: KafkaConfig { namespace: "_system".to_owned(), ..KafkaConfig::default() },
            ..valid.clone()
        };
        let text = wrong.validate().expect_err("refused").to_string();
        for part in [
            "disk.soft_bytes (2147483648) must be more than disk.hard_bytes (3221225472)",
            "disk.hard_bytes (3221225472) must be more than disk.ballast_bytes (4294967296)",
            "scrub.interval_s must be at least 1",
            "kafka.namespace '_system' is not a valid namespace",
        ] {
            assert!(text.contains(part), "{text}");
        }
        let starving = ServerConfig { catch_up_bytes_per_second: 0, ..valid };
        let text = starving.validate().expect_err("refused").to_string();
        assert!(text.contains("catch_up_bytes_per_second must be at least 1 MiB"), "{text}");
    }
}
