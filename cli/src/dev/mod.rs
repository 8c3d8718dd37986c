//! `quorate dev`: runs a whole cluster on this machine as separate processes, until Ctrl-C.
//!
//! `setup` and `certificates` prepare the directory, `processes` runs the nodes, `ready` waits until they serve, and
//! `banner` prints the result. `object_store` configures and checks the store of tiered topics.

mod args;
mod banner;
mod certificates;
mod object_store;
mod processes;
mod ready;
mod setup;

use std::cell::Cell;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::support::error::{CliError, Exit};
use crate::support::output::Output;
use crate::support::signals::Signals;

pub use args::DevArgs;
use processes::Processes;
use setup::Setup;

/// A cold start takes about 2 s, but much longer on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(90);

pub async fn run(args: &DevArgs, output: &Output) -> Result<ExitCode, CliError> {
    let started = Instant::now();
    let setup = &Setup::prepare(args)?;
    let mut signals = Signals::install()?;
    let mut processes = Processes::start(setup, args.restart_observers.0)?;
    let expected_nodes = Cell::new(setup.ports.nodes);
    let ready = tokio::select! {
        biased;
        () = signals.recv() => {
            processes.stop(&mut signals).await;
            return Ok(Exit::Ok.into());
        }
        failed = processes.first_exit(&expected_nodes, output) => Err(failed),
        ready = tokio::time::timeout(START_TIMEOUT, ready::wait(setup, &expected_nodes, output)) => match ready {
            Ok(ready) => ready,
            Err(_) => Err(CliError::error(format!("not ready after {START_TIMEOUT:?}; see {}", setup.logs()))),
        },
    };
    let state = match ready {
        Ok(state) => state,
        Err(failed) => {
            processes.stop(&mut signals).await;
            return Err(failed);
        }
    };
    banner::show(setup, &state, started.elapsed(), output);
    if let Some(url) = &setup.object_store {
        tokio::spawn(object_store::warn_if_unusable(url.clone()));
    }
    tokio::select! {
        biased;
        () = signals.recv() => {}
        () = processes.watch(output) => {}
    }
    output.note("stopping (press Ctrl-C again to kill)");
    processes.stop(&mut signals).await;
    Ok(Exit::Ok.into())
}
