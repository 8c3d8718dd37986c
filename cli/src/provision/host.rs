//! The addresses of a process, and its configuration file.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

use quorate_proto::ids::ClusterId;

use super::ca_folder::{CA_CERT, CERT, KEY};
use super::ADMIN;

/// A process's peer port and metrics port are this much above its client port.
const PEER_PORT_OFFSET: u16 = 100;
const METRICS_PORT_OFFSET: u16 = 2_000;
/// So is a data node's Kafka port, which makes it 9092 by default.
const KAFKA_PORT_OFFSET: u16 = 1_791;
/// And an observer's console port, which makes it 8101 by default.
const CONSOLE_PORT_OFFSET: u16 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Observer,
    Node,
}

impl Role {
    /// The name of the process with this ID, and of its folder.
    pub fn name(self, id: u64) -> String {
        match self {
            Self::Observer => format!("observer-{id}"),
            Self::Node => format!("node-{id}"),
        }
    }

    /// The subcommand that runs the process.
    pub fn command(self) -> &'static str {
        match self {
            Self::Observer => "observer",
            Self::Node => "server",
        }
    }

    pub fn config_file(self) -> String {
        format!("{}.toml", self.command())
    }

    fn default_port(self) -> u16 {
        match self {
            Self::Observer => 7_101,
            Self::Node => 7_301,
        }
    }
}

/// `HOST[:PORT][@FAULT_DOMAIN]`. An IPv6 address is written in brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostArg {
    pub name: String,
    port: Option<u16>,
    fault_domain: Option<String>,
}

impl FromStr for HostArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
        };
        let (address, fault_domain) = text.split_once('@').map_or((text, None), |(address, at)| (address, Some(at)));
        let (host, port) = match address.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            Some((host, port)) => {
                let usable =
                    port.parse::<u16>().ok().filter(|port| (1..=u16::MAX - METRICS_PORT_OFFSET).contains(port));
                (host, Some(usable.ok_or("the port must be between 1 and 63535")?))
            }
            None => (address, None),
        };
        let name = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(ipv6) => ipv6.parse::<std::net::Ipv6Addr>().ok().map(|ip| ip.to_string()),
            None => host.split('.').all(is_label).then(|| host.to_lowercase()),
        };
        let name = name.filter(|name| !name.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()));
        let name = name.ok_or("give the DNS name or IP address at which others reach the host")?;
        if fault_domain.is_some_and(|domain| !domain.split('.').all(is_label)) {
            return Err("a fault domain consists of letters, digits, `.`, `_` and `-`".to_owned());
        }
        Ok(Self { name, port, fault_domain: fault_domain.map(str::to_owned) })
    }
}

/// Where one process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub role: Role,
    pub id: u64,
    /// Its DNS name or IP address.
    pub name: String,
    port: u16,
    fault_domain: Option<String>,
}

impl Host {
    /// The process with this ID, on its role's default port unless the argument has one.
    pub fn new(role: Role, id: u64, arg: &HostArg) -> Self {
        let port = arg.port.unwrap_or(role.default_port());
        Self { role, id, name: arg.name.clone(), port, fault_domain: arg.fault_domain.clone() }
    }

    /// The address for clients.
    pub fn address(&self) -> String {
        self.address_at(0)
    }

    /// The fault domain. By default each node is its own.
    pub fn fault_domain(&self) -> String {
        self.fault_domain.clone().unwrap_or_else(|| self.role.name(self.id))
    }

    fn address_at(&self, offset: u16) -> String {
        match self.name.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, self.port + offset).to_string(),
            Err(_) => format!("{}:{}", self.name, self.port + offset),
        }
    }

    fn ports(&self) -> Vec<(String, u16)> {
        let of_role = if self.role == Role::Node { KAFKA_PORT_OFFSET } else { CONSOLE_PORT_OFFSET };
        let offsets = [0, PEER_PORT_OFFSET, METRICS_PORT_OFFSET, of_role].into_iter();
        offsets.map(|offset| (self.name.clone(), self.port + offset)).collect()
    }

    /// A host with a DNS name listens on all its IPv4 addresses.
    fn listen_at(&self, offset: u16) -> SocketAddr {
        let unnamed = if self.name == "localhost" { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        SocketAddr::new(self.name.parse().unwrap_or(IpAddr::V4(unnamed)), self.port + offset)
    }

    /// The keys that both roles have.
    fn common_config(&self, cluster: ClusterId, data_dir: &Path) -> String {
        let listen = |offset| self.listen_at(offset);
        let (id, name) = (self.id, self.role.name(self.id));
        format!(
            "# `quorate config show {} --config FILE` lists all settings.\n\
             cluster_id = \"{cluster}\"\nnode_id = {id}\nname = \"{name}\"\ndata_dir = {}\n\
             listen = \"{}\"\npeer_listen = \"{}\"\nmetrics_listen = \"{}\"\n",
            self.role.command(),
            quoted(&data_dir.join(&name)),
            listen(0),
            listen(PEER_PORT_OFFSET),
            listen(METRICS_PORT_OFFSET),
        )
    }
}

