//! `quorate chaos`: results on standard output, progress on standard error.

pub mod args;
mod drills;
mod reports;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorate_chaos::drill::config::Config;
use quorate_chaos::drill::library::Library;
use quorate_chaos::group::run_member;

use crate::support::error::CliError;
use crate::support::options::GlobalArgs;
use crate::support::output::Output;

use args::{ChaosArgs, ChaosCommand, RunOptions};
use drills::Session;

const DEFAULT_CONFIG: &str = "chaos.toml";
const DEFAULT_LIBRARY: &str = "drills";

pub fn run(args: ChaosArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    if let ChaosCommand::Member { spec } = &args.command {
        return super::block_on(async { Ok(run_member(spec).await.map(|()| ExitCode::SUCCESS)?) });
    }
    let file = args.config.or_else(|| Path::new(DEFAULT_CONFIG).exists().then(|| DEFAULT_CONFIG.into()));
    let config = file.as_deref().map(Config::read).transpose().map_err(invalid)?.unwrap_or_default();
    let dir = args.library.or_else(|| config.library.clone()).unwrap_or_else(|| PathBuf::from(DEFAULT_LIBRARY));
    let library = Library::new(dir, config.signing_key.clone(), config.schedule.zone());
    let session = |options: &RunOptions| Session::new(&config, &library, options.secure, global, output);
    match args.command {
        ChaosCommand::Weekly { now, private, options } => session(&options)?.weekly(now, private, &options),
        ChaosCommand::Run { plans, short, installed, object_store, options } => {
            session(&options)?.with_object_store(object_store.as_deref())?.run(&plans, short, installed, &options)
        }
        ChaosCommand::Plans { name } => drills::list_plans(name.as_deref(), output),
        ChaosCommand::List => reports::list(&library, output),
        ChaosCommand::Show { report } => reports::show(&library, report, output),
        ChaosCommand::Note { report, handling, actions, author } => {
            reports::note(&library, report, handling, actions, author, output)
        }
        ChaosCommand::Verify { public_key, head } => reports::verify(&library, public_key, head, output),
        ChaosCommand::Member { .. } => unreachable!("a member starts before the configuration is read"),
    }
}

/// An invalid plan or configuration exits like a usage error.
fn invalid(error: quorate_chaos::Error) -> CliError {
    CliError::usage(error.to_string())
}
