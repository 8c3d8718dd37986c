//! A secure cluster, and credentials for any user of it. `Cluster::client` and `common::quorate` act as the admin.

use std::path::PathBuf;
use std::sync::OnceLock;

use quorate_chaos::cluster::{Cluster, LaunchOptions};
use quorate_client::{Client, Profile, SecurityConfig};

use crate::common::{binary, quorate, CommandOutput};

/// The cluster of the tests that inject no fault. Each uses its own names for users, topics and groups.
pub fn shared() -> &'static Cluster {
    static CLUSTER: OnceLock<Cluster> = OnceLock::new();
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("quorate-secure");
    CLUSTER.get_or_init(|| Cluster::start_in(launch(), &directory).unwrap_or_else(|e| panic!("{e}")))
}

/// A cluster for one test.
pub fn separate() -> Cluster {
    Cluster::start_with(launch(), "never").unwrap_or_else(|e| panic!("{e}"))
}

fn launch() -> LaunchOptions {
    LaunchOptions { secure: true, ..binary().into() }
}

/// A user with a certificate, and without rights.
pub struct User<'a> {
    cluster: &'a Cluster,
    /// The path of its profile.
    pub profile: PathBuf,
}

impl<'a> User<'a> {
    pub fn new(cluster: &'a Cluster, name: &str) -> Self {
        let (ca, folder) = (cluster.files().ca(), cluster.files().certificates(name));
        let [ca, out] = [&ca, &folder].map(|path| path.to_str().expect("UTF-8"));
        quorate(cluster, &["cert", "issue", "--ca", ca, "--user", name, "--out", out, "--force"]).ok();
        Self::existing(cluster, name)
    }

    /// A user that has a certificate already, such as `admin`.
    pub fn existing(cluster: &'a Cluster, name: &str) -> Self {
        Self { cluster, profile: cluster.files().certificates(name).join("profile.toml") }
    }

    pub fn security(&self) -> SecurityConfig {
        Profile::read(&self.profile).and_then(|profile| profile.security()).unwrap_or_else(|e| panic!("{e}"))
    }

    pub async fn client(&self) -> Client {
        let builder = Client::builder().observers(self.cluster.observers()).security(self.security());
        builder.build().await.unwrap_or_else(|e| panic!("{e}"))
    }

    /// Runs `quorate …` as this user.
    pub fn quorate(&self, args: &[&str]) -> CommandOutput {
        self.cluster.command().env("QUORATE_PROFILE", &self.profile).args(args).output().expect("it runs").into()
    }
}
