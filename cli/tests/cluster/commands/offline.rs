//! Configuration, addresses and completion: none of these needs a cluster.

use std::io::Write;
use std::process::Command;

use super::assert_fails;
use crate::common::{binary, quorate_offline, CommandOutput};

const SERVER: &str = r#"
cluster_id = "0123456789abcdef0123456789abcdef"
node_id = 1
name = "n1"
data_dir = "/tmp/n1"
observers = [{ id = 1, address = "o1.test:7101" }]
"#;

fn lint(environment: &[(&str, &str)]) -> CommandOutput {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(SERVER.as_bytes()).expect("writable");
    let mut command = Command::new(binary());
    command.args(["config", "lint", "server", "--config"]).arg(file.path()).envs(environment.iter().copied());
    command.output().expect("runs").into()
}

#[test]
fn kubernetes_variables_are_ignored_and_a_misspelled_key_is_refused() {
    let injected =
        ["SERVICE_HOST", "SERVICE_PORT", "PORT", "PORT_7301_TCP_ADDR", "OBSERVER_PORT", "SERVER_SERVICE_HOST"];
    let injected = injected.map(|name| format!("QUORATE_{name}"));
    lint(&injected.each_ref().map(|name| (name.as_str(), "10.96.0.7"))).ok();
    assert_fails(&lint(&[("QUORATE_DATADIR", "/data")]), 2, "QUORATE_DATA_DIR");
}

#[test]
fn an_invalid_address_is_refused_with_the_expected_form() {
    lint(&[("QUORATE_ADVERTISE", "n1.test:7301")]).ok();
    for address in ["0.0.0.0:7301", "n1.test", "n1.test:99999", "http://n1.test:7301"] {
        assert_fails(&lint(&[("QUORATE_ADVERTISE", address)]), 2, "expected host:port");
        assert_fails(&lint(&[("QUORATE_PEER_ADVERTISE", address)]), 2, "expected host:port");
        assert_fails(&quorate_offline(&["topic", "list", "--observers", address]), 2, "expected host:port");
    }
    assert_fails(&lint(&[("QUORATE_LISTEN", "n1.test")]), 2, "expected ip:port");
}

#[test]
fn completion_scripts_know_the_flags() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(quorate_offline(&["completion", shell]).ok().text().contains("if-not-exists"), "{shell}");
    }
}
