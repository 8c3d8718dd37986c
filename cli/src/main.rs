//! The `quorate` binary: the data node, the observer, and every command-line tool.
//!
//! - [`commands`]: the command line, with one module for each command.
//! - [`dev`]: `quorate dev`, which runs a whole cluster on this machine.
//! - [`support`]: output, errors, connections and parsers that the commands share.

mod commands;
mod dev;
mod provision;
mod support;

use std::process::ExitCode;

use clap::Parser;

use commands::Cli;
use support::error::{self, print_stderr, Exit};
use support::output;

/// A node allocates for every message. With 1 000 idle partitions, the system allocator took 10 % of its CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // This comes first: a panic in any thread of a node must abort the whole process (protocol B3).
    quorate_host::wal::install_abort_hook();
    quorate_ops::parent_pipe::watch();
    disable_huge_pages();
    let code = match Cli::try_parse() {
        Ok(cli) => {
            let output = cli.global.printer();
            commands::run(cli, &output).unwrap_or_else(|error| error.report(&output))
        }
        Err(error) => error::report_clap_error(&error),
    };
    let Some(error) = output::write_error() else { return code };
    print_stderr(&format!("error: cannot write to standard output: {error}; the command itself was carried out"));
    if code == ExitCode::SUCCESS {
        Exit::Error.into()
    } else {
        code
    }
}

/// The allocator asks for 2 MiB pages, and the kernel zeroes a whole page when its first byte is touched. That took
/// half of a loaded node's CPU time. Child processes inherit the setting.
fn disable_huge_pages() {
    // Older kernels lack this switch, which only costs speed.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
