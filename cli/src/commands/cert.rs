//! `quorate cert`: issues and inspects certificates. It contacts no host.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args, Subcommand};
use quorate_proto::ids::NodeId;
use quorate_tls::issue::{write_public, Authority};
use quorate_tls::{format_time, CertificateInfo, Identity, Subject};
use serde_json::{json, Value};

use crate::provision::{self, CaFolder, Host, HostArg, Role, CA_VALIDITY, CERT, CERT_VALIDITY, KEY, PROFILE};
use crate::support::error::{CliError, Exit};
use crate::support::output::{escape, Output, Text};
use crate::support::time::parse_duration;

/// How long a recovery certificate is valid by default.
const RECOVERY_VALIDITY: Duration = Duration::from_secs(3_600);

#[derive(Debug, Subcommand)]
pub enum CertCommand {
    /// Issue or renew the certificate of a user, a data node or an observer
    Issue(IssueArgs),
    /// Show the identity, hosts and expiry of the certificates in a PEM file
    Inspect {
        /// A certificate, a chain or a CA bundle
        file: PathBuf,
    },
    /// Create a second CA for a cluster, to replace the first
    #[command(after_help = "docs/operations/certificates.md describes the rotation.")]
    NewCa {
        /// The folder of the present CA; its key is not needed
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// The folder to write; it must be new or empty
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("identity").required(true)))]
#[command(after_help = "\
A user also gets a profile, and a data node a configuration file, unless the
folder has one. A new user has no rights: see `quorate acl grant`. Running
processes pick up a renewed certificate by themselves.

Examples:
  quorate cert issue --ca prod/ca --user payments --out payments
  quorate cert issue --ca prod/ca --node 4 --host n4@rack-d --out prod/node-4
  quorate cert issue --ca prod/ca --node 1 --host n1 --out prod/node-1 --force
  quorate cert issue --ca prod/ca --recovery alice --out recovery")]
pub struct IssueArgs {
    /// The folder `ca` that `quorate cluster init` wrote
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// Issue it to this user
    #[arg(long, value_name = "NAME", group = "identity")]
    user: Option<String>,
    /// Issue it to the data node with this ID
    #[arg(long, value_name = "ID", group = "identity", requires = "host", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Issue it to the observer with this ID
    #[arg(long, value_name = "ID", group = "identity", requires = "host", value_parser = clap::value_parser!(u64).range(1..))]
    observer: Option<u64>,
    /// Issue one that has all rights whatever the ACLs say; NAME appears in the audit log
    #[arg(long, value_name = "NAME", group = "identity")]
    recovery: Option<String>,
    /// Comma-separated DNS names and IP addresses of the node or observer
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', conflicts_with_all = ["user", "recovery"])]
    host: Vec<HostArg>,
    /// The folder to write
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// How long it is valid [default: 365d; 1h for --recovery]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    valid_for: Option<Duration>,
    /// Replace the certificate and key in the folder
    #[arg(long)]
    force: bool,
}

pub fn run(command: &CertCommand, output: &Output) -> Result<ExitCode, CliError> {
    match command {
        CertCommand::Issue(args) => issue(args, output)?,
        CertCommand::Inspect { file } => print(&CertificateInfo::read(file)?, None, output),
        CertCommand::NewCa { ca, out } => {
            let (cluster, observers) = CaFolder::read_cluster(ca)?;
            provision::check_unused(out)?;
            let new = CaFolder::new(Authority::create(cluster, CA_VALIDITY)?, cluster, observers);
            new.write(out)?;
            print(std::slice::from_ref(new.info()), Some(out), output);
        }
    }
    Ok(Exit::Ok.into())
}

