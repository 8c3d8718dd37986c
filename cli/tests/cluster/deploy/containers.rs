//! Renders the compose file and the Helm chart, and checks the configuration that their processes would get. No
//! container is started.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::{deploy, has_programs, output, read, text, workspace};
use crate::common::{binary, quorate_offline};

const CHART: &str = "helm/quorate";
const CONSOLE_LISTEN: &str = "console_listen = \"0.0.0.0:8101\"";

/// Fails on a warning too, such as a certificate that does not cover the advertised host.
fn lint(role: &str, config: &Path) {
    let linted = quorate_offline(&["config", "lint", role, "--config", text(config)]).ok();
    assert_eq!(linted.stderr, "", "{}", config.display());
}

#[test]
fn the_chart_has_the_version_of_the_binary() {
    let version = format!("\nappVersion: {}\n", env!("CARGO_PKG_VERSION"));
    assert!(read(&deploy(CHART).join("Chart.yaml")).contains(&version));
}

#[test]
fn the_image_is_built_from_every_crate() {
    let (manifest, ignored) = (read(&workspace().join("Cargo.toml")), read(&workspace().join(".dockerignore")));
    let members = manifest.split("members = [").nth(1).and_then(|rest| rest.split(']').next()).expect("a list");
    for member in members.split('"').skip(1).step_by(2) {
        assert!(ignored.contains(&format!("\n!{member}\n")), ".dockerignore leaves out {member}");
    }
}

/// The files in the ConfigMaps of rendered manifests.
fn config_files(manifests: &str) -> BTreeMap<&str, String> {
    let (mut files, mut lines) = (BTreeMap::new(), manifests.lines());
    while let Some(line) = lines.next() {
        if let Some(name) = line.trim().strip_suffix(": |").filter(|name| name.ends_with(".toml")) {
            let content = lines.clone().take_while(|line| line.is_empty() || line.starts_with("    "));
            files.insert(name, content.collect::<Vec<_>>().join("\n"));
        }
    }
    files
}

#[test]
#[ignore = "long: needs helm"]
fn the_helm_chart_renders_valid_configurations() {
    if !has_programs(&["helm"]) {
        return;
    }
    let helm = |args: &[&str], values: &str| {
        output(Command::new("helm").args(args).arg(deploy(CHART)).args(["--namespace", "money", "--set", values]))
    };
    let folder = tempfile::tempdir().expect("a folder");
    let out = folder.path().join("prod");
    let hosts = |role: &str, count| {
        (1..=count).map(|id| format!("log-{role}-{id}.log-{role}.money.svc")).collect::<Vec<_>>().join(",")
    };
    let init = ["cluster", "init", "--observers", &hosts("observer", 3), "--nodes", &hosts("node", 4)];
    let written = quorate_offline(&[&init[..], &["--out", text(&out), "--output", "json"]].concat()).ok().json();
    let minimal = format!("clusterId={},node.replicas=4", written["cluster_id"].as_str().expect("an ID"));
    let full = format!("{minimal},chaos.enabled=true,kafka=false,node.walStorage.size=8Gi");
    let full =
        format!("{full},node.settings=memory.tail_cache_bytes = 134217728,observer.settings=log_filter = 'warn'");
    let full = format!("{full},objectStore.url=file://{},objectStore.credentialsSecret=s3", text(folder.path()));
    let full = format!("{full},objectStore.serviceAccountName=archive");
    assert!(helm(&["template", "log"], "kafka=true").stderr.contains("clusterId"));

    for (values, count) in [(minimal, 7), (full, 8)] {
        helm(&["lint", "--strict"], &values).ok();
        let manifests = helm(&["template", "log"], &values).ok().text();
        let files = config_files(&manifests);
        assert_eq!(files.len(), count, "{:?}", files.keys());
        assert!(manifests.contains("name: console, port: 8101"), "no service has the console's port");
        for (name, content) in files {
            assert_eq!(content.contains(CONSOLE_LISTEN), name.contains("observer"), "{name}");
            let has_store = values.contains("objectStore") && name.contains("node");
            assert_eq!(content.contains("object_store_url"), has_store, "{name}");
            let path = folder.path().join(name);
            std::fs::write(&path, content.replace("/etc/quorate-tls", text(&out))).expect("writable");
            match name {
                "chaos.toml" => drop(quorate_chaos::drill::config::Config::read(&path).expect("valid")),
                _ => lint(if name.contains("observer") { "observer" } else { "server" }, &path),
            }
        }
    }
}

