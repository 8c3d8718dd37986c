//! A private PostgreSQL server from Debian's package, reached through a Unix socket.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_chaos::cluster::process::{ProcessId, Signal};

use crate::common::{skip, until, CommandOutput};

/// The user and group `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

pub struct Postgres {
    programs: PathBuf,
    server: Child,
    folder: tempfile::TempDir,
}

impl Postgres {
    /// Skips the test if PostgreSQL is not installed.
    pub fn start() -> Option<Self> {
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let Some(programs) = versions.map(|v| v.path().join("bin")).filter(|bin| bin.join("initdb").exists()).max()
        else {
            skip("no PostgreSQL server in /usr/lib/postgresql; install the package postgresql");
            return None;
        };
        let folder = tempfile::tempdir().expect("a folder");
        let is_root = rustix::process::geteuid().is_root();
        if is_root {
            std::os::unix::fs::chown(folder.path(), Some(NOBODY), Some(NOBODY)).expect("root may");
        }
        let command = |program: &str| {
            let mut command = Command::new(programs.join(program));
            if is_root {
                command.uid(NOBODY).gid(NOBODY);
            }
            command.current_dir(folder.path()).args(["-D", "data"]);
            command
        };
        let options = ["--username=postgres", "--auth=trust", "--no-locale", "--no-sync"];
        CommandOutput::from(command("initdb").args(options).output().expect("initdb runs")).ok();
        let mut server = command("postgres");
        server.args(["-h", "", "-k"]).arg(folder.path()).stderr(Stdio::null());
        let postgres = Self { server: server.spawn().expect("postgres runs"), programs, folder };
        until("PostgreSQL accepts connections", || postgres.psql("SELECT 1").status.success().then_some(()));
        Some(postgres)
    }

    pub fn url(&self) -> String {
        format!("host={} user=postgres", Path::display(self.folder.path()))
    }

    /// Runs statements, and returns the rows as lines with `|` between the columns.
    #[track_caller]
    pub fn query(&self, sql: &str) -> String {
        self.psql(sql).ok().text()
    }

    /// The number of rows in `SELECT * FROM {rows}`.
    #[track_caller]
    pub fn count(&self, rows: &str) -> usize {
        self.query(&format!("SELECT count(*) FROM {rows}")).trim().parse().expect("a number")
    }

    fn psql(&self, sql: &str) -> CommandOutput {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args(["--no-psqlrc", "--no-align", "--tuples-only", "--command", sql, &self.url()]);
        psql.output().expect("psql runs").into()
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // SIGQUIT is PostgreSQL's immediate shutdown, which also ends its child processes.
        let _ = ProcessId(self.server.id()).signal(Signal::QUIT);
        let _ = self.server.wait();
    }
}
