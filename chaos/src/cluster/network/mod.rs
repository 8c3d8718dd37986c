//! Network faults. Each data node runs with its supervisor in its own network namespace.
//!
//! ```text
//!          this process, clients, observers                       data node n
//!   data  10.77.0.1 ──── bridge `data` ──── port `data<n>` ═══ `data` 10.77.0.10+n   clients and data nodes
//!   obs   10.77.1.1 ──── bridge `obs`  ──── port `obs<n>`  ═══ `obs`  10.77.1.10+n   observers
//! ```
//! All of this is inside a namespace that the caller creates first with [`enter`]. So nothing is visible from outside,
//! no name or address can collide, and the kernel removes everything when the last process exits.
//!
//! A direction is cut with the `blackhole` queueing discipline, which drops packets without a reset or an ICMP message.
//! The neighbour tables are static. Otherwise ARP would turn a one-way cut into a full one.

mod relay;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};
use quorate_ops::dev_layout::{host_number, NODES};
use rustix::thread::{move_into_link_name_space, LinkNameSpaceType};

use crate::Error;

pub use quorate_ops::dev_layout::{data_address, OBSERVER_ADDRESS};
pub use relay::Impairment;
use relay::Relay;

/// The network namespace in which this process started. [`Networks`] must never change it.
static ORIGINAL_NAMESPACE: OnceLock<PathBuf> = OnceLock::new();

/// Which packets are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Everything from and to the host.
    All,
    /// Everything to the host.
    Incoming,
    /// Everything from the host.
    Outgoing,
    /// Everything between the host and the observers.
    Observers,
}

/// Why network faults cannot be injected here, and what to do about it. `None` if they can.
#[must_use]
pub fn unavailable() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("cannot inject network faults: network namespaces need root; run it as root".to_owned());
    }
    let missing = |(tool, _): &(&str, &str)| {
        let quiet = || Stdio::null();
        Command::new(tool).arg("-V").stdin(quiet()).stdout(quiet()).stderr(quiet()).status().is_err()
    };
    let tools = [("ip", "iproute2"), ("tc", "iproute2"), ("unshare", "util-linux"), ("nsenter", "util-linux")];
    if let Some((tool, package)) = tools.into_iter().find(missing) {
        return Some(format!("cannot inject network faults: the tool {tool} is missing; install {package}"));
    }
    // Root in a container may lack capabilities, and the kernel may lack a module. Try it in a temporary namespace.
    let tried = Command::new("unshare").args(["--net", "--", "sh", "-c", PROBE_SCRIPT]).stdin(Stdio::null()).output();
    let why = match tried {
        Ok(done) if done.status.success() => return None,
        Ok(done) => String::from_utf8_lossy(&done.stderr).lines().next().unwrap_or("no reason given").to_owned(),
        Err(error) => error.to_string(),
    };
    Some(format!(
        "cannot inject network faults: {why}; run it on a host, or in a container with CAP_SYS_ADMIN and CAP_NET_ADMIN"
    ))
}

/// Uses every kernel feature that [`Networks`] needs.
const PROBE_SCRIPT: &str =
    "ip link add qb type bridge && ip link add qv type veth peer name qw && ip link set qv master qb && \
    ip link set qv up && tc qdisc add dev qv root blackhole && ip tuntap add qt mode tap && unshare --net true";

/// Moves the calling thread into a new network namespace, in which [`Networks`] can be created. Threads and processes
/// that it starts afterwards inherit the namespace. Other threads keep theirs.
///
/// # Errors
/// A permission or a tool is missing. The message says what to do.
pub fn enter() -> Result<(), Error> {
    if let Some(why) = unavailable() {
        return Err(Error::new(why));
    }
    let _ = ORIGINAL_NAMESPACE.set(namespace()?);
    let host = Host::new()?;
    let join = || {
        let file = std::fs::File::open(format!("/proc/{}/ns/net", host.holder.id()))?;
        Ok::<_, std::io::Error>(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?)
    };
    join().map_err(|error| Error::new(format!("cannot enter a network namespace: {error}")))
}

