//! Builds the packages from the binary under test, and installs them.

use std::process::Command;

use super::{deploy, has_programs, output, workspace};
use crate::common::{binary, skip};

#[test]
#[ignore = "long: builds and installs the packages, as root"]
fn the_installed_package_runs_a_secure_cluster() {
    let programs = ["dpkg-deb", "strip", "objdump", "systemd-analyze", "unshare", "setpriv", "ip", "curl"];
    if !has_programs(&programs) {
        return;
    }
    // The namespaces keep the files, the user and the processes away from this machine.
    let isolated = || {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command
    };
    if output(isolated().arg("true")).code() != 0 {
        return skip("cannot create namespaces; this needs root");
    }
    let out = tempfile::tempdir().expect("a folder");
    let mut build = Command::new(deploy("package/build"));
    build.env("BINARY", binary()).env("OUT", out.path()).env("LEVEL", "1");
    output(build.env("MAINTAINER", "R&D / Ops <ops@example.org>")).ok();
    let script = workspace().join("cli/tests/cluster/deploy/install.sh");
    output(isolated().arg(script).current_dir(&out).env_remove("QUORATE_OBSERVERS").env_remove("QUORATE_PROFILE")).ok();
}
