//! The ports and files of a `quorate dev` cluster.

use std::fs::{File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use quorate_client::{Profile, ProfileError, SecurityConfig};
use rustix::fs::{flock, FlockOperation};

/// The number of observers in a development cluster, and its default number of data nodes.
pub const NODES: u64 = 3;

/// The most data nodes that fit the block of ports.
pub const MAX_NODES: u64 = 9;

/// The default of `quorate dev --port-base`.
pub const DEFAULT_BASE_PORT: u16 = 7300;

/// The number of consecutive ports that a cluster reserves.
pub const PORT_COUNT: u16 = 70;

/// The first Kafka port of a cluster with the default base port.
const DEFAULT_KAFKA_PORT: u16 = 9092;

/// Where the processes of one cluster listen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hosts {
    /// All on the loopback address.
    #[default]
    Loopback,
    /// Each data node in its own network namespace, and all other processes in one more.
    Namespaces,
}

/// The observers' IP address with [`Hosts::Namespaces`].
pub const OBSERVER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 1);

/// A data node's IP address with [`Hosts::Namespaces`].
#[must_use]
pub fn data_address(node: u64) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host_number(node))
}

/// The last byte of a data node's address in its network namespace.
#[must_use]
pub fn host_number(node: u64) -> u8 {
    u8::try_from(10 + node).expect("node IDs are small")
}

/// The ports of one cluster: `base + 10 × kind + node`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortLayout {
    /// First of [`PORT_COUNT`] ports.
    pub base: u16,
    /// Selects the IP addresses.
    pub hosts: Hosts,
    /// The Kafka port of node 1. The other nodes have the following ones.
    pub kafka: u16,
    /// The console port of observer 1. The other observers have the following ones.
    pub console: u16,
    /// The number of data nodes.
    pub nodes: u64,
}

impl Default for PortLayout {
    fn default() -> Self {
        Self::new(DEFAULT_BASE_PORT, Hosts::Loopback)
    }
}

impl PortLayout {
    /// The Kafka ports are the usual ones with the default `base`, and otherwise part of the block.
    #[must_use]
    pub fn new(base: u16, hosts: Hosts) -> Self {
        Self {
            base,
            hosts,
            kafka: if base == DEFAULT_BASE_PORT { DEFAULT_KAFKA_PORT } else { base.saturating_add(61) },
            // The observers use only the first three of their ten client ports.
            console: base.saturating_add(5),
            nodes: NODES,
        }
    }

    fn at(self, kind: u16, node: u64) -> SocketAddr {
        let address = match (self.hosts, kind) {
            (Hosts::Loopback, _) => Ipv4Addr::LOCALHOST,
            (Hosts::Namespaces, 0..=2) => OBSERVER_ADDRESS,
            (Hosts::Namespaces, _) => data_address(node),
        };
        let node = u16::try_from(node).expect("node IDs are small");
        SocketAddr::from((address, self.base + 10 * kind + node))
    }

    /// A data node's client address.
    #[must_use]
    pub fn node(self, id: u64) -> SocketAddr {
        self.at(3, id)
    }

    /// A data node's peer address.
    #[must_use]
    pub fn node_peer(self, id: u64) -> SocketAddr {
        self.at(4, id)
    }

    /// A data node's metrics address.
    #[must_use]
    pub fn node_metrics(self, id: u64) -> SocketAddr {
        self.at(5, id)
    }

    /// A data node's address for Kafka clients.
    #[must_use]
    pub fn node_kafka(self, id: u64) -> SocketAddr {
        SocketAddr::new(self.node(id).ip(), self.kafka + (self.node(id).port() - self.node(1).port()))
    }

    /// The value of `bootstrap.servers` for Kafka clients.
    #[must_use]
    pub fn bootstrap_servers(self) -> String {
        (1..=self.nodes).map(|id| self.node_kafka(id).to_string()).collect::<Vec<_>>().join(",")
    }

    /// An observer's address for clients and data nodes.
    #[must_use]
    pub fn observer(self, id: u64) -> SocketAddr {
        self.at(0, id)
    }

    /// An observer's peer address.
    #[must_use]
    pub fn observer_peer(self, id: u64) -> SocketAddr {
        self.at(1, id)
    }

    /// An observer's metrics address.
    #[must_use]
    pub fn observer_metrics(self, id: u64) -> SocketAddr {
        self.at(2, id)
    }

    /// An observer's address for browsers.
    #[must_use]
    pub fn observer_console(self, id: u64) -> SocketAddr {
        SocketAddr::new(self.observer(id).ip(), self.console + (self.observer(id).port() - self.observer(1).port()))
    }

    /// Every address with a description.
    #[must_use]
    pub fn all(self) -> Vec<(SocketAddr, String)> {
        let mut all = Vec::new();
        for id in 1..=self.nodes {
            all.push((self.node(id), format!("node-{id}")));
            all.push((self.node_peer(id), format!("node-{id}, peer port")));
            all.push((self.node_metrics(id), format!("node-{id}, metrics")));
            all.push((self.node_kafka(id), format!("node-{id}, Kafka port")));
        }
        for id in 1..=NODES {
            all.push((self.observer(id), format!("observer-{id}")));
            all.push((self.observer_peer(id), format!("observer-{id}, peer port")));
            all.push((self.observer_metrics(id), format!("observer-{id}, metrics")));
            all.push((self.observer_console(id), format!("observer-{id}, console")));
        }
        all
    }