fn entered() -> bool {
    ORIGINAL_NAMESPACE.get().is_some_and(|original| namespace().is_ok_and(|here| here != *original))
}

/// Identifies the calling thread's network namespace.
fn namespace() -> Result<PathBuf, Error> {
    let path = Path::new("/proc/thread-self/ns/net");
    std::fs::read_link(path).map_err(|error| Error::file("read", path, &error))
}

/// The network namespaces of a cluster's data nodes. Dropping it removes them.
#[derive(Debug)]
pub struct Networks {
    hosts: Vec<Host>,
    /// By node ID, for the hosts whose links are impaired.
    relays: Mutex<BTreeMap<u64, Relay>>,
}

/// One data node's namespace. An idle process keeps it alive, and exits when this process closes its standard input.
#[derive(Debug)]
struct Host {
    holder: Child,
}

impl Networks {
    /// Creates and connects one host for each data node.
    ///
    /// # Errors
    /// The thread has not called [`enter`], or `ip` failed.
    pub fn new() -> Result<Self, Error> {
        if !entered() {
            return Err(Error::new("network faults need a separate network namespace; call `network::enter` first"));
        }
        let mut hub = String::from("link set lo up\n");
        for (subnet, number) in SUBNETS {
            hub += &format!("link add {subnet} address {} type bridge\n", mac(number, 1));
            hub += &format!("addr add 10.77.{number}.1/24 dev {subnet}\nlink set {subnet} up\n");
        }
        let mut networks = Self { hosts: Vec::new(), relays: Mutex::default() };
        for node in 1..=NODES {
            let host = Host::new()?;
            for (subnet, number) in SUBNETS {
                let (mac, holder) = (mac(number, host_number(node)), host.holder.id());
                hub += &format!("link add {subnet}{node} type veth peer name {subnet} address {mac} netns {holder}\n");
                hub += &format!("link set {subnet}{node} master {subnet} up\n");
                hub += &neighbour(subnet, number, host_number(node));
            }
            networks.hosts.push(host);
        }
        batch(Command::new("ip"), &hub)?;
        for node in 1..=NODES {
            batch(networks.command(node, "ip")?, &host_setup(node))?;
        }
        Ok(networks)
    }

    /// For `quorate dev --hosts`: a process in each data node's namespace.
    #[must_use]
    pub fn hosts(&self) -> String {
        let holders: Vec<String> = self.hosts.iter().map(|host| host.holder.id().to_string()).collect();
        holders.join(",")
    }

    /// A command that runs `program` in a data node's namespace.
    ///
    /// # Errors
    /// The node has no namespace.
    pub fn command(&self, node: u64, program: impl AsRef<OsStr>) -> Result<Command, Error> {
        let host = usize::try_from(node).ok().and_then(|node| self.hosts.get(node.checked_sub(1)?));
        let host = host.ok_or_else(|| Error::new(format!("node {node} has no network namespace")))?;
        Ok(command_in_namespace(host.holder.id(), program))
    }

    /// Drops the node's packets in these directions, until [`Self::heal`].
    ///
    /// # Errors
    /// `tc` failed.
    pub fn cut(&self, node: u64, cut: Cut) -> Result<(), Error> {
        let subnets: &[&str] = if cut == Cut::Observers { &["obs"] } else { &["data", "obs"] };
        let drop = |device: String| format!("qdisc add dev {device} root blackhole\n");
        let incoming: String = subnets.iter().map(|subnet| drop(format!("{subnet}{node}"))).collect();
        let outgoing: String = subnets.iter().map(|subnet| drop((*subnet).to_owned())).collect();
        let mut sides = Vec::new();
        if cut != Cut::Outgoing {
            sides.push((Batch::start(Command::new("tc"))?, incoming));
        }
        if cut != Cut::Incoming {
            sides.push((Batch::start(self.command(node, "tc")?)?, outgoing));
        }
        // Both `tc` processes are already running, so both directions are cut at almost the same time.
        for (side, lines) in &mut sides {
            side.send(lines)?;
        }
        sides.into_iter().try_for_each(|(side, _)| side.finish())
    }

