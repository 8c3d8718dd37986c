//! Command templates that kill, start, pause and resume a node on its host.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Read, Seek};
use std::process::Stdio;
use std::time::Duration;

use quorate_client::admin::NodeDescription;
use rustix::process::{kill_process_group, Pid, Signal};
use serde::{Deserialize, Serialize};

use crate::Error;

/// Bytes of a failed command's output that its error shows.
const SHOWN_OUTPUT: u64 = 1_000;

/// The `[commands]` table. Each template runs under `sh -c` on the machine that runs the drill.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Commands {
    kill: String,
    /// Must succeed if the node is already running.
    start: String,
    pause: Option<String>,
    /// Must succeed if the node is not paused.
    resume: Option<String>,
    #[serde(default = "default_timeout", with = "humantime_serde")]
    timeout: Duration,
}

fn default_timeout() -> Duration {
    Duration::from_secs(60)
}

/// What a command does to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Send SIGKILL.
    Kill,
    /// Start it, unless it is running.
    Start,
    /// Send SIGSTOP.
    Pause,
    /// Send SIGCONT.
    Resume,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::Start => "start",
            Self::Pause => "pause",
            Self::Resume => "resume",
        })
    }
}

/// The values that the cluster supplies for a template's placeholders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// `{name}`: the node's name.
    pub name: String,
    /// `{role}`: `server` or `observer`.
    pub role: String,
    /// `{id}`: the node ID.
    pub id: u64,
    /// `{address}`: the client address, as `host:port`. `{host}` is its first part.
    pub address: String,
    /// `{pid}`: the process ID on its own host, when the victim was selected.
    pub pid: u32,
}

impl From<&NodeDescription> for Host {
    fn from(node: &NodeDescription) -> Self {
        let NodeDescription { name, role, id, address, pid, .. } = node.clone();
        Self { name, role: role.to_string(), id: id.get(), address, pid }
    }
}

impl Host {
    fn placeholder(&self, name: &str) -> Option<String> {
        Some(match name {
            "name" => self.name.clone(),
            "role" => self.role.clone(),
            "id" => self.id.to_string(),
            "address" => self.address.clone(),
            "host" => self.address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned(),
            "pid" => self.pid.to_string(),
            _ => return None,
        })
    }
}

impl Commands {
    pub(super) fn validate(&self) -> Result<(), Error> {
        if self.pause.is_some() && self.resume.is_none() {
            return Err(Error::invalid("commands.resume", "is required with `commands.pause`"));
        }
        if self.timeout.is_zero() || self.timeout > Duration::from_secs(3_600) {
            return Err(Error::invalid("commands.timeout", "must be above 0 and at most 1h"));
        }
        Ok(())
    }

