//! The configuration of an observer: its keys, defaults and validation.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use quorate_consensus::space::DiskThresholds;
use quorate_consensus::timing::Timing;
use quorate_host::config::{LoadedTls, TlsSettings};
use quorate_host::security::{JwtSettings, Security};
use quorate_host::space::Disks;
use quorate_host::telemetry::LogFormat;
use quorate_host::tls::Identity;
use quorate_observer_core::observer::Balancing;
use quorate_proto::access::Principal;
use quorate_proto::address::check_address;
use quorate_proto::ids::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use crate::client_version::MinClientVersion;
use crate::error::ObserverError;

/// Low thresholds suffice: an observer's log is at most 64 MB in files of 16 MB, and a snapshot takes a few MB.
const DEFAULT_SPACE_THRESHOLDS: DiskThresholds = DiskThresholds {
    soft_bytes: 512 << 20,
    hard_bytes: 256 << 20,
    soft_inodes: 2_000,
    hard_inodes: 500,
    ballast_bytes: 64 << 20,
};

/// One observer of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// The observer's ID. It is at least 1 and unique among the observers.
    pub id: u64,
    /// The observer's display name.
    pub name: String,
    /// The `host:port` that clients and data nodes connect to.
    pub address: String,
    /// The `host:port` that the other observers connect to.
    pub peer_address: String,
}

/// An observer's configuration. Unknown keys are errors. The suffix of a key gives its unit.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ObserverConfig {
    /// The cluster's ID: 32 hexadecimal digits.
    pub cluster_id: String,
    /// This observer's ID. It must be one of the IDs in `observers`.
    pub node_id: u64,
    /// This observer's display name.
    pub name: String,
    /// The directory for the observer's identity, write-ahead log and snapshots.
    pub data_dir: PathBuf,
    /// The listen address for clients, data nodes and supervisors.
    pub listen: SocketAddr,
    /// The listen address for the other observers.
    pub peer_listen: SocketAddr,
    /// The listen address for Prometheus. If unset, no metrics are served.
    pub metrics_listen: Option<SocketAddr>,
    /// The listen address of the web console. If unset, this observer serves none.
    pub console_listen: Option<SocketAddr>,
    /// The address at which browsers reach the console through a reverse proxy. It may have a path.
    pub console_url: Option<String>,
    /// The reverse proxies whose `X-Forwarded-For` header the console believes.
    pub console_proxies: Vec<IpAddr>,
    /// The report library of the chaos job, which the console shows.
    pub console_drill_reports: Option<PathBuf>,
    /// All observers, including this one. The number must be odd: usually three or five.
    pub observers: Vec<Member>,
    /// Allows listen addresses outside loopback, although their traffic is not encrypted.
    pub allow_plaintext: bool,
    /// The certificate, key and CA bundle. Setting them turns on TLS, authentication and ACLs.
    pub tls: TlsSettings,
    /// The issuer whose JSON Web Tokens are accepted. Unset = none.
    pub jwt: JwtSettings,
    /// The principal that gets `admin` at the first secure start of the directory (protocol A1). Ignored without `tls`.
    pub initial_admin: Option<String>,
    /// The log file. If unset, logs go to standard error.
    pub log_file: Option<PathBuf>,
    /// The log filter, in the syntax of `RUST_LOG`.
    pub log_filter: String,
    /// The form of log lines: `text` or `json`.
    pub log_format: LogFormat,
    /// The number of applied log entries between two snapshots of the directory.
    pub snapshot_entries: u64,
    /// Below the soft limit, the observer transfers its leadership and refuses new topics. Below the hard limit, it reports
    /// its disk as full, but still logs permits and leases (protocol B5).
    pub disk: DiskThresholds,
    /// The maximum number of clients that watch routes. Further ones are refused with `BUSY`.
    pub max_route_watchers: usize,
    /// Leaders are evened out once they have been uneven for this long. 0 = never.
    pub leader_balance_delay_s: u64,
    /// The number of replicas that a rebalance or a removal of nodes copies at once.
    pub max_concurrent_moves: u64,
    /// Clients with an older version are refused with `UNSUPPORTED_VERSION`. If unset, all are admitted.
    pub min_client_version: Option<String>,
    /// The maximum duration of a shutdown.
    pub shutdown_timeout_ms: u64,
    /// The grace period during which a deleted topic keeps its data and can be restored.
    pub deleted_topic_retention_s: u64,
    /// For drills only: a file that holds the offset of this observer's wall clock, in seconds.
    pub drill_wall_clock_file: Option<PathBuf>,
}