/// Numbers the processes of each role from 1. One without a port gets the first free one from its role's default.
pub fn assign_ports(observers: &[HostArg], nodes: &[HostArg]) -> Result<Vec<Host>, String> {
    let (mut hosts, mut used) = (Vec::new(), BTreeSet::new());
    for (role, args) in [(Role::Observer, observers), (Role::Node, nodes)] {
        for (id, arg) in (1..).zip(args) {
            let mut host = Host::new(role, id, arg);
            while host.ports().iter().any(|port| used.contains(port)) {
                if arg.port.is_some() {
                    return Err(format!(
                        "{} overlaps another process; each also uses its port + {PEER_PORT_OFFSET} and + \
                         {METRICS_PORT_OFFSET}, an observer + {CONSOLE_PORT_OFFSET}, and a data node + \
                         {KAFKA_PORT_OFFSET}",
                        host.address()
                    ));
                }
                host.port += 1;
            }
            used.extend(host.ports());
            hosts.push(host);
        }
    }
    Ok(hosts)
}

fn quoted(path: &Path) -> toml::Value {
    path.to_string_lossy().into_owned().into()
}

/// The table `[tls]`, for certificates in `folder`. A relative path is relative to the configuration file.
pub fn tls_table(folder: &Path) -> String {
    let [cert, key, ca] = [CERT, KEY, CA_CERT].map(|name| quoted(&folder.join(name)));
    format!("\n[tls]\ncert_file = {cert}\nkey_file = {key}\nca_file = {ca}\n")
}

/// The configuration of a data node. `observers` are their client addresses, in the order of their IDs.
pub fn server_config(host: &Host, cluster: ClusterId, observers: &[String], data_dir: &Path) -> String {
    let mut text = host.common_config(cluster, data_dir);
    let _ = writeln!(text, "advertise = \"{}\"", host.address());
    let _ = writeln!(text, "peer_advertise = \"{}\"", host.address_at(PEER_PORT_OFFSET));
    text.push_str("# If no application uses the Kafka protocol, remove these two lines on all data nodes.\n");
    let _ = writeln!(text, "kafka.listen = \"{}\"", host.listen_at(KAFKA_PORT_OFFSET));
    let _ = writeln!(text, "kafka.advertise = \"{}\"", host.address_at(KAFKA_PORT_OFFSET));
    text.push_str("# The replicas of a partition go to three different fault domains.\n");
    let _ = writeln!(text, "fault_domain = \"{}\"\nobservers = [", host.fault_domain());
    for (id, address) in (1..).zip(observers) {
        let _ = writeln!(text, "  {{ id = {id}, address = \"{address}\" }},");
    }
    text + "]\n" + &tls_table(Path::new(""))
}

/// The configuration of an observer.
pub fn observer_config(host: &Host, cluster: ClusterId, observers: &[&Host], data_dir: &Path) -> String {
    let mut text = host.common_config(cluster, data_dir);
    text.push_str("# To turn the web console off, remove this line.\n");
    let _ = writeln!(text, "console_listen = \"{}\"", host.listen_at(CONSOLE_PORT_OFFSET));
    text.push_str("# This user gets the right `admin` at the first start of the cluster.\n");
    let _ = writeln!(text, "initial_admin = \"{ADMIN}\"\nobservers = [");
    for observer in observers {
        let (id, address, peer) = (observer.id, observer.address(), observer.address_at(PEER_PORT_OFFSET));
        let name = observer.role.name(id);
        let _ =
            writeln!(text, "  {{ id = {id}, name = \"{name}\", address = \"{address}\", peer_address = \"{peer}\" }},");
    }
    text + "]\n" + &tls_table(Path::new(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(list: &str) -> Vec<HostArg> {
        list.split(',').map(|host| host.parse().expect("valid")).collect()
    }

    #[test]
    fn processes_on_one_host_get_distinct_ports() {
        let assigned = assign_ports(&hosts("a,a,[::1]"), &hosts("a@rack-1,b:9000,10.0.0.1")).expect("no overlap");
        let addresses: Vec<_> = assigned.iter().map(Host::address).collect();
        assert_eq!(addresses, ["a:7101", "a:7102", "[::1]:7101", "a:7301", "b:9000", "10.0.0.1:7301"]);
        assert_eq!((assigned[3].fault_domain(), assigned[4].fault_domain()), ("rack-1".into(), "node-2".into()));
        assert!(assign_ports(&hosts("a"), &hosts("a:7201")).is_err(), "the observer's peer port");
    }

    #[test]
    fn invalid_hosts_are_refused() {
        for text in ["", "a b", "a\"b", "a:0", "a:65000", "a:x", "0.0.0.0", "::1", "a..b", "a@", "http://a"] {
            assert!(text.parse::<HostArg>().is_err(), "{text}");
        }
    }
}
