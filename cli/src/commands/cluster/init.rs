//! `quorate cluster init`: writes everything that a new secure cluster needs. It contacts no host.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use quorate_proto::ids::{ClusterId, NodeId};
use quorate_tls::issue::{write_public, Authority};
use quorate_tls::{format_time, Identity};
use serde_json::json;

use crate::provision::{self, CaFolder, Host, HostArg, Role, ADMIN, CA_VALIDITY, CERT_VALIDITY};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{Output, Text};
use crate::support::time::parse_duration;

/// Each partition has this many replicas, in different fault domains.
const FAULT_DOMAINS_MIN: usize = 3;

#[derive(Debug, Args)]
#[command(after_help = "\
Give the observers' hosts with --observers. A host is a DNS name or an IP
address, optionally with the client port (default 7101 for an observer, 7301 for
a data node). A process also uses that port + 100 for peers, and + 2000 for
metrics. An observer serves the web console on its port + 1000 (8101). A data
node serves Kafka clients on its port + 1791 (9092), and may name its
fault domain after `@`.

Examples:
  quorate cluster init --observers o1,o2,o3 --nodes n1,n2,n3 --out prod
  quorate cluster init --observers 10.0.0.11,10.0.0.12,10.0.0.13 \\
    --nodes 10.0.0.21@rack-a,10.0.0.22@rack-b,10.0.0.23@rack-c --out prod")]
pub struct InitArgs {
    /// Comma-separated hosts of the data nodes; at least three
    #[arg(long, required = true, value_name = "HOSTS", value_delimiter = ',')]
    nodes: Vec<HostArg>,
    /// The folder to write; it must be new or empty
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// On each host, a process keeps its data in a folder below this one
    #[arg(long, value_name = "DIR", default_value = provision::DATA_DIR)]
    data_dir: PathBuf,
    /// How long the certificates are valid [default: 365d]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    valid_for: Option<Duration>,
    /// Sign with this existing CA certificate instead of creating a CA. For an intermediate, include the CAs above it
    #[arg(long, value_name = "FILE", requires = "issuer_key")]
    issuer_cert: Option<PathBuf>,
    /// The private key of --issuer-cert
    #[arg(long, value_name = "FILE", requires = "issuer_cert")]
    issuer_key: Option<PathBuf>,
}

impl InitArgs {
    fn hosts(&self, observers: &[String]) -> Result<Vec<Host>, String> {
        let parse = |text: &String| text.parse().map_err(|why| format!("--observers {text}: {why}"));
        let observers = observers.iter().map(parse).collect::<Result<Vec<HostArg>, _>>()?;
        if ![3, 5].contains(&observers.len()) {
            return Err(format!("--observers needs 3 or 5 hosts, not {}", observers.len()));
        }
        let hosts = provision::assign_ports(&observers, &self.nodes)?;
        let domains: BTreeSet<_> =
            hosts.iter().filter(|host| host.role == Role::Node).map(Host::fault_domain).collect();
        if domains.len() < FAULT_DOMAINS_MIN {
            return Err(format!("--nodes needs at least {FAULT_DOMAINS_MIN} hosts in different fault domains"));
        }
        Ok(hosts)
    }
}

pub fn run(args: &InitArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let hosts = args.hosts(&global.observers).map_err(CliError::usage)?;
    provision::check_unused(&args.out)?;
    let data_dir =
        std::path::absolute(&args.data_dir).map_err(|error| CliError::usage(format!("--data-dir: {error}")))?;
    let cluster = ClusterId(rand::random());
    let authority = match args.issuer_cert.as_deref().zip(args.issuer_key.as_deref()) {
        Some((cert, key)) => Authority::load(cert, key)?,
        None => Authority::create(cluster, CA_VALIDITY)?,
    };
    let observers: Vec<_> = hosts.iter().filter(|host| host.role == Role::Observer).collect();
    let ca = CaFolder::new(authority, cluster, observers.iter().map(|host| host.address()).collect());
    let valid_for = args.valid_for.unwrap_or(CERT_VALIDITY);
    let admin = Identity::user(cluster, ADMIN).expect("the name is valid");
    let expires = ca.issue(&admin, &[], valid_for, &args.out.join(ADMIN))?.not_after;
    let profile = ca.write_profile(&args.out.join(ADMIN))?;
    ca.write(&args.out.join("ca"))?;
    let folder = |host: &Host| args.out.join(host.role.name(host.id));
    for host in &hosts {
        let (identity, config) = match host.role {
            Role::Observer => (
                Identity::observer(cluster, NodeId(host.id)),
                provision::observer_config(host, cluster, &observers, &data_dir),
            ),
            Role::Node => (
                Identity::node(cluster, NodeId(host.id)),
                provision::server_config(host, cluster, ca.observers(), &data_dir),
            ),
        };
        ca.issue(&identity, std::slice::from_ref(&host.name), valid_for, &folder(host))?;
        write_public(&folder(host).join(host.role.config_file()), config.as_bytes())?;
    }

    let process = |host: &Host| {
        let config = folder(host).join(host.role.config_file());
        json!({ "name": host.role.name(host.id), "role": host.role.command(), "address": host.address(), "config": config })
    };
    let as_json = || {
        json!({
            "schema": "quorate.cluster_init.v1",
            "cluster_id": cluster.to_string(),
            "ca": args.out.join("ca"),
            "profile": profile,
            "processes": hosts.iter().map(process).collect::<Vec<_>>(),
        })
    };
    output.result(as_json, || {
        let (mut text, out) = (Text::default(), args.out.display());
        text.line(&format!("Wrote cluster {cluster} to {out}."));
        text.line(&format!("Its certificates expire on {}.", format_time(expires)));
        text.verbatim(String::new());
        text.line("1. Copy each folder to its host, and run the command in it:");
        text.verbatim(String::new());
        let row = |host: &Host| {
            let command = format!("quorate {} --config {}", host.role.command(), host.role.config_file());
            vec![host.role.name(host.id), host.address(), command]
        };
        text.table(&["FOLDER", "HOST", "COMMAND"], hosts.iter().map(row).collect(), &[]);
        text.verbatim(String::new());
        text.line("2. Connect as the first admin:");
        text.verbatim(format!("     export QUORATE_PROFILE={}", profile.display()));
        text.verbatim("     quorate node list".to_owned());
        text.verbatim(String::new());
        text.line(&format!("3. Move {out}/ca to a safe place. Its key gives full access to the cluster."));
        text
    });
    if let Some(warning) = ca.chain_warning() {
        output.note(&warning);
    }
    let node_hosts: BTreeSet<_> = args.nodes.iter().map(|node| &node.name).collect();
    if node_hosts.len() < args.nodes.len() {
        output.note("warning: data nodes share a host, so losing that host can lose data");
    }
    Ok(Exit::Ok.into())
}