impl Default for ObserverConfig {
    fn default() -> Self {
        Self {
            cluster_id: String::new(),
            node_id: 0,
            name: String::new(),
            data_dir: PathBuf::from("quorate-observer"),
            listen: SocketAddr::from(([127, 0, 0, 1], 7101)),
            peer_listen: SocketAddr::from(([127, 0, 0, 1], 7201)),
            metrics_listen: None,
            console_listen: None,
            console_url: None,
            console_proxies: Vec::new(),
            console_drill_reports: None,
            observers: Vec::new(),
            allow_plaintext: false,
            tls: TlsSettings::default(),
            jwt: JwtSettings::default(),
            initial_admin: None,
            log_file: None,
            log_filter: String::from("info"),
            log_format: LogFormat::Text,
            snapshot_entries: quorate_observer_core::observer::SNAPSHOT_ENTRIES,
            disk: DEFAULT_SPACE_THRESHOLDS,
            max_route_watchers: 10_000,
            leader_balance_delay_s: Balancing::default().leader_delay.as_secs(),
            max_concurrent_moves: Balancing::default().max_concurrent_moves,
            min_client_version: None,
            shutdown_timeout_ms: 5_000,
            deleted_topic_retention_s: quorate_proto::limits::DELETED_TOPIC_RETENTION.as_secs(),
            drill_wall_clock_file: None,
        }
    }
}

impl ObserverConfig {
    /// Checks every value and the constraints between them.
    ///
    /// # Errors
    /// [`ObserverError::Config`], with a message that lists every invalid value.
    pub fn validate(&self) -> Result<(), ObserverError> {
        let mut errors = Vec::new();
        if ClusterId::from_hex(&self.cluster_id).is_none_or(|id| id == ClusterId::NONE) {
            errors.push(format!("cluster_id '{}' must be 32 hexadecimal digits, not all zero", self.cluster_id));
        }
        if self.node_id == 0 || !self.observers.iter().any(|o| o.id == self.node_id) {
            errors.push(format!("node_id {} must be one of the IDs in observers", self.node_id));
        }
        if self.name.is_empty() {
            errors.push("name must not be empty".to_owned());
        }
        let mut ids: Vec<u64> = self.observers.iter().map(|o| o.id).collect();
        ids.sort_unstable();
        ids.dedup();
        if ids.len() != self.observers.len() || ids.first() == Some(&0) {
            errors.push("observers must have distinct IDs of at least 1".to_owned());
        }
        if self.observers.len().is_multiple_of(2) {
            let count = self.observers.len();
            errors
                .push(format!("{count} observers are configured, but the number must be odd (usually three or five)"));
        }
        for member in &self.observers {
            for (name, address) in [("address", &member.address), ("peer_address", &member.peer_address)] {
                errors.extend(check_address(address).err().map(|fault| format!("observers.{name} {fault}")));
            }
        }
        let listeners = [("listen", self.listen), ("peer_listen", self.peer_listen)];
        let listeners = listeners.into_iter().chain(self.console_listen.map(|address| ("console_listen", address)));
        errors.extend(self.tls.validate(listeners, self.allow_plaintext));
        match self.initial_admin.as_deref().map(str::parse::<Principal>) {
            Some(Err(bad)) => errors.push(format!("initial_admin: {bad}")),
            Some(Ok(admin)) => {
                let refusal = self.jwt.check_can_authenticate(&admin).err();
                errors.extend(refusal.map(|bad| format!("initial_admin: {}; {}", bad.message, bad.action)));
            }
            None => {}
        }
        if self.listen.port() != 0 && self.listen == self.peer_listen {
            errors.push(format!("listen and peer_listen are both {}", self.listen));
        }
        if self.max_concurrent_moves == 0 {
            errors.push("max_concurrent_moves must be at least 1".to_owned());
        }
        errors.extend(MinClientVersion::parse(self.min_client_version.as_deref()).err());
        if self.snapshot_entries == 0 {
            errors.push("snapshot_entries must be at least 1".to_owned());
        }
        if self.deleted_topic_retention_s == 0 {
            errors.push("deleted_topic_retention_s must be at least 1, so that a deletion can be undone".to_owned());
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
            Err(ObserverError::Config(errors.join("; ")))
        }
    }

    /// The limits of rebalancing, unless cluster settings override them.
    #[must_use]
    pub fn balancing(&self) -> Balancing {
        let leader_delay = Duration::from_secs(self.leader_balance_delay_s);
        Balancing { leader_delay, max_concurrent_moves: self.max_concurrent_moves }
    }

