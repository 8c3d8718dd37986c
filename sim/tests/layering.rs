//! Enforces the crate table in ARCHITECTURE.md: the allowed dependencies, and what the pure crates must not use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_consensus::runbook::Runbook;
use serde::Deserialize;

/// Crate → our crates that it may depend on.
const ALLOWED: &[(&str, &[&str])] = &[
    ("quorate-testing", &[]),
    ("quorate-proto", &[]),
    ("quorate-tls", &["quorate-proto"]),
    ("quorate-consensus", &["quorate-proto"]),
    ("quorate-node-core", &["quorate-consensus", "quorate-proto"]),
    ("quorate-observer-core", &["quorate-consensus", "quorate-proto"]),
    ("quorate-host", &["quorate-consensus", "quorate-tls", "quorate-proto"]),
    ("quorate-bucket", &["quorate-proto"]),
    (
        "quorate-server",
        &["quorate-node-core", "quorate-bucket", "quorate-host", "quorate-consensus", "quorate-tls", "quorate-proto"],
    ),
    (
        "quorate-observer",
        &["quorate-observer-core", "quorate-host", "quorate-consensus", "quorate-tls", "quorate-proto"],
    ),
    ("quorate-kafka", &["quorate-server", "quorate-host", "quorate-proto"]),
    ("quorate-client", &["quorate-tls", "quorate-proto"]),
    ("quorate-ops", &["quorate-client", "quorate-proto"]),
    ("quorate-chaos", &["quorate-ops", "quorate-bucket", "quorate-client", "quorate-tls", "quorate-proto"]),
    ("quorate-console", &["quorate-ops", "quorate-chaos", "quorate-client", "quorate-host", "quorate-proto"]),
    (
        "quorate-sim",
        &["quorate-node-core", "quorate-observer-core", "quorate-consensus", "quorate-client", "quorate-proto"],
    ),
    (
        "quorate",
        &[
            "quorate-server",
            "quorate-observer",
            "quorate-kafka",
            "quorate-chaos",
            "quorate-ops",
            "quorate-console",
            "quorate-client",
            "quorate-host",
            "quorate-bucket",
            "quorate-consensus",
            "quorate-tls",
            "quorate-proto",
        ],
    ),
];

const NOT_IN_CORES: &[&str] = &["tokio", "tonic", "futures", "raft-engine", "sled", "rand", "rustix"];

/// Crates that must not have these in their own, non-optional dependencies.
const NEVER: &[(&str, &[&str])] = &[
    ("quorate-proto", &["tokio", "raft", "raft-engine", "sled"]),
    ("quorate-consensus", NOT_IN_CORES),
    ("quorate-node-core", NOT_IN_CORES),
    ("quorate-observer-core", NOT_IN_CORES),
    ("quorate-client", &["tokio", "tonic", "futures", "raft", "raft-engine", "sled"]),
    ("quorate-sim", &["tokio", "tonic", "raft-engine", "sled"]),
    ("quorate-chaos", &["raft", "raft-engine", "sled"]),
];

/// Forbidden in pure code, which gets time, randomness and storage from its caller and must iterate deterministically.
const IMPURE: &[&str] = &[
    "Instant::now",
    "SystemTime",
    "thread_rng",
    "rand::rng()",
    "HashMap",
    "HashSet",
    "std::fs",
    "std::net",
    "std::thread",
    "tokio",
    "tonic",
    "async fn",
];

/// Pure source folders.
const PURE: &[&str] = &["consensus/src", "node-core/src", "observer-core/src", "client-sdk/src/core"];

/// The part of `cargo metadata` that these tests read.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    /// `dev` or `build`; absent for a normal dependency.
    kind: Option<String>,
    optional: bool,
    uses_default_features: bool,
    features: Vec<String>,
}

fn metadata() -> Metadata {
    let arguments = ["metadata", "--no-deps", "--offline", "--format-version", "1"];
    let output = Command::new(env!("CARGO")).args(arguments).output().expect("cargo runs");
    serde_json::from_slice(&output.stdout).expect("cargo metadata")
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace").to_path_buf()
}

/// Returns the names of a crate's normal dependencies, including optional ones if `optional` is set.
fn dependencies(package: &Package, optional: bool) -> BTreeSet<String> {
    package
        .dependencies
        .iter()
        .filter(|d| d.kind.is_none() && (optional || !d.optional))
        .map(|d| d.name.clone())
        .collect()
}

