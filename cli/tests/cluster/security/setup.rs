//! `cluster init`, `cert` and `dev --secure`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_chaos::cluster::process::{descendants, ProcessId, Signal};
use quorate_ops::dev_layout::ReservedPorts;
use quorate_ops::parent_pipe::ParentPipe;

use super::fixture::{shared, User};
use crate::common::{binary, pipe, quorate, quorate_offline, until};

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

struct Processes(Vec<Child>);

impl Drop for Processes {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let below = descendants(ProcessId(child.id()));
            let _ = child.kill();
            below.into_iter().for_each(|process| drop(process.signal(Signal::KILL)));
            let _ = child.wait();
        }
    }
}

#[test]
fn the_folders_of_cluster_init_start_a_secure_cluster() {
    let (dir, reserved) = (tempfile::tempdir().expect("a folder"), ReservedPorts::find().expect("ports"));
    let (out, data, ports) = (dir.path().join("out"), dir.path().join("data"), reserved.ports);
    let nodes = [1, 2, 3].map(|id| format!("localhost:{}", ports.node(id).port())).join(",");
    let observers = ports.observers().join(",");
    let init = ["cluster", "init", "--observers", &observers, "--nodes", &nodes, "--data-dir", text(&data)];
    let init = [&init[..], &["--out", text(&out), "--output", "json"]].concat();
    let written = quorate_offline(&init).ok().json();
    assert_eq!(quorate_offline(&init).code(), 1, "it overwrites nothing");

    let (parent, mut running, mut keys) = (ParentPipe::new().expect("a pipe"), Processes(Vec::new()), Vec::new());
    let (mut printed, log) = (String::new(), dir.path().join("log"));
    for process in written["processes"].as_array().expect("a list") {
        let [name, role] = ["name", "role"].map(|field| process[field].as_str().expect("a string"));
        let copy = dir.path().join(name);
        fs::rename(out.join(name), &copy).expect("moves");
        assert_eq!(fs::metadata(copy.join("key.pem")).expect("a key").permissions().mode() & 0o777, 0o600);
        keys.push(fs::read_to_string(copy.join("key.pem")).expect("a key").lines().nth(1).expect("a line").to_owned());
        // Only the reserved ports are free, so move the other ports there.
        let config = copy.join(format!("{role}.toml"));
        let mut settings = fs::read_to_string(&config).expect("a file");
        for id in 1..=3 {
            let (from, to) = (ports.node(id).port() + 1_791, ports.node_kafka(id).port());
            settings = settings.replace(&format!(":{from}\""), &format!(":{to}\""));
            let (from, to) = (ports.observer(id).port() + 1_000, ports.observer_console(id).port());
            settings = settings.replace(&format!(":{from}\""), &format!(":{to}\""));
            for (client, peer, metrics) in [
                (ports.node(id), ports.node_peer(id), ports.node_metrics(id)),
                (ports.observer(id), ports.observer_peer(id), ports.observer_metrics(id)),
            ] {
                for (offset, to) in [(100, peer), (2_000, metrics)] {
                    settings =
                        settings.replace(&format!(":{}\"", client.port() + offset), &format!(":{}\"", to.port()));
                }
            }
        }
        let small = if role == "server" { "wal_size = \"dev\"\n" } else { "" };
        fs::write(&config, format!("{small}disk.ballast_bytes = 0\n{settings}")).expect("writes");
        quorate_offline(&["config", "lint", role, "--config", text(&config)]).ok();
        printed += &quorate_offline(&["config", "show", role, "--config", text(&config)]).ok().text();
        let log = fs::File::options().create(true).append(true).open(&log).expect("a log");
        let (variable, value) = parent.environment();
        let mut command = Command::new(binary());
        command.args([role, "--config", text(&config)]).env(variable, value).stdin(Stdio::null()).stderr(log);
        running.0.push(command.spawn().expect("it starts"));
    }

    let profile = written["profile"].as_str().expect("a path");
    let as_admin = |args: &[&str]| quorate_offline(&[args, &["--profile", profile]].concat());
    until("the topic", || {
        let created = as_admin(&["topic", "create", "orders", "--partitions", "1"]);
        (created.code() == 0 || created.stderr.contains("ALREADY_EXISTS")).then_some(())
    });
    let mut produce = Command::new(binary());
    pipe(produce.args(["produce", "orders", "--profile", profile]).env_remove("QUORATE_OBSERVERS"), b"hello\n").ok();
    assert_eq!(as_admin(&["consume", "orders", "--count", "1", "--format", "%v"]).ok().text(), "hello\n");
    assert_ne!(quorate_offline(&["topic", "list", "--observers", &observers, "--timeout", "1s"]).code(), 0);
    printed += &fs::read_to_string(&log).expect("a log");
    assert!(keys.iter().all(|key| !printed.contains(key)), "a private key was printed");
    assert!(!printed.contains('\x1b'), "a log in a file has colour codes");
    assert!(printed.contains(written["cluster_id"].as_str().expect("an ID")) && !printed.contains('…'), "{printed}");
    let open = Command::new("find").arg(&data).args(["-perm", "/007"]).output().expect("find runs");
    assert_eq!(String::from_utf8_lossy(&open.stdout), "", "other users can access these");
}

#[test]
fn an_issued_certificate_identifies_its_user_and_is_not_overwritten() {
    let cluster = shared();
    let user = User::new(cluster, "issued");
    assert_eq!(user.quorate(&["whoami", "--output", "json"]).ok().json()["principal"], "issued");
    for change in ["acl grant User:issued publish --topic t", "role add ops User:issued"] {
        let refused = quorate(cluster, &change.split(' ').collect::<Vec<_>>());
        assert!(refused.code() != 0 && refused.stderr.contains("INVALID_ARGUMENT"), "{}", refused.stderr);
    }
    let (ca, folder) = (cluster.files().ca(), cluster.files().certificates("issued"));
    let inspected = quorate(cluster, &["cert", "inspect", text(&folder.join("cert.pem"))]).ok().text();
    assert!(inspected.contains("user issued of cluster"), "{inspected}");
    let key = quorate(cluster, &["cert", "inspect", text(&folder.join("key.pem"))]);
    assert!(key.code() == 1 && key.stdout.is_empty());
    let again = ["cert", "issue", "--ca", text(&ca), "--user", "other", "--out", text(&folder)];
    assert_eq!(quorate(cluster, &again).code(), 1);

    let node = cluster.files().certificates("node-4");
    quorate(cluster, &["cert", "issue", "--ca", text(&ca), "--node", "4", "--host", "n4@rack-d", "--out", text(&node)])
        .ok();
    quorate_offline(&["config", "lint", "server", "--config", text(&node.join("server.toml"))]).ok();
}
