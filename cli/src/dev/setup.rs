//! Prepares a development cluster: its directory, lock, cluster ID, ports and configuration files.

use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_chaos::workload::orders;
use quorate_ops::dev_layout::{FileLayout, Hosts, PortLayout, MAX_NODES, NODES, PORT_COUNT};
use quorate_ops::parent_pipe::ParentPipe;
use quorate_proto::ids::ClusterId;
use rand::Rng;
use rustix::fs::{flock, FlockOperation};

use super::args::DevArgs;
use super::object_store;
use crate::provision;
use crate::support::error::CliError;

/// Version of the directory's layout.
const FORMAT: u32 = 1;

/// The processes of a `quorate dev` that was just killed may hold their ports for this long.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A prepared cluster.
pub struct Setup {
    pub files: FileLayout,
    /// The data directory as the user wrote it.
    pub display_path: PathBuf,
    pub ports: PortLayout,
    pub parent_pipe: ParentPipe,
    pub binary: PathBuf,
    /// For each data node, a process in its network namespace. Empty without namespaces.
    pub hosts: Vec<u32>,
    /// The URL of the object store.
    pub object_store: Option<String>,
    _lock: File,
}

impl Setup {
    /// Creates or checks the directory, locks it, checks the ports, and writes the configuration files.
    pub fn prepare(args: &DevArgs) -> Result<Self, CliError> {
        let bucket = args.object_store.as_deref().map(object_store::open).transpose()?;
        let display_path = args.data.clone();
        let io = |what: &str, e: std::io::Error| CliError::error(format!("{what} {}: {e}", display_path.display()));
        fs::create_dir_all(&display_path).map_err(|e| io("cannot create", e))?;
        let files = FileLayout::new(fs::canonicalize(&display_path).map_err(|e| io("cannot use", e))?);
        let marker = read_marker(&files, &display_path)?;
        let lock = take_lock(&files, &display_path)?;
        let hosts = if args.hosts.is_empty() { Hosts::Loopback } else { Hosts::Namespaces };
        let ports = PortLayout::new(args.port_base, hosts);
        let (kafka, console) = (args.kafka_port.unwrap_or(ports.kafka), args.console_port.unwrap_or(ports.console));
        let before = (NODES..=MAX_NODES).rfind(|id| files.config(&format!("node-{id}")).exists());
        let ports = PortLayout { kafka, console, nodes: args.nodes.or(before).unwrap_or(NODES), ..ports };
        check_ports(ports)?;
        if marker.is_some() && files.is_secure() != args.secure {
            let (was, fix) = if args.secure { ("without", "leave it out") } else { ("with", "add it") };
            let path = display_path.display();
            return Err(CliError::usage(format!(
                "{path} was created {was} --secure; {fix}, or choose another with --data"
            )));
        }
        let cluster = match marker {
            Some(cluster) => cluster,
            None => write_marker(&files).map_err(|e| io("cannot write to", e))?,
        };
        fs::create_dir_all(files.root.join("logs")).map_err(|e| io("cannot write to", e))?;
        if args.secure {
            super::certificates::prepare(&files, ports, cluster)?;
        }
        write_orders(&files).map_err(|e| io("cannot write to", e))?;
        if let Some(folder) = bucket.as_ref().and_then(|bucket| bucket.local_root()) {
            // The check after the start reports a folder that is still missing.
            let _ = fs::create_dir_all(folder);
        }
        let object_store = args.object_store.clone().or_else(|| object_store::previous_url(&files));
        let store_settings = object_store.as_deref().map(object_store::settings).unwrap_or_default();
        let write = |name: String, text: String| {
            let tls = if args.secure { provision::tls_table(&files.certificates(&name)) } else { String::new() };
            fs::write(files.config(&name), text + &tls).map_err(|e| io("cannot write to", e))
        };
        let mut shards = args.shards.iter().cycle().map(|count| format!("shards = {count}\n"));
        for id in 1..=ports.nodes {
            let config = node_config(&files, ports, cluster, id, &args.wal_size) + &shards.next().unwrap_or_default();
            write(format!("node-{id}"), config + &store_settings)?;
        }
        let admin = if args.secure { format!("initial_admin = \"{}\"\n", provision::ADMIN) } else { String::new() };
        for id in 1..=NODES {
            write(format!("observer-{id}"), observer_config(&files, ports, cluster, id) + &admin)?;
        }
        let parent_pipe = ParentPipe::new().map_err(|e| CliError::error(format!("cannot create a pipe: {e}")))?;
        let binary = std::env::current_exe().map_err(|e| CliError::error(format!("cannot locate this binary: {e}")))?;
        Ok(Self {
            files,
            display_path,
            ports,
            parent_pipe,
            binary,
            hosts: args.hosts.clone(),
            object_store,
            _lock: lock,
        })
    }