    /// The observers' addresses, for clients.
    #[must_use]
    pub fn observers(self) -> Vec<String> {
        (1..=NODES).map(|id| self.observer(id).to_string()).collect()
    }

    /// The addresses that cannot be bound, because a process listens on them.
    #[must_use]
    pub fn in_use(self) -> Vec<(SocketAddr, String)> {
        self.all().into_iter().filter(|(address, _)| TcpListener::bind(address).is_err()).collect()
    }
}

/// A block of ports that is locked against other instances of this type on the same host, until it is dropped.
#[derive(Debug)]
pub struct ReservedPorts {
    /// The ports.
    pub ports: PortLayout,
    _lock: File,
}

impl ReservedPorts {
    /// Finds a free block below the kernel's range of ephemeral ports.
    ///
    /// # Errors
    /// No block is free.
    pub fn find() -> io::Result<Self> {
        let dir = std::env::temp_dir().join("quorate-ports");
        std::fs::create_dir_all(&dir)?;
        const FIRST: u16 = 10_000;
        const BLOCKS: u16 = 300;
        // Start at different blocks, so that parallel tests rarely collide.
        let seed = u16::try_from(std::process::id() % u32::from(BLOCKS)).expect("the remainder is below BLOCKS");
        for step in 0..BLOCKS {
            let base = FIRST + (seed + step * 7) % BLOCKS * PORT_COUNT;
            let lock = OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(base.to_string()))?;
            if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
                continue;
            }
            let ports = PortLayout::new(base, Hosts::Loopback);
            if ports.in_use().is_empty() {
                return Ok(Self { ports, _lock: lock });
            }
        }
        Err(io::Error::new(io::ErrorKind::AddrInUse, "no free block of ports below 32 768"))
    }
}

/// Files of a development cluster below its data directory.
#[derive(Clone, Debug)]
pub struct FileLayout {
    /// The data directory.
    pub root: PathBuf,
}

impl FileLayout {
    /// The layout under `root`.
    #[must_use]
    pub fn new(root: impl AsRef<Path>) -> Self {
        Self { root: root.as_ref().to_path_buf() }
    }

    /// The file that marks the directory as a development cluster's, and holds the cluster ID.
    #[must_use]
    pub fn marker(&self) -> PathBuf {
        self.root.join("cluster.toml")
    }

    /// The lock file of the running `quorate dev`.
    #[must_use]
    pub fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    /// The folder with the CA of a secure cluster.
    #[must_use]
    pub fn ca(&self) -> PathBuf {
        self.root.join("ca")
    }

    /// Whether the cluster was created with `--secure`.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.ca().exists()
    }

    /// The folder with the certificate and key of a process or a user.
    #[must_use]
    pub fn certificates(&self, name: &str) -> PathBuf {
        self.root.join("tls").join(name)
    }

    /// The profile of the user `admin` in a secure cluster.
    #[must_use]
    pub fn admin_profile(&self) -> PathBuf {
        self.certificates("admin").join("profile.toml")
    }

    /// The admin's credentials, or none if the cluster is not secure.
    ///
    /// # Errors
    /// The profile or its certificate cannot be read.
    pub fn admin_security(&self) -> Result<SecurityConfig, ProfileError> {
        if !self.is_secure() {
            return Ok(SecurityConfig::default());
        }
        Profile::read(&self.admin_profile()).and_then(|profile| profile.security())
    }

    /// A process's configuration file. `name` is `node-1` or `observer-2`, for example.
    #[must_use]
    pub fn config(&self, name: &str) -> PathBuf {
        self.root.join(format!("{name}.toml"))
    }

    /// A process's data directory.
    #[must_use]
    pub fn data(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// A process's log.
    #[must_use]
    pub fn log(&self, name: &str) -> PathBuf {
        self.root.join("logs").join(format!("{name}.log"))
    }

    /// The file that receives a process's standard output and standard error.
    #[must_use]
    pub fn output(&self, name: &str) -> PathBuf {
        self.root.join("logs").join(format!("{name}.out"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_ports_differ_and_lie_within_the_block() {
        let ports = PortLayout { nodes: MAX_NODES, ..PortLayout::new(20_000, Hosts::Loopback) };
        let all: BTreeSet<u16> = ports.all().iter().map(|(address, _)| address.port()).collect();
        assert_eq!(all.len(), 48);
        assert!(all.iter().all(|port| (20_000..20_000 + PORT_COUNT).contains(port)));
    }

    #[test]
    fn with_namespaces_data_nodes_have_separate_addresses_and_observers_share_one() {
        let ports = PortLayout::new(20_000, Hosts::Namespaces);
        assert_eq!(ports.node(1).ip(), ports.node_peer(1).ip());
        assert_ne!(ports.node(1).ip(), ports.node(2).ip());
        assert_eq!(ports.observer(1).ip(), ports.observer_peer(3).ip());
        assert!(ports.all().iter().all(|(address, _)| !address.ip().is_loopback()));
    }

    #[test]
    fn reserved_blocks_never_overlap() {
        let one = ReservedPorts::find().expect("a block");
        let two = ReservedPorts::find().expect("another block");
        assert_ne!(one.ports, two.ports);
    }
}
