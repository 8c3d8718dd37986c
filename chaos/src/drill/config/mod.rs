//! `chaos.toml`: how to reach the hosts, when drills may run, and where results go. Every key is optional.

mod commands;
mod schedule;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

pub use commands::{Action, Commands, Host};
pub use schedule::Schedule;

use super::files::parse_toml;
use super::plan::{self, Abort, ClusterKind, Load, Objectives, Plan};
use crate::Error;

/// The contents of `chaos.toml`. Relative paths are relative to the working directory.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The installed cluster's observers, as `host:port`.
    pub observers: Vec<String>,
    /// Directory of the report library.
    pub library: Option<PathBuf>,
    /// File of the private signing key. It is created on first use.
    pub signing_key: Option<PathBuf>,
    /// The Prometheus text file. By default it is `chaos.prom` in the library.
    pub metrics_file: Option<PathBuf>,
    /// URL that receives a JSON `POST` after every drill.
    pub webhook: Option<String>,
    /// The weekly window and the blackouts.
    pub schedule: Schedule,
    /// Shell commands that act on a host. Without them, only processes on this machine can be victims.
    pub commands: Option<Commands>,
    /// Extra placeholders for the commands, by role (`server`, `observer`) or by node name.
    pub variables: BTreeMap<String, BTreeMap<String, String>>,
    weekly: Weekly,
}

/// The `[weekly]` table: the adjustable parts of the weekly plan.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Weekly {
    #[serde(with = "humantime_serde")]
    down_for: Option<Duration>,
    load: Load,
    objectives: Objectives,
    abort: Abort,
}

/// Time between the `kill` and `start` commands of the weekly job, unless configured.
const DEFAULT_DOWN_FOR: Duration = Duration::from_secs(5);

impl Config {
    /// Reads and validates a configuration file.
    ///
    /// # Errors
    /// The file cannot be read, or it is invalid. The message names the file and the key.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = std::fs::read_to_string(path).map_err(|error| Error::file("read", path, &error))?;
        Self::parse(&text).map_err(|error| Error::new(format!("{}: {error}", path.display())))
    }

    fn parse(text: &str) -> Result<Self, Error> {
        let config: Self = parse_toml(text)?;
        if config.webhook.as_ref().is_some_and(|url| !is_http_url(url)) {
            return Err(Error::invalid("webhook", "expected an http:// or https:// URL"));
        }
        for address in &config.observers {
            quorate_proto::address::check_address(address).map_err(|fault| Error::invalid("observers", fault))?;
        }
        config.schedule.validate()?;
        config.commands.as_ref().map(Commands::validate).transpose()?;
        let weekly = config.weekly_plan(0, ClusterKind::Installed);
        weekly.map_err(|error| Error::new(format!("in [weekly]: {error}")))?;
        Ok(config)
    }

    /// The weekly job's plan for this seed.
    ///
    /// # Errors
    /// A setting of `[weekly]` is out of range.
    pub fn weekly_plan(&self, seed: u64, cluster: ClusterKind) -> Result<Plan, Error> {
        let Weekly { down_for, load, objectives, abort } = self.weekly.clone();
        // Without commands the victim's supervisor restarts it at once, so there is nothing to wait for.
        let remote = self.commands.is_some() && cluster == ClusterKind::Installed;
        let down_for = if remote { down_for.unwrap_or(DEFAULT_DOWN_FOR) } else { Duration::ZERO };
        plan::weekly(seed, cluster, down_for, (load, objectives, abort))
    }
}

fn is_http_url(url: &str) -> bool {
    let printable = url.chars().all(|c| c.is_ascii_graphic() && c != '"' && c != '\\');
    printable && (url.starts_with("http://") || url.starts_with("https://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_examples_are_valid_for_both_roles() {
        for example in ["systemd/chaos.toml", "kubernetes/chaos.toml"] {
            let config = Config::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(example)).unwrap();
            for role in ["server", "observer"] {
                let host = Host { name: "a-0".into(), role: role.into(), id: 1, address: "10.0.0.1:1".into(), pid: 9 };
                for action in [Action::Kill, Action::Start, Action::Pause, Action::Resume] {
                    let line = config.commands.as_ref().unwrap().render(action, &host, &config.variables).unwrap();
                    assert!(line.contains("a-0") || line.contains("10.0.0.1"), "{example}: {line}");
                }
            }
        }
    }

    #[test]
    fn an_invalid_configuration_is_refused_with_the_name_of_the_key() {
        for (text, key) in [
            ("webhook = \"file:///etc/passwd\"", "webhook"),
            ("[commands]\nkill = \"true\"", "start"),
            ("[commands]\nkill = \"true\"\nstart = \"true\"\npause = \"true\"", "commands.resume"),
            ("[schedule]\ntimezone = \"Mars/Olympus\"", "schedule.timezone"),
            ("[schedule.window]\nfrom = \"25:00\"\nto = \"03:00\"", "schedule.window.from"),
            ("[weekly.load]\nrate = 1", "load.rate"),
        ] {
            let error = Config::parse(text).unwrap_err().to_string();
            assert!(error.contains(&format!("`{key}`")), "{key}: {error}");
        }
    }
}
