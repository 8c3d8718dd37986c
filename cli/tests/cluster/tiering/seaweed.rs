//! A real S3 server: SeaweedFS.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use quorate_ops::dev_layout::ReservedPorts;
use quorate_testing::has_programs;
use serde_json::json;

use crate::common::{until, CommandOutput};

/// A user who may use the bucket `history`. An admin would create any missing bucket by writing to it.
pub const KEY: &str = "quorate";
pub const SECRET: &str = "the-secret-of-the-tests";

pub struct Seaweed {
    server: Child,
    ports: ReservedPorts,
    _folder: tempfile::TempDir,
}

impl Seaweed {
    /// Starts a server with the bucket `history`. Skips the test if SeaweedFS is not installed.
    pub fn start() -> Option<Self> {
        has_programs(&["weed", "curl"]).then_some(())?;
        let (folder, ports) = (tempfile::tempdir().expect("a folder"), ReservedPorts::find().expect("ports"));
        let users = json!({ "identities": [{
            "name": KEY,
            "credentials": [{ "accessKey": KEY, "secretKey": SECRET }],
            "actions": ["Read", "Write", "List"],
        }] });
        std::fs::write(folder.path().join("users.json"), users.to_string()).expect("writable");
        let mut command = Command::new("weed");
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.current_dir(&folder).args(["-logdir=.", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args(["-s3", "-s3.config=users.json", "-s3.port.iceberg=0", "-volume.max=100"]);
        command.args(["-master.peers=none", "-master.telemetry=false", "-master.volumeSizeLimitMB=64"]);
        for (port, service) in (ports.ports.base..).zip(["s3", "filer", "master", "volume"]) {
            command.args([format!("-{service}.port={port}"), format!("-{service}.port.grpc={}", port + 10)]);
        }
        let server = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("weed runs");
        let seaweed = Self { server, ports, _folder: folder };
        until("SeaweedFS stores a file", || {
            seaweed.filer("ready", &["--form", "file=yes"]).status.success().then_some(())
        });
        until("SeaweedFS serves S3", || std::net::TcpStream::connect(seaweed.address()).ok());
        Some(seaweed)
    }

    pub fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.ports.ports.base).into()
    }

    /// The paths of the objects below a folder of the bucket, sorted.
    pub fn objects(&self, folder: &str) -> Vec<String> {
        const FOLDER_MODE: u64 = 1 << 31;
        let listing = self.filer(&format!("{folder}/?limit=10000"), &["--header", "Accept: application/json"]);
        let listing: serde_json::Value = serde_json::from_slice(&listing.stdout).unwrap_or_default();
        let entries = listing["Entries"].as_array().into_iter().flatten();
        let below = |entry: &serde_json::Value| {
            let path = entry["FullPath"].as_str().expect("a path").trim_start_matches("/buckets/history/");
            if entry["Mode"].as_u64() >= Some(FOLDER_MODE) {
                self.objects(path)
            } else {
                vec![path.to_owned()]
            }
        };
        entries.flat_map(below).collect()
    }

    /// A request to SeaweedFS's own HTTP interface, which is independent of the S3 client under test.
    fn filer(&self, path: &str, options: &[&str]) -> CommandOutput {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail", "--noproxy", "*", "--max-time", "60"]).args(options);
        curl.arg(format!("http://127.0.0.1:{}/buckets/history/{path}", self.ports.ports.base + 1));
        curl.output().expect("curl runs").into()
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
