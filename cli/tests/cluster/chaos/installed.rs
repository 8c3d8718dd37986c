//! Drills against a cluster that was started from configuration files and is reached only through `[commands]`.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_chaos::cluster::process::{ProcessId, Signal};
use quorate_chaos::cluster::Cluster;
use serde_json::Value;

use super::{chaos, expect, read, run, write};
use crate::common::{self, cluster_with_config, order_file, quorate, until, CommandOutput};

/// Other tests share the machine, so these drills get generous objectives.
const WEEKLY: &str = "[weekly]\ndown_for = \"2s\"\nload = { rate = 50, warmup = \"1s\", cooldown = \"1s\" }\n\
                      objectives = { max_gap = \"20s\" }\n";

/// Stands in for systemd: `sh unit.sh kill|start|pause|resume NAME ROLE`.
const UNIT: &str = r#"cd "$(dirname "$0")"
echo "$1 $2" >>actions
pids=$(grep -lzxF "$DATA/$2.toml" /proc/[0-9]*/cmdline 2>/dev/null | cut -d/ -f3)
pids=$(for pid in $pids; do [ "$(cat /proc/$pid/comm 2>/dev/null)" != quorate ] || echo $pid; done)
case $1 in
    kill) kill -STOP $pids; kill -KILL $pids ;;
    pause) kill -STOP $pids ;;
    resume) kill -CONT $pids ;;
    start) [ -n "$pids" ] || { setsid "$QUORATE" "$3" --config "$DATA/$2.toml" </dev/null >>"$2.out" 2>&1 & } ;;
esac
"#;

struct Site {
    cluster: Cluster,
    dir: tempfile::TempDir,
    sshd: Option<Child>,
}

impl Site {
    fn new() -> Self {
        let site =
            Self { cluster: cluster_with_config(""), dir: tempfile::tempdir().expect("a directory"), sshd: None };
        let (data, binary) = (site.cluster.files().root.display(), common::binary().display());
        write(site.dir(), "unit.sh", &format!("DATA='{data}' QUORATE='{binary}'\n{UNIT}"));
        site.configure("", None);
        until("a healthy cluster", || (site.run(&["weekly", "--now", "--dry-run"]).code() == 0).then_some(()));
        site
    }

    fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Writes `chaos.toml`. Every command starts with `prefix`; `kill` replaces the command of that name.
    fn configure(&self, prefix: &str, kill: Option<&str>) {
        let line = |action: &str| match (action, kill) {
            ("kill", Some(kill)) => format!("kill = '''{kill}'''\n"),
            _ => format!("{action} = '{prefix} sh {}/unit.sh {action} {{name}} {{role}}'\n", self.dir().display()),
        };
        let commands = ["kill", "start", "pause", "resume"].map(line).concat();
        write(self.dir(), "chaos.toml", &format!("{WEEKLY}[commands]\n{commands}"));
    }

    /// Starts `sshd` on loopback, and returns the `ssh` command that logs in to it. `None` if it cannot run here.
    fn start_sshd(&mut self) -> Option<String> {
        let dir = self.dir().display().to_string();
        for key in ["host_key", "user_key"] {
            let mut keygen = Command::new("ssh-keygen");
            keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(self.dir().join(key)).status().ok()?;
        }
        // As root, sshd needs its privilege separation directory.
        let _ = std::fs::create_dir_all("/run/sshd");
        let port = TcpListener::bind("127.0.0.1:0").ok()?.local_addr().ok()?.port();
        let config = format!(
            "ListenAddress 127.0.0.1:{port}\nHostKey {dir}/host_key\nAuthorizedKeysFile {dir}/user_key.pub\n\
             PidFile none\nStrictModes no\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n"
        );
        write(self.dir(), "sshd_config", &config);
        let sshd = Command::new("/usr/sbin/sshd").args(["-D", "-f", &format!("{dir}/sshd_config")]).spawn().ok()?;
        let sshd = self.sshd.insert(sshd);
        until("sshd", || match sshd.try_wait() {
            Ok(None) => TcpStream::connect(("127.0.0.1", port)).ok().map(|_| Some(())),
            _ => Some(None),
        })?;
        let options = "-F none -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";
        let ssh = format!("ssh {options} -i {dir}/user_key -p {port} {{host}}");
        let login = Command::new("sh").args(["-c", &(ssh.replace("{host}", "127.0.0.1") + " true")]).output().ok()?;
        login.status.success().then_some(ssh)
    }

    fn run(&self, args: &[&str]) -> CommandOutput {
        run(chaos(self.cluster.command(), self.dir(), args))
    }

    /// Starts a drill that pauses node-1 for ten minutes, and waits until the pause is in effect.
    fn start_long_pause(&self) -> Child {
        self.write_pause_plan("");
        write(self.dir(), "actions", "");
        let mut command = chaos(self.cluster.command(), self.dir(), &["run", "pause.toml"]);
        let drill = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs");
        until("the pause", || self.is_paused().then_some(()));
        drill
    }

    fn write_pause_plan(&self, tables: &str) {
        let fault = "[[faults]]\nkind = \"pause\"\ntargets = [\"node-1\"]\nduration = \"10m\"\n";
        let load = "load = { rate = 50, warmup = \"1s\" }";
        write(self.dir(), "pause.toml", &format!("name = \"pause\"\ncluster = \"installed\"\n{load}\n{fault}{tables}"));
    }

    fn is_paused(&self) -> bool {
        self.processes().iter().any(|process| process.stat().is_ok_and(|stat| stat.state == 'T'))
    }