    /// The principal of `initial_admin`, if it is valid and the cluster is secure.
    #[must_use]
    pub fn initial_admin(&self) -> Option<Principal> {
        self.initial_admin.as_ref().filter(|_| self.tls.is_enabled())?.parse().ok()
    }

    /// The oldest client that is admitted. A cluster setting overrides the file. Both were validated when they were set.
    #[must_use]
    pub fn min_client_version(&self, cluster_setting: Option<&str>) -> MinClientVersion {
        MinClientVersion::parse(cluster_setting.or(self.min_client_version.as_deref())).unwrap_or_default()
    }

    /// Creates the state for authenticating and authorizing clients, and loads the keys of `[jwt]`.
    ///
    /// # Errors
    /// `[jwt]` is incomplete, or its key file is invalid.
    pub fn load_security(&self) -> Result<Security, ObserverError> {
        Security::new(self.tls.is_enabled(), &self.jwt).map_err(ObserverError::Config)
    }

    /// Loads the files of `[tls]`, and starts to follow their changes.
    ///
    /// # Errors
    /// A file is invalid, or the certificate does not belong to this observer.
    pub fn load_tls(&self) -> Result<LoadedTls, ObserverError> {
        let own = self.observers.iter().filter(|member| member.id == self.node_id);
        let advertised: Vec<_> = own.flat_map(|member| [member.address.clone(), member.peer_address.clone()]).collect();
        self.tls.load(Identity::observer(self.cluster(), self.node()), &advertised).map_err(ObserverError::Config)
    }

    /// The cluster's ID, or `NONE` if `cluster_id` is invalid. [`Self::validate`] rejects that case.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        ClusterId::from_hex(&self.cluster_id).unwrap_or(ClusterId::NONE)
    }

    /// The disk whose free space is monitored, if it exists yet.
    ///
    /// # Errors
    /// If the data directory cannot be inspected.
    pub fn disks(&self) -> Result<Disks, ObserverError> {
        let disks = Disks::new([self.data_dir.clone()], self.disk);
        disks.map_err(|e| ObserverError::io("cannot examine the disk", e))
    }

    /// This observer's node ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        NodeId(self.node_id)
    }

    /// The protocol's durations.
    #[must_use]
    pub fn timing(&self) -> Timing {
        Timing { deleted_topic_retention: Duration::from_secs(self.deleted_topic_retention_s), ..Timing::default() }
    }

    /// The `host:port` at which clients reach an observer.
    #[must_use]
    pub fn address_of(&self, observer: NodeId) -> Option<&str> {
        self.observers.iter().find(|o| o.id == observer.get()).map(|o| o.address.as_str())
    }

    /// The maximum duration of a shutdown.
    #[must_use]
    pub fn shutdown_timeout(&self) -> Duration {
        Duration::from_millis(self.shutdown_timeout_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid() -> ObserverConfig {
        let member = |id: u64| Member {
            id,
            name: format!("o{id}"),
            address: format!("127.0.0.1:{}", 7_100 + id),
            peer_address: format!("127.0.0.1:{}", 7_200 + id),
        };
        ObserverConfig {
            cluster_id: "0000000000000000000000000000002a".to_owned(),
            node_id: 1,
            name: "o1".to_owned(),
            observers: (1..=3).map(member).collect(),
            ..ObserverConfig::default()
        }
    }

    #[test]
    fn validation_accepts_a_valid_configuration_and_names_every_error() {
        valid().validate().expect("valid");
        let mut wrong = valid();
        wrong.node_id = 9;
        wrong.listen = SocketAddr::from(([0, 0, 0, 0], 7_101));
        wrong.observers.pop();
        wrong.min_client_version = Some("1.4".to_owned());
        let text = wrong.validate().expect_err("four errors").to_string();
        for part in ["node_id 9", "allow_plaintext", "2 observers", "min_client_version '1.4'"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn unknown_keys_are_errors() {
        assert!(toml::from_str::<ObserverConfig>("node_idd = 1").is_err());
    }

    #[test]
    fn the_initial_admin_must_be_a_principal_and_is_ignored_without_tls() {
        let with = |name: &str| ObserverConfig { initial_admin: Some(name.to_owned()), ..valid() };
        assert!(with("role:ops").validate().expect_err("a role").to_string().contains("initial_admin"));
        with("admin").validate().expect("valid");
        assert_eq!(with("admin").initial_admin(), None);
    }
}