#[test]
fn crates_depend_only_on_what_the_table_allows() {
    let metadata = metadata();
    let table: BTreeMap<&str, &[&str]> = ALLOWED.iter().copied().collect();
    let mut seen = BTreeSet::new();
    for package in &metadata.packages {
        let allowed =
            table.get(package.name.as_str()).unwrap_or_else(|| panic!("{} is not in the table", package.name));
        for dependency in dependencies(package, true).iter().filter(|name| name.starts_with("quorate")) {
            assert!(allowed.contains(&dependency.as_str()), "{} must not depend on {dependency}", package.name);
        }
        seen.insert(package.name.to_string());
    }
    assert_eq!(seen.len(), ALLOWED.len(), "a crate of the table is missing: {seen:?}");
}

#[test]
fn pure_crates_stay_free_of_runtimes_sockets_and_files() {
    let metadata = metadata();
    for (name, never) in NEVER {
        let package = metadata.packages.iter().find(|p| p.name.as_str() == *name);
        let own = dependencies(package.unwrap_or_else(|| panic!("{name} is missing")), false);
        for crate_name in *never {
            assert!(!own.contains(*crate_name), "{name} must not depend on {crate_name}");
        }
    }
}

#[test]
fn the_simulator_uses_the_client_without_its_network_layer() {
    let metadata = metadata();
    let sim = metadata.packages.iter().find(|p| p.name.as_str() == "quorate-sim").expect("sim");
    let client = sim
        .dependencies
        .iter()
        .find(|d| d.name == "quorate-client" && d.kind.is_none())
        .expect("the simulator drives the client's core");
    assert!(!client.uses_default_features && client.features.is_empty(), "{:?}", client.features);
}

#[test]
fn pure_code_gets_time_randomness_and_storage_from_its_caller() {
    let mut files = Vec::new();
    for folder in PURE {
        collect(&root().join(folder), &mut files);
    }
    assert!(files.len() > 10, "only {} files found: the folders have moved", files.len());
    for path in files {
        let text = std::fs::read_to_string(&path).expect("readable");
        // Tests at the end of a file, and comments, may name what the code must not use.
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        for (number, line) in code.lines().enumerate() {
            let line = line.split("//").next().unwrap_or_default();
            for word in IMPURE {
                assert!(!line.contains(word), "{}:{}: {word}", path.display(), number + 1);
            }
        }
    }
}

#[test]
fn only_the_net_module_accepts_or_dials_connections() {
    const FORBIDDEN: &[&str] = &[
        "TcpListener",
        "TcpSocket",
        "TcpStream::connect",
        "Endpoint::",
        "Channel::builder",
        "Channel::from_",
        "Channel::balance",
        "Client::connect(",
        ".serve_with_shutdown(",
    ];
    let net = root().join("host/src/net");
    let mut files = Vec::new();
    for folder in ["host/src", "server/src", "observer/src"] {
        collect(&root().join(folder), &mut files);
    }
    assert!(files.contains(&net.join("dial.rs")), "the net module has moved");
    for path in files.iter().filter(|path| !path.starts_with(&net)) {
        let text = std::fs::read_to_string(path).expect("readable");
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        // On a tonic router, `serve` binds a listener of its own.
        let serve = code.contains(".add_service(").then_some(&".serve(");
        for (number, line) in code.lines().enumerate() {
            let line = line.split("//").next().unwrap_or_default();
            for word in FORBIDDEN.iter().chain(serve) {
                assert!(!line.contains(word), "{}:{}: `{word}` belongs in host/src/net", path.display(), number + 1);
            }
        }
    }
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display())).flatten() {
        let path = entry.path();
        let name = entry.file_name();
        // Test modules in files of their own.
        let tests = name.to_string_lossy().starts_with("tests");
        if path.is_dir() && !tests {
            collect(&path, files);
        } else if path.extension().is_some_and(|e| e == "rs") && !tests {
            files.push(path);
        }
    }
}

#[test]
fn the_program_in_the_readme_is_the_example() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap_or_else(|e| panic!("{path}: {e}"));
    let (readme, example) = (read("README.md"), read("client-sdk/examples/publish.rs"));
    assert!(readme.contains(example.trim_end()), "README.md shows another program than client-sdk/examples/publish.rs");
}

#[test]
fn every_runbook_is_there_and_says_what_to_do_and_belongs_to_an_alarm() {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    for runbook in Runbook::ALL {
        let text = read(&root().join(runbook.path()));
        for part in ["**Alarm.** ", "**Where.** ", "**Command.** ", "**Expected.** ", "**If that fails.** "] {
            assert!(text.contains(part), "{runbook}: {part}");
        }
    }
    for entry in std::fs::read_dir(root().join("docs/runbooks")).expect("the folder") {
        let name = entry.expect("a file").file_name().to_string_lossy().into_owned();
        let known = Runbook::ALL.iter().any(|runbook| runbook.path().ends_with(&format!("/{name}")));
        assert!(known || name == "README.md", "{name} belongs to no alarm");
    }
}