    /// Includes the processes that `unit.sh` started, which the cluster does not know.
    fn processes(&self) -> Vec<ProcessId> {
        let entries = std::fs::read_dir("/proc").expect("procfs").flatten();
        let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).map(ProcessId);
        let is_config = |argument: &String| Path::new(argument).starts_with(&self.cluster.files().root);
        all.filter(|process| process.arguments().iter().any(is_config)).collect()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for signal in [Signal::STOP, Signal::KILL] {
            self.processes().into_iter().for_each(|process| drop(process.signal(signal)));
        }
        if let Some(sshd) = &mut self.sshd {
            let _ = sshd.kill().and_then(|()| sshd.wait());
        }
    }
}

#[test]
#[ignore = "long: another drill"]
fn the_weekly_job_kills_over_ssh_and_checks_the_real_topics() {
    let mut site = Site::new();
    let ssh = site.start_sshd();
    if ssh.is_none() {
        common::skip("only the ssh hop, because sshd cannot run here; the commands run under `sh -c`");
    }
    site.configure(&ssh.unwrap_or_default(), None);
    let orders = order_file(&site.cluster).display().to_string();
    quorate(&site.cluster, &["produce", "orders", "--file", &orders, "--format", "csv", "--key-field", "3"]).ok();
    let (seed, preview) = (0..)
        .map(|seed: u32| seed.to_string())
        .map(|seed| (seed.clone(), site.run(&["weekly", "--now", "--dry-run", "--seed", &seed]).ok().text()))
        .find(|(_, preview)| preview.contains("observer-"))
        .expect("some seed selects an observer");
    assert!(!site.dir().join("actions").exists() && !site.dir().join("drills").exists(), "a dry run touches nothing");

    expect(&site.run(&["weekly", "--now", "--seed", &seed]), 0, "pass");
    let report = site.run(&["show"]).ok().json();
    let victims: Vec<&str> =
        report["faults"][0]["victims"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    assert_eq!(victims.len(), 2, "{report}");
    for action in victims.iter().flat_map(|victim| [format!("kill {victim}"), format!("start {victim}")]) {
        assert!(preview.contains(&action) && read(site.dir(), "actions").contains(&action), "{action}: {preview}");
    }
    assert!(report["checks"].to_string().contains("3 of them of real topics"), "{report}");
}

#[test]
#[ignore = "long: more drills"]
fn a_kill_without_effect_is_not_exercised_and_missing_records_fail() {
    let site = Site::new();
    site.configure("", Some("true"));
    expect(&site.run(&["weekly", "--now"]), 3, "not_exercised");

    // This "kill" really destroys acknowledged records: it replaces the canary topic with an empty one.
    let script = r#"q="$1"; plan=$("$q" topic delete chaos-canary-3 | sed -n 's/.*--plan //p')
        "$q" topic delete chaos-canary-3 --plan "$plan" && "$q" topic create chaos-canary-3 --partitions 3"#;
    write(site.dir(), "destroy.sh", script);
    site.configure("", Some(&format!("[ {{role}} = observer ] || sh destroy.sh {}", common::binary().display())));
    let drill = expect(&site.run(&["weekly", "--now"]), 12, "fail");
    assert!(drill["audit"]["lost"].as_u64() > Some(0), "{drill}");
}

#[test]
#[ignore = "long: more drills"]
fn a_signal_undoes_the_fault_and_no_second_drill_starts_meanwhile() {
    let site = Site::new();
    // Handoffs keep the cluster healthy, so only the locks can stop a second drill.
    let fault = "[[faults]]\nkind = \"handoff\"\ninterval = \"1m\"\nduration = \"10m\"\n";
    write(site.dir(), "idle.toml", &format!("name = \"idle\"\ncluster = \"installed\"\nload.rate = 10\n{fault}"));
    let mut first = chaos(site.cluster.command(), site.dir(), &["run", "idle.toml"]);
    let first = first.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until("the first drill", || {
        (quorate(&site.cluster, &["topic", "describe", "chaos-canary-3"]).code() == 0).then_some(())
    });
    for library in ["drills", "elsewhere"] {
        let drill = expect(&site.run(&["weekly", "--now", "--library", library]), 3, "skipped");
        assert!(drill["reasons"].to_string().contains("another drill is running"), "{drill}");
    }
    ProcessId(first.id()).signal(Signal::INT).unwrap();
    expect(&first.wait_with_output().unwrap().into(), 3, "aborted");

    let drill = site.start_long_pause();
    ProcessId(drill.id()).signal(Signal::TERM).unwrap();
    expect(&drill.wait_with_output().unwrap().into(), 3, "aborted");
    assert!(!site.is_paused() && !site.dir().join("drills/undo.json").exists());
}

#[test]
#[ignore = "long: more drills"]
fn a_leftover_fault_and_an_aborted_drill_are_both_undone() {
    let site = Site::new();
    let mut drill = site.start_long_pause();
    drill.kill().and_then(|()| drill.wait()).unwrap();
    assert!(site.is_paused());

    // The failover after the pause takes longer than this.
    site.write_pause_plan("[abort]\ngap = \"1100ms\"\n");
    let drill = expect(&site.run(&["run", "pause.toml"]), 3, "aborted");
    assert!(drill["reasons"].to_string().contains("abort.gap"), "{drill}");
    assert!(read(site.dir(), "actions").starts_with("pause node-1\nresume node-1\n"));
    assert!(!site.is_paused());
}