#[test]
#[ignore = "long: needs helm"]
fn the_helm_chart_refuses_what_could_not_run() {
    if !has_programs(&["helm"]) {
        return;
    }
    let file = tempfile::NamedTempFile::new().expect("a file");
    let render = |release: &str, values: &str| {
        std::fs::write(&file, format!("clusterId: {}\n{values}", "a".repeat(32))).expect("writable");
        let mut helm = Command::new("helm");
        helm.args(["template", release, text(&deploy(CHART)), "--namespace", "123", "--values", text(file.path())]);
        output(&mut helm)
    };
    for (values, named) in [
        ("image: {tag: 20261229}", "tag"),
        ("observer: {imageTag: 1.10}", "imageTag"),
        ("chaos: {window: {from: '1:00'}}", "from"),
        ("node: {nodeSelector: {ssd: true}}", "ssd"),
        ("node: {podAnnotations: {port: 9301}}", "port"),
        ("node: {storage: {size: 50GB}}", "size"),
        ("node: {tolerations: [{operator: Exists, value: a}]}", "value"),
        ("node: {replica: 5}", "replica"),
        ("nodes: {replicas: 5}", "nodes"),
        ("podSecurityContext: {runAsUser: 0}", "runAsUser"),
    ] {
        let refused = render("log", values);
        assert!(refused.stderr.contains("schema") && refused.stderr.contains(named), "{values}: {}", refused.stderr);
    }
    for release in [&"a".repeat(44), "1st", "a.b"] {
        assert!(render(release, "").stderr.contains("the release name must"), "{release}");
    }
    render(&"a".repeat(43), "node: {resources: {limits: {cpu: 1000m, memory: 3G}}}").ok();
    assert!(render("log", "node: {resources: {limits: {memory: 2G}}}").stderr.contains("above its limit"));
    assert!(render("log", "node: {walStorage: {size: 6G}}").stderr.contains("at least 6Gi"));

    let values = "image: {tag: '20261229'}\nnode: {storage: {className: '1'}}\nchaos: {enabled: true}\n\
                  podSecurityContext: {runAsUser: 1000680000, runAsGroup: null, fsGroup: null}";
    let manifests = render("no", values).ok().text();
    for quoted in ["image: \"quorate:20261229\"", "storageClassName: \"1\"", "instance: \"no\"", "namespace: \"123\""] {
        assert!(manifests.contains(quoted), "{quoted}");
    }
    assert_eq!(manifests.matches("runAsUser: 1000680000\n").count(), 3);
    assert!(!manifests.contains("10001") && !manifests.contains("namespace: 123") && !manifests.contains("fsGroup:"));
}

#[test]
#[ignore = "long: needs docker-compose"]
fn the_compose_file_writes_valid_configurations() {
    if !has_programs(&["docker-compose"]) {
        return;
    }
    let mut compose = Command::new("docker-compose");
    compose.arg("--file").arg(deploy("docker/compose.yaml")).args(["config", "--format", "json"]);
    let project: Value = serde_json::from_slice(&output(&mut compose).ok().stdout).expect("JSON");
    let folder = tempfile::tempdir().expect("a folder");
    let argument = |service: &str, position: usize| {
        let argument = project["services"][service]["command"][position].as_str().expect(service);
        argument.replace("/etc/quorate", text(folder.path()))
    };
    // The second run must keep the files of the first.
    for _ in 0..2 {
        let script = argument("init", 0).replace("quorate cluster", &format!("{} cluster", text(binary())));
        output(Command::new("sh").args(["-c", &script])).ok();
    }
    for service in ["observer-1", "observer-2", "observer-3", "node-1", "node-2", "node-3"] {
        let config = argument(service, 2);
        assert!(read(config.as_ref()).contains(&format!("\"{service}:")), "{service} does not advertise its name");
        let is_published = project["services"][service]["ports"][0]["target"] == 8101;
        let serves_console = read(config.as_ref()).contains(CONSOLE_LISTEN);
        assert_eq!([is_published, serves_console], [service.starts_with("observer"); 2], "{service}");
        lint(&argument(service, 0), config.as_ref());
    }
}