    /// Routes all of a host's traffic through a relay that drops or delays frames, until [`Self::heal`].
    ///
    /// # Errors
    /// The kernel has no TAP devices, or `ip` failed.
    pub fn impair(&self, node: u64, impairment: Impairment) -> Result<(), Error> {
        let failed = |error: std::io::Error| Error::new(format!("cannot create a TAP device: {error}"));
        let (mut taps, mut prepare, mut switch) = (Vec::new(), String::new(), String::new());
        for (subnet, _) in SUBNETS {
            // host ═ port ─ bridge `<port>b` ─ TAP `<port>h` ─ relay ─ TAP `<port>n` ─ bridge `<subnet>`
            let port = format!("{subnet}{node}");
            let [host, network] = ["h", "n"].map(|end| crate::cluster::ioctl::create_tap(&format!("{port}{end}")));
            taps.push([host.map_err(failed)?, network.map_err(failed)?]);
            prepare += &format!("link add {port}b up type bridge\nlink set {port}h master {port}b up\n");
            prepare += &format!("link set {port}n master {subnet} up\n");
            switch += &format!("link set {port} master {port}b\n");
        }
        self.relays().insert(node, Relay::start(taps, impairment).map_err(failed)?);
        batch(Command::new("ip"), &(prepare + &switch))
    }

    /// Packets of this host that the current cut or impairment has dropped or delayed.
    ///
    /// # Errors
    /// `tc` failed.
    pub fn affected_packets(&self, node: u64) -> Result<u64, Error> {
        let mut total = self.relays().get(&node).map_or(0, Relay::affected);
        for (inside, suffix) in [(true, String::new()), (false, node.to_string())] {
            for (subnet, _) in SUBNETS {
                let mut tc = if inside { self.command(node, "tc")? } else { Command::new("tc") };
                let text = tc.args(["-s", "-json", "qdisc", "show", "dev", &format!("{subnet}{suffix}")]).output();
                let text = text.map_err(|error| Error::new(format!("tc qdisc show: {error}")))?;
                let queues: Vec<serde_json::Value> = serde_json::from_slice(&text.stdout).unwrap_or_default();
                let cuts = queues.iter().filter(|queue| queue["kind"] == "blackhole");
                total += cuts.filter_map(|queue| queue["drops"].as_u64()).sum::<u64>();
            }
        }
        Ok(total)
    }

    fn relays(&self) -> MutexGuard<'_, BTreeMap<u64, Relay>> {
        self.relays.lock()
    }

    /// Ends any cut or impairment of the node.
    ///
    /// # Errors
    /// `ip` or `tc` failed.
    pub fn heal(&self, node: u64) -> Result<(), Error> {
        // The relay keeps forwarding until the ports are back on their bridges.
        if let Some(_relay) = self.relays().remove(&node) {
            let restore = SUBNETS
                .map(|(subnet, _)| format!("link set {subnet}{node} master {subnet}\nlink del {subnet}{node}b\n"));
            batch(Command::new("ip"), &restore.concat())?;
        }
        for (mut tc, suffix) in [(self.command(node, "tc")?, String::new()), (Command::new("tc"), node.to_string())] {
            let text = tc.args(["qdisc", "show"]).output().map_err(|e| Error::new(format!("tc qdisc show: {e}")))?;
            let text = String::from_utf8_lossy(&text.stdout).into_owned();
            let cut =
                |device: &str| text.lines().any(|l| l.contains("blackhole") && l.contains(&format!(" dev {device} ")));
            let devices = SUBNETS.iter().map(|(subnet, _)| format!("{subnet}{suffix}")).filter(|device| cut(device));
            let lines: String = devices.map(|device| format!("qdisc del dev {device} root\n")).collect();
            let tc = if suffix.is_empty() { self.command(node, "tc")? } else { Command::new("tc") };
            batch(tc, &lines)?;
        }
        Ok(())
    }
}