    /// Fills in an action's template. A `{word}` is a placeholder; `${word}` is left for the shell.
    ///
    /// # Errors
    /// The template is missing, a placeholder is unknown, or the cluster supplied a value that is not shell-safe.
    pub fn render(
        &self,
        action: Action,
        host: &Host,
        variables: &BTreeMap<String, BTreeMap<String, String>>,
    ) -> Result<String, Error> {
        let key = format!("commands.{action}");
        let template = match action {
            Action::Kill => Some(&self.kill),
            Action::Start => Some(&self.start),
            Action::Pause => self.pause.as_ref(),
            Action::Resume => self.resume.as_ref(),
        };
        let mut parts = template.ok_or_else(|| Error::invalid(&key, "is not set, and the plan needs it"))?.split('{');
        let mut line = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let is_word = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            let Some((name, rest)) = part.split_once('}').filter(|(name, _)| is_word(name) && !line.ends_with('$'))
            else {
                line.push('{');
                line.push_str(part);
                continue;
            };
            let configured = [&host.name, &host.role].into_iter().find_map(|scope| variables.get(scope)?.get(name));
            match (configured, host.placeholder(name)) {
                (Some(value), _) => line.push_str(value),
                (None, Some(value)) if is_shell_safe(&value) => line.push_str(&value),
                (None, Some(value)) => {
                    return Err(Error::invalid(&key, format!("{{{name}}} is {value:?}, which is unsafe in a shell")));
                }
                (None, None) => return Err(Error::invalid(&key, format!("{{{name}}} has no value for {}", host.name))),
            }
            line.push_str(rest);
        }
        Ok(line)
    }

    /// Runs a rendered command and waits for it to exit.
    ///
    /// # Errors
    /// It failed or timed out. It may have had its effect all the same.
    pub async fn run(&self, line: &str) -> Result<(), Error> {
        let failed = |error: std::io::Error| Error::new(format!("cannot run `{line}`: {error}"));
        // A file and not a pipe: a daemon that the command starts would keep a pipe open.
        let mut output = tempfile::tempfile().map_err(failed)?;
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", line]).stdin(Stdio::null());
        command.stdout(output.try_clone().map_err(failed)?).stderr(output.try_clone().map_err(failed)?);
        // Ctrl-C must not interrupt a command halfway.
        let mut child = command.process_group(0).spawn().map_err(failed)?;
        let Ok(status) = tokio::time::timeout(self.timeout, child.wait()).await else {
            if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
                let _ = kill_process_group(group, Signal::KILL);
            }
            return Err(Error::new(format!("`{line}` did not finish within {:?}", self.timeout)));
        };
        let status = status.map_err(failed)?;
        if status.success() {
            return Ok(());
        }
        let mut excerpt = Vec::new();
        output.rewind().and_then(|()| output.take(SHOWN_OUTPUT).read_to_end(&mut excerpt)).map_err(failed)?;
        Err(Error::new(format!("`{line}` failed ({status}) {}", String::from_utf8_lossy(&excerpt)).trim_end()))
    }
}

/// Values are not quoted, because a template may pass through several shells. So they must need no quoting.
fn is_shell_safe(value: &str) -> bool {
    let plain = value.chars().all(|c| c.is_ascii_alphanumeric() || "._:-[]".contains(c));
    plain && !value.is_empty() && !value.starts_with('-')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(kill: &str) -> Commands {
        let timeout = Duration::from_millis(300);
        Commands { kill: kill.into(), start: "true".into(), pause: None, resume: None, timeout }
    }

    fn render(template: &str, name: &str) -> Result<String, String> {
        let host = Host { name: name.into(), role: "server".into(), id: 2, address: "[::1]:7301".into(), pid: 77 };
        let unit = |unit: &str| BTreeMap::from([("unit".to_owned(), unit.to_owned())]);
        let variables =
            BTreeMap::from([("server".to_owned(), unit("by-role")), ("special".to_owned(), unit("by-name"))]);
        commands(template).render(Action::Kill, &host, &variables).map_err(|error| error.to_string())
    }

    #[test]
    fn placeholders_are_filled_and_shell_syntax_is_left_alone() {
        let line = render("ssh {host} kill {pid} {unit} ${HOME} '{print $1}'", "node-2");
        assert_eq!(line.unwrap(), "ssh ::1 kill 77 by-role ${HOME} '{print $1}'");
        assert_eq!(render("{unit}", "special").unwrap(), "by-name");
        assert!(render("{hots}", "node-2").unwrap_err().contains("`commands.kill`: {hots}"));
    }

    #[test]
    fn a_node_name_cannot_inject_a_command_or_an_option() {
        for name in ["a;reboot", "$(id)", "-oProxyCommand", "a b"] {
            assert!(render("ssh {name}", name).unwrap_err().contains("unsafe"), "{name}");
        }
    }

    #[tokio::test]
    async fn a_failure_shows_the_output_and_a_hang_times_out() {
        let error = commands("").run("echo denied >&2; exit 3").await.unwrap_err().to_string();
        assert!(error.ends_with("(exit status: 3) denied"), "{error}");
        assert!(commands("").run("sleep 60").await.unwrap_err().to_string().contains("did not finish"));
    }
}
