//! The files in `deploy/`: `monitoring` has the alerts and the dashboard, `package` the tarball and the Debian package,
//! and `containers` the compose file and the Helm chart. `crates` checks the packages for crates.io.

mod containers;
mod crates;
mod monitoring;
mod package;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_testing::has_programs;

use crate::common::CommandOutput;

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
}

fn deploy(path: &str) -> PathBuf {
    workspace().join("deploy").join(path)
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn output(command: &mut Command) -> CommandOutput {
    command.stdin(Stdio::null()).output().unwrap_or_else(|e| panic!("{command:?}: {e}")).into()
}