/// A command that runs `program` in the network namespace of process `holder`.
#[must_use]
pub fn command_in_namespace(holder: u32, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", Path::new("/proc").join(holder.to_string()).join("ns/net").display()));
    command.arg("--").arg(program);
    command
}

/// The name of each subnet, and the third octet of its addresses.
const SUBNETS: [(&str, u8); 2] = [("data", 0), ("obs", 1)];

fn mac(subnet: u8, host: u8) -> String {
    format!("02:77:00:00:{subnet:02x}:{host:02x}")
}

fn neighbour(device: &str, subnet: u8, host: u8) -> String {
    format!("neigh add 10.77.{subnet}.{host} lladdr {} dev {device} nud permanent\n", mac(subnet, host))
}

/// The `ip` commands to run inside a node's namespace.
fn host_setup(node: u64) -> String {
    let mut lines = String::from("link set lo up\n");
    for (subnet, number) in SUBNETS {
        lines += &format!("addr add 10.77.{number}.{}/24 dev {subnet}\nlink set {subnet} up\n", host_number(node));
        lines += &neighbour(subnet, number, 1);
        for other in (1..=NODES).filter(|other| *other != node) {
            lines += &neighbour(subnet, number, host_number(other));
        }
    }
    lines
}

impl Host {
    fn new() -> Result<Self, Error> {
        let failed = |e: std::io::Error| Error::new(format!("unshare --net cat: {e}"));
        let mut command = Command::new("unshare");
        command.args(["--net", "--", "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut host = Self { holder: command.spawn().map_err(failed)? };
        // `cat` echoes the byte only after the namespace exists.
        let input = host.holder.stdin.as_mut().expect("piped");
        input.write_all(b"\n").and_then(|()| input.flush()).map_err(failed)?;
        let mut answer = [0_u8; 1];
        host.holder.stdout.as_mut().expect("piped").read_exact(&mut answer).map_err(failed)?;
        Ok(host)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

/// `ip` or `tc` that takes its commands from standard input.
struct Batch {
    text: String,
    child: Child,
}

impl Batch {
    fn start(mut command: Command) -> Result<Self, Error> {
        command.args(["-batch", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let text = format!("{command:?}");
        let child = command.spawn().map_err(|e| Error::new(format!("{text}: {e}")))?;
        Ok(Self { text, child })
    }

    fn send(&mut self, lines: &str) -> Result<(), Error> {
        let input = self.child.stdin.take().ok_or_else(|| Error::new("the commands were already sent"));
        input?.write_all(lines.as_bytes()).map_err(|e| Error::new(format!("{}: {e}", self.text)))
    }

    fn finish(self) -> Result<(), Error> {
        let output = self.child.wait_with_output().map_err(|e| Error::new(format!("{}: {e}", self.text)))?;
        if output.status.success() {
            return Ok(());
        }
        Err(Error::new(format!("{}: {}", self.text, String::from_utf8_lossy(&output.stderr).trim())))
    }
}

fn batch(command: Command, lines: &str) -> Result<(), Error> {
    let mut batch = Batch::start(command)?;
    batch.send(lines)?;
    batch.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_refused_outside_a_separate_namespace() {
        let refused = Networks::new().map(drop);
        assert!(refused.is_err_and(|e| e.to_string().contains("separate network namespace")));
    }

    #[test]
    fn each_host_has_neighbour_entries_for_all_other_hosts() {
        let lines = host_setup(2);
        let known: Vec<&str> = lines.lines().filter(|line| line.starts_with("neigh")).collect();
        assert_eq!(known.len(), 6, "{lines}");
        assert!(known.iter().all(|line| !line.contains(&mac(0, host_number(2)))));
    }
}