fn issue(args: &IssueArgs, output: &Output) -> Result<(), CliError> {
    let ca = CaFolder::read(&args.ca)?;
    let cluster = ca.cluster();
    // `user` comes last, because clap also fills it from the global option's variable QUORATE_USER.
    let identity = match (&args.recovery, args.node, args.observer) {
        (Some(name), ..) => Identity::recovery(cluster, name),
        (_, Some(id), _) => Ok(Identity::node(cluster, NodeId(id))),
        (.., Some(id)) => Ok(Identity::observer(cluster, NodeId(id))),
        _ => Identity::user(cluster, args.user.as_deref().expect("clap requires one identity")),
    };
    let identity = identity.map_err(|bad| CliError::usage(bad.to_string()))?;
    if !args.force && [CERT, KEY].iter().any(|name| args.out.join(name).exists()) {
        let what = format!("{} already has a certificate or a key; nothing was written", args.out.display());
        return Err(CliError::error(what).with_hint("add --force to replace them"));
    }
    let default = if args.recovery.is_some() { RECOVERY_VALIDITY } else { CERT_VALIDITY };
    let names: Vec<_> = args.host.iter().map(|host| host.name.clone()).collect();
    let info = ca.issue(&identity, &names, args.valid_for.unwrap_or(default), &args.out)?;
    let config = args.out.join(Role::Node.config_file());
    match identity.subject {
        Subject::User(_) | Subject::Recovery(_) if !args.out.join(PROFILE).exists() => {
            ca.write_profile(&args.out)?;
        }
        Subject::Node(id) if !config.exists() => {
            let host = Host::new(Role::Node, id.get(), &args.host[0]);
            let text = provision::server_config(&host, cluster, ca.observers(), Path::new(provision::DATA_DIR));
            write_public(&config, text.as_bytes())?;
        }
        _ => {}
    }
    print(&[info], Some(&args.out), output);
    if let Some(warning) = ca.chain_warning() {
        output.note(&warning);
    }
    if names.is_empty() {
        output.note(&format!("To use it: export QUORATE_PROFILE={}", args.out.join(PROFILE).display()));
    }
    Ok(())
}

/// `folder` is where the certificate has just been written.
fn print(certificates: &[CertificateInfo], folder: Option<&Path>, output: &Output) {
    let now = SystemTime::now();
    let as_json = |info: &CertificateInfo| -> Value {
        json!({
            "identity": info.identity().ok().map(|identity| identity.to_string()),
            "is_ca": info.is_ca,
            "chain_only": info.is_chain_only,
            "subject": info.subject,
            "issuer": info.issuer,
            "hosts": info.hosts,
            "not_before": format_time(info.not_before),
            "not_after": format_time(info.not_after),
            "days_left": info.days_left(now),
            "fingerprint": info.fingerprint,
        })
    };
    let all = || certificates.iter().map(as_json).collect::<Vec<_>>();
    output.result(
        || json!({ "schema": "quorate.cert.v1", "folder": folder, "certificates": all() }),
        || {
            let mut text = Text::default();
            if let Some(folder) = folder {
                text.line(&format!("Wrote {}.", folder.display()));
            }
            for (position, info) in certificates.iter().enumerate() {
                if position > 0 {
                    text.verbatim(String::new());
                }
                describe(info, now, &mut text);
            }
            text
        },
    );
}

fn describe(info: &CertificateInfo, now: SystemTime, text: &mut Text) {
    let identity = match info.identity() {
        Ok(identity) => format!("{} of cluster {}", identity.subject, identity.cluster),
        Err(_) if info.is_chain_only => "a CA that only completes the chain; Quorate does not trust it".to_owned(),
        Err(_) if info.is_ca => "a CA".to_owned(),
        Err(why) => format!("none: {why}"),
    };
    let days = info.days_left(now);
    let left = if days < 0.0 { "EXPIRED".to_owned() } else { format!("in {days:.1} days") };
    let fields = [
        ("Identity", identity),
        ("Hosts", info.hosts.join(", ")),
        ("Subject", info.subject.clone()),
        ("Issuer", info.issuer.clone()),
        ("Valid from", format_time(info.not_before)),
        ("Expires", format!("{} ({left})", format_time(info.not_after))),
        ("SHA-256", info.fingerprint.clone()),
    ];
    for (label, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        text.column(&format!("{label:<12}"), &escape(value));
    }
}