    /// The log directory, for display.
    pub fn logs(&self) -> String {
        self.display_path.join("logs").display().to_string()
    }

    /// The path of the admin's profile, for display. `None` unless the cluster is secure.
    pub fn profile(&self) -> Option<PathBuf> {
        self.files.is_secure().then(|| FileLayout::new(&self.display_path).admin_profile())
    }

    /// The address of the first observer's console.
    pub fn console(&self) -> String {
        format!("{}://{}", if self.files.is_secure() { "https" } else { "http" }, self.ports.observer_console(1))
    }

    /// The path of the sample rows, for display.
    pub fn orders(&self) -> String {
        self.display_path.join("orders.csv").display().to_string()
    }
}

/// The cluster ID of an existing directory, or `None` for an empty one. Any other directory is an error.
fn read_marker(files: &FileLayout, display_path: &Path) -> Result<Option<ClusterId>, CliError> {
    let marker = files.marker();
    let text = match fs::read_to_string(&marker) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            let foreign = fs::read_dir(&files.root)
                .map_err(|e| CliError::error(format!("cannot read {}: {e}", display_path.display())))?
                .flatten()
                .any(|entry| entry.file_name() != "lock" && entry.file_name() != provision::LOST_AND_FOUND);
            if foreign {
                let display_path = display_path.display();
                return Err(CliError::error(format!(
                    "{display_path} is not empty and was not created by `quorate dev`; choose another with --data"
                )));
            }
            return Ok(None);
        }
        Err(e) => return Err(CliError::error(format!("cannot read {}: {e}", marker.display()))),
    };
    let value = |key: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(key)?.trim().strip_prefix('=').map(|v| v.trim().trim_matches('"')))
    };
    let damaged = || CliError::error(format!("{} is damaged: `format` or `cluster_id` is missing", marker.display()));
    let format: u32 = value("format").and_then(|v| v.parse().ok()).ok_or_else(damaged)?;
    if format > FORMAT {
        let display_path = display_path.display();
        return Err(CliError::error(format!(
            "{display_path} has format {format}; this binary reads up to format {FORMAT}"
        )));
    }
    let cluster = value("cluster_id").and_then(ClusterId::from_hex).ok_or_else(damaged)?;
    Ok(Some(cluster))
}

fn write_marker(files: &FileLayout) -> std::io::Result<ClusterId> {
    let cluster = ClusterId(rand::rng().random());
    let text = format!("# Made by `quorate dev`.\nformat = {FORMAT}\ncluster_id = \"{cluster}\"\n");
    // Write atomically, because a partial file would make the directory unusable.
    let temporary = files.root.join("cluster.toml.new");
    let mut file = File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, files.marker())?;
    File::open(&files.root)?.sync_all()?;
    Ok(cluster)
}

fn take_lock(files: &FileLayout, display_path: &Path) -> Result<File, CliError> {
    let failed = |e: std::io::Error| CliError::error(format!("cannot lock {}: {e}", display_path.display()));
    let mut lock =
        File::options().create(true).truncate(false).read(true).write(true).open(files.lock()).map_err(failed)?;
    let mut holder = String::new();
    lock.read_to_string(&mut holder).map_err(failed)?;
    if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
        let (display_path, holder) = (display_path.display(), holder.trim());
        return Err(CliError::error(format!("{display_path} is in use by another `quorate dev` (process {holder})")));
    }
    lock.rewind().map_err(failed)?;
    lock.set_len(0).map_err(failed)?;
    write!(lock, "{}", std::process::id()).map_err(failed)?;
    Ok(lock)
}

