//! The cluster under test, with everything that an operation needs.

use std::process::Command;

use quorate_chaos::cluster::{Cluster, LaunchOptions};
use quorate_client::Client;
use rand::rngs::StdRng;
use rand::SeedableRng;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::ledger::Ledger;
use crate::common::{binary, quorate, runtime, until, CommandOutput};

pub const TOPIC: &str = "ledger";
pub const CREATE_TOPIC: &str = "topic create ledger --partitions 2 --partitioner murmur2 --tiered --keys 10000";

pub struct World {
    pub rng: StdRng,
    pub ledger: Ledger,
    pub client: Client,
    pub cluster: Cluster,
    pub runtime: Runtime,
    store: TempDir,
}

impl World {
    pub fn start(seed: u64) -> Self {
        let store = tempfile::tempdir().expect("a folder");
        let runtime = runtime();
        let (cluster, client) = start_cluster(&store, &runtime);
        let world =
            Self { rng: StdRng::seed_from_u64(seed), ledger: Ledger::default(), client, cluster, runtime, store };
        world.json(CREATE_TOPIC);
        world
    }

    /// Destroys the cluster, and starts an empty one with the same store.
    pub fn replace_cluster(&mut self) {
        self.cluster.kill_all();
        (self.cluster, self.client) = start_cluster(&self.store, &self.runtime);
    }

    pub fn store_url(&self) -> String {
        url(&self.store)
    }

    /// Runs a command as the admin. Its timeout outlasts any failover.
    pub fn run(&self, line: &str) -> CommandOutput {
        let arguments: Vec<_> = line.split(' ').chain(["--timeout", "90s", "--output", "json"]).collect();
        quorate(&self.cluster, &arguments)
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        self.run(line).ok().json()
    }

    /// Runs a command, and confirms its plan if it has one. Returns the first answer.
    pub fn confirm(&self, line: &str) -> Value {
        // A failover can make a plan stale, and a member that has just left may still count as active.
        until(line, || {
            let preview = self.run(line);
            let answer = preview.json();
            let done = match answer["plan"].as_str() {
                Some(plan) => self.run(&format!("{line} --plan {plan}")),
                None => preview,
            };
            (done.code() == 0).then_some(answer).ok_or_else(|| done.text())
        })
    }

    /// kcat, as the admin.
    pub fn kcat(&self) -> Command {
        let folder = self.cluster.files().certificates("admin");
        let mut command = Command::new("timeout");
        command.args(["120", "kcat", "-b", &self.cluster.ports().bootstrap_servers(), "-X", "security.protocol=SSL"]);
        for (setting, file) in [("ca", "ca.pem"), ("certificate", "cert.pem"), ("key", "key.pem")] {
            command.args(["-X", &format!("ssl.{setting}.location={}", folder.join(file).display())]);
        }
        command
    }
}

fn url(store: &TempDir) -> String {
    format!("file://{}", store.path().display())
}

fn start_cluster(store: &TempDir, runtime: &Runtime) -> (Cluster, Client) {
    let environment = vec![("QUORATE_OBJECT_STORE_URL", url(store)), ("QUORATE_UPLOAD_INTERVAL_S", "1".to_owned())];
    let launch = LaunchOptions { secure: true, environment, ..binary().into() };
    let cluster = Cluster::start_with(launch, "never").unwrap_or_else(|e| panic!("{e}"));
    let client = runtime.block_on(cluster.client()).unwrap_or_else(|e| panic!("{e}"));
    (cluster, client)
}