fn check_ports(ports: PortLayout) -> Result<(), CliError> {
    if ports.base.checked_add(PORT_COUNT).is_none() || ports.base < 1_024 {
        return Err(CliError::usage(format!("--port-base must be between 1024 and {}", u16::MAX - PORT_COUNT)));
    }
    if ports.hosts == Hosts::Namespaces {
        // The namespaces are new, so their ports are free. They cannot be bound from here anyway.
        return Ok(());
    }
    let started = Instant::now();
    loop {
        // Keep the sockets until all are bound, so that a Kafka port that is also one of the others is noticed.
        let bind = |(address, what): (SocketAddr, String)| {
            quorate_host::net::accept::bind(&what, address).map_err(|e| (address, e))
        };
        let Err((address, error)) = ports.all().into_iter().map(bind).collect::<Result<Vec<_>, _>>() else {
            return Ok(());
        };
        if started.elapsed() > PORT_RELEASE_TIMEOUT {
            let flag = if (1..=ports.nodes).any(|id| ports.node_kafka(id) == address) {
                "--kafka-port"
            } else if (1..=NODES).any(|id| ports.observer_console(id) == address) {
                "--console-port"
            } else {
                "--port-base"
            };
            return Err(CliError::error(format!("{error} with {flag}")));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Writes the sample rows that the banner's first command publishes.
fn write_orders(files: &FileLayout) -> std::io::Result<()> {
    let path = files.root.join("orders.csv");
    if path.exists() {
        return Ok(());
    }
    fs::write(path, orders::rows(orders::SEED, orders::ROWS))
}

const HEADER: &str = "# Written by `quorate dev` at every start: changes made here are lost.\n";

/// Lower free-space thresholds than in production, to suit a laptop.
const DISK_THRESHOLDS: &str =
    "disk.soft_bytes = 134217728\ndisk.hard_bytes = 67108864\ndisk.ballast_bytes = 16777216\n\
                     disk.soft_inodes = 2000\ndisk.hard_inodes = 500\n";

/// The nodes share one machine, so their budgets do not follow its memory. They use far less than this.
const NODE_MEMORY_BYTES: u64 = 8 << 30;

fn quoted(path: &Path) -> String {
    // TOML basic strings escape as JSON does.
    serde_json::to_string(&path.to_string_lossy()).expect("a string is JSON")
}

/// Private network namespaces may carry unencrypted traffic.
fn plaintext(ports: PortLayout) -> &'static str {
    if ports.hosts == Hosts::Namespaces {
        "allow_plaintext = true\n"
    } else {
        ""
    }
}

fn node_config(files: &FileLayout, ports: PortLayout, cluster: ClusterId, id: u64, wal_size: &str) -> String {
    let name = format!("node-{id}");
    let observers: Vec<String> =
        (1..=NODES).map(|n| format!("    {{ id = {n}, address = \"{}\" }},\n", ports.observer(n))).collect();
    format!(
        "{HEADER}cluster_id = \"{cluster}\"\nnode_id = {id}\nname = \"{name}\"\nfault_domain = \"{name}\"\n\
         data_dir = {}\nwal_size = \"{wal_size}\"\nlisten = \"{}\"\npeer_listen = \"{}\"\nmetrics_listen = \"{}\"\n\
         kafka.listen = \"{}\"\nkafka.initial_rebalance_delay_ms = 0\nmemory.bytes = {NODE_MEMORY_BYTES}\n\
         log_file = {}\n{}{DISK_THRESHOLDS}observers = [\n{}]\n",
        quoted(&files.data(&name)),
        ports.node(id),
        ports.node_peer(id),
        ports.node_metrics(id),
        ports.node_kafka(id),
        quoted(&files.log(&name)),
        plaintext(ports),
        observers.concat(),
    )
}

fn observer_config(files: &FileLayout, ports: PortLayout, cluster: ClusterId, id: u64) -> String {
    let name = format!("observer-{id}");
    let peers: Vec<String> = (1..=NODES)
        .map(|n| {
            let (address, peer) = (ports.observer(n), ports.observer_peer(n));
            format!(
                "    {{ id = {n}, name = \"observer-{n}\", address = \"{address}\", peer_address = \"{peer}\" }},\n"
            )
        })
        .collect();
    format!(
        "{HEADER}cluster_id = \"{cluster}\"\nnode_id = {id}\nname = \"{name}\"\ndata_dir = {}\nlisten = \"{}\"\n\
         peer_listen = \"{}\"\nmetrics_listen = \"{}\"\nconsole_listen = \"{}\"\nconsole_drill_reports = {}\n\
         log_file = {}\n{}{DISK_THRESHOLDS}observers = [\n{}]\n",
        quoted(&files.data(&name)),
        ports.observer(id),
        ports.observer_peer(id),
        ports.observer_metrics(id),
        ports.observer_console(id),
        quoted(&files.root.join("drills")),
        quoted(&files.log(&name)),
        plaintext(ports),
        peers.concat(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(data: &Path, base: u16) -> DevArgs {
        DevArgs {
            data: data.to_path_buf(),
            nodes: None,
            shards: Vec::new(),
            port_base: base,
            kafka_port: None,
            console_port: None,
            restart_observers: crate::dev::args::RestartDelay(None),
            wal_size: "dev".to_owned(),
            hosts: Vec::new(),
            secure: false,
            object_store: None,
        }
    }

    #[test]
    fn a_restart_keeps_the_cluster_id_and_a_concurrent_start_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let ports = quorate_ops::dev_layout::ReservedPorts::find().expect("ports");
        let args = args(&dir.path().join("data"), ports.ports.base);
        let first = Setup::prepare(&args).map_err(|_| "refused").expect("prepares");
        let id = fs::read_to_string(first.files.marker()).expect("marker");
        assert!(Setup::prepare(&args).is_err(), "the lock is held");
        drop(first);
        let again = Setup::prepare(&args).map_err(|_| "refused").expect("prepares again");
        assert_eq!(fs::read_to_string(again.files.marker()).expect("marker"), id);
        drop(again);
        assert!(Setup::prepare(&DevArgs { secure: true, ..args }).is_err(), "a directory keeps its mode");
    }

    #[test]
    fn a_directory_keeps_its_number_of_nodes() {
        let dir = tempfile::tempdir().expect("a directory");
        let ports = quorate_ops::dev_layout::ReservedPorts::find().expect("ports");
        // The directory may be the root of a new volume.
        fs::create_dir(dir.path().join("lost+found")).expect("writable");
        let nodes = |nodes| {
            Setup::prepare(&DevArgs { nodes, ..args(dir.path(), ports.ports.base) }).expect("prepared").ports.nodes
        };
        assert_eq!([None, Some(5), None].map(nodes), [3, 5, 5]);
    }

    #[test]
    fn a_foreign_directory_is_refused_and_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("letter.txt"), "mine").expect("writes");
        let ports = quorate_ops::dev_layout::ReservedPorts::find().expect("ports");
        assert!(Setup::prepare(&args(dir.path(), ports.ports.base)).is_err());
        assert_eq!(fs::read_dir(dir.path()).expect("readable").count(), 1);
    }

    #[test]
    fn the_generated_configuration_files_are_valid() {
        let files = FileLayout::new("/tmp/with \"quotes\"");
        let written = |text: String| {
            let mut file = tempfile::NamedTempFile::new().expect("a file");
            file.write_all(text.as_bytes()).expect("writes");
            file
        };
        let file = written(node_config(&files, PortLayout::default(), ClusterId(7), 2, "production"));
        let config = crate::commands::server::load(file.path(), &[]).expect("loads").value;
        assert_eq!((config.node_id, config.observers.len()), (2, 3));
        config.validate().expect("valid");
        let file = written(observer_config(&files, PortLayout::default(), ClusterId(7), 3));
        let config = crate::commands::observer::load(file.path()).expect("loads").value;
        assert_eq!((config.node_id, config.observers.len()), (3, 3));
        config.validate().expect("valid");
    }
}
