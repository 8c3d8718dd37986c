//! `quorate chaos weekly`, `run` and `plans`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use quorate_chaos::cluster::store::StoreLocation;
use quorate_chaos::drill::config::Config;
use quorate_chaos::drill::library::Library;
use quorate_chaos::drill::notify::{post_webhook, write_metrics};
use quorate_chaos::drill::plan::{builtin, ClusterKind, Plan, Requirement};
use quorate_chaos::drill::report::{Report, Skip, SkipCause, Verdict};
use quorate_chaos::drill::run::{reserved_time, NotStarted, Runner};
use serde_json::json;

use super::args::RunOptions;
use super::{invalid, reports};
use crate::support::connect::access;
use crate::support::error::{print_stderr, CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{wrap_line, Output};
use crate::support::signals::Signals;

/// Everything that running drills needs.
pub struct Session<'a> {
    config: &'a Config,
    library: &'a Library,
    output: &'a Output,
    installed: quorate_chaos::cluster::ClusterAccess,
    binary: PathBuf,
    /// Whether private clusters use TLS and ACLs.
    secure: bool,
    object_store: StoreLocation,
    interrupt: Arc<AtomicBool>,
    /// Runs the task that listens for signals.
    _signals: tokio::runtime::Runtime,
}

impl<'a> Session<'a> {
    pub fn new(
        config: &'a Config,
        library: &'a Library,
        secure: bool,
        global: &GlobalArgs,
        output: &'a Output,
    ) -> Result<Self, CliError> {
        let failed = |error: std::io::Error| CliError::error(format!("cannot start: {error}"));
        let signals =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(failed)?;
        let (mut listener, interrupt) = (signals.block_on(async { Signals::install() })?, Arc::<AtomicBool>::default());
        let (flag, for_task) = (Arc::clone(&interrupt), output.clone());
        signals.spawn(async move {
            listener.recv().await;
            flag.store(true, Ordering::Relaxed);
            for_task.note("interrupted: undoing any active fault");
        });
        // The file's observers belong with its commands, so they take precedence over the environment.
        let mut installed = access(global)?;
        if !config.observers.is_empty() && !global.connection.is_explicit() {
            installed.profile.observers.clone_from(&config.observers);
        }
        let binary = std::env::current_exe().map_err(failed)?;
        let object_store = StoreLocation::default();
        Ok(Self { config, library, output, installed, binary, secure, object_store, interrupt, _signals: signals })
    }

    pub fn with_object_store(self, url: Option<&str>) -> Result<Self, CliError> {
        let object_store = StoreLocation::parse(url).map_err(invalid)?;
        if object_store.is_s3() && !object_store.has_proxy() {
            let error = CliError::usage("--object-store needs ?endpoint=http://HOST:PORT");
            return Err(error.with_hint("a drill injects its faults with a proxy, which does not support TLS"));
        }
        Ok(Self { object_store, ..self })
    }

    pub fn weekly(&self, now: bool, private: bool, options: &RunOptions) -> Result<ExitCode, CliError> {
        let seed = options.seed.unwrap_or_else(fresh_seed);
        let cluster = if private { ClusterKind::Private } else { ClusterKind::Installed };
        let plan = self.config.weekly_plan(seed, cluster).map_err(invalid)?;
        self.check_secure_flag(&plan)?;
        let schedule = &self.config.schedule;
        // The moment is not derived from the seed: the printed seed must not announce it.
        let draw = || schedule.draw(Timestamp::now(), reserved_time(&plan), &mut rand::rng()).map_err(invalid);
        let start = if now { Some(Timestamp::now()) } else { draw()? };
        let blacked_out = Skip { cause: SkipCause::Blackout, reason: "blackouts cover the whole window".to_owned() };
        let wait = start.filter(|_| !now).map(|at| at.to_zoned(schedule.zone()).strftime("%a %F %T %Z").to_string());
        if options.dry_run {
            let skip = start.is_none().then_some(blacked_out);
            let first = wait.map(|at| format!("wait for a random moment in the window, such as {at}"));
            return self.dry_run(&[(plan, seed)], first, skip);
        }
        self.library.prepare()?;
        if let (Some(start), Some(at)) = (start, wait) {
            // The window may be hours away, and a fault must not stay active until then. The drill tries again.
            if let Err(error) = self.with_runner(|runner| runner.undo_leftovers()) {
                print_stderr(&wrap_line(&format!("warning: {error}")));
            }
            self.output.note(&format!("waiting until {at}"));
            while Timestamp::now() < start {
                if self.interrupt.load(Ordering::Relaxed) {
                    return Err(CliError::error("interrupted while waiting for the window; no fault was injected"));
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
        self.execute(&[(plan, seed)], start.is_none().then_some(&blacked_out))
    }

    pub fn run(
        &self,
        names: &[String],
        short: bool,
        installed: bool,
        options: &RunOptions,
    ) -> Result<ExitCode, CliError> {
        let mut drills = Vec::new();
        for name in names {
            for plan in resolve(name)? {
                let plan = if installed { plan.installed().map_err(invalid)? } else { plan };
                self.check_secure_flag(&plan)?;
                let seed = options.seed.or(plan.seed).unwrap_or_else(fresh_seed);
                self.with_runner(|runner| runner.validate(&plan, seed)).map_err(invalid)?;
                drills.push((if short { plan.shortened() } else { plan }, seed));
            }
        }
        if options.dry_run {
            return self.dry_run(&drills, None, None);
        }
        self.library.prepare()?;
        self.execute(&drills, None)
    }

    fn check_secure_flag(&self, plan: &Plan) -> Result<(), CliError> {
        if self.secure && plan.cluster == ClusterKind::Installed {
            let error = CliError::usage("--secure applies only to a private cluster");
            return Err(error.with_hint("for an installed cluster with TLS, use --profile"));
        }
        Ok(())
    }

    fn with_runner<T>(&self, action: impl FnOnce(&Runner<'_>) -> T) -> T {
        let output = self.output;
        action(&Runner {
            config: self.config,
            installed: &self.installed,
            library: self.library.dir(),
            binary: &self.binary,
            secure: self.secure,
            object_store: &self.object_store,
            interrupt: &self.interrupt,
            progress: &|line| output.note(&wrap_line(&format!("  {line}"))),
        })
    }

    fn dry_run(&self, drills: &[(Plan, u64)], wait: Option<String>, skip: Option<Skip>) -> Result<ExitCode, CliError> {
        let (mut exit, mut documents) = (Exit::Ok, Vec::new());
        for (plan, seed) in drills {
            let check = || self.with_runner(|runner| runner.dry_run(plan, *seed, wait.is_none()));
            let (steps, skipped) = match skip.clone().map_or_else(check, |skip| Err(skip.into())) {
                Ok(steps) => (wait.iter().cloned().chain(steps).collect(), None),
                Err(NotStarted::Skipped(skip)) => (Vec::new(), Some(skip)),
                Err(NotStarted::Invalid(error)) => return Err(invalid(error)),
            };
            exit = worse(exit, skipped.as_ref().map_or(Exit::Ok, exit_of_skip));
            if !self.output.json {
                self.output.line(&format!("{} (dry run), seed {seed}, on {}:", plan.name, self.place(plan)));
                steps.iter().for_each(|step| self.output.line(&format!("  {step}")));
                skipped.iter().for_each(|skip| self.output.item(&format!("would be skipped: {}", skip.reason)));
            }
            documents.push(json!({ "name": plan.name, "seed": seed, "steps": steps, "skipped": skipped }));
        }
        if self.output.json {
            self.output.json(&json!({ "schema": "quorate.chaos.dry-run.v1", "dry_run": true, "drills": documents }));
        }
        Ok(exit.into())
    }

    fn place(&self, plan: &Plan) -> String {
        match plan.cluster {
            ClusterKind::Private if self.secure => "a secure private cluster".to_owned(),
            ClusterKind::Private => "a private cluster".to_owned(),
            ClusterKind::Installed => self.installed.profile.observers.join(","),
        }
    }

    /// Runs the drills in order. With `skip`, it records them as skipped instead.
    fn execute(&self, drills: &[(Plan, u64)], skip: Option<&Skip>) -> Result<ExitCode, CliError> {
        let (mut exit, mut finished) = (Exit::Ok, Vec::new());
        for (plan, seed) in drills {
            if self.interrupt.load(Ordering::Relaxed) {
                exit = worse(exit, Exit::OutcomeUnknown);
                break;
            }
            self.output.note(&format!("{}: seed {seed}, on {}", plan.name, self.place(plan)));
            let mut report = match skip {
                Some(skip) => Report::skipped(plan, *seed, &self.config.schedule.zone(), skip.clone()),
                None => self.with_runner(|runner| runner.run(plan, *seed)).map_err(invalid)?,
            };
            let verdict = report.judgement.verdict;
            let stored = self.library.add(&mut report);
            stored.map_err(|error| {
                CliError::from(error).with_hint(&format!("The report was not stored. Verdict: {verdict}."))
            })?;
            exit = worse(worse(exit, exit_of(&report)), self.notify(&report));
            if !self.output.json {
                reports::summary(&report, self.library, self.output);
            }
            finished.push(report);
        }
        if self.output.json {
            let drills: Vec<_> = finished.iter().map(|report| reports::brief(report, self.library)).collect();
            self.output.json(&json!({ "schema": "quorate.chaos.run.v1", "drills": drills }));
        } else if finished.len() > 1 {
            self.output.line("");
            reports::table(&finished, self.library, self.output);
        }
        Ok(exit.into())
    }

    /// Updates the metrics file and calls the webhook. A result that could not be announced is an error.
    fn notify(&self, report: &Report) -> Exit {
        let results = match self.library.read() {
            Ok(contents) => {
                let metrics = self.config.metrics_file.clone().unwrap_or_else(|| self.library.dir().join("chaos.prom"));
                let page = self.library.path_of(report, "html");
                let webhook = self.config.webhook.iter().map(|url| post_webhook(url, report, &page, &contents));
                std::iter::once(write_metrics(&metrics, &contents)).chain(webhook).collect()
            }
            Err(error) => vec![Err(error)],
        };
        results.into_iter().filter_map(Result::err).fold(Exit::Ok, |_, error| {
            print_stderr(&format!("error: {error}"));
            Exit::Error
        })
    }
}

/// Small enough to be exact in any JSON reader.
fn fresh_seed() -> u64 {
    rand::random::<u32>().into()
}

fn resolve(name: &str) -> Result<Vec<Plan>, CliError> {
    let plans: Vec<Plan> = builtin().map(|(plan, _)| plan).filter(|plan| name == "all" || plan.name == name).collect();
    if !plans.is_empty() {
        return Ok(plans);
    }
    if !name.ends_with(".toml") && !Path::new(name).is_file() {
        return Err(unknown_plan(name));
    }
    Ok(vec![Plan::read(Path::new(name)).map_err(invalid)?])
}

fn unknown_plan(name: &str) -> CliError {
    CliError::usage(format!("there is no plan `{name}`; `quorate chaos plans` lists the built-in ones"))
}

fn exit_of(report: &Report) -> Exit {
    match report.judgement.verdict {
        Verdict::Pass => Exit::Ok,
        Verdict::Fail if report.broken_guarantees().is_empty() => Exit::ObjectiveMissed,
        Verdict::Fail => Exit::VerificationFailed,
        Verdict::NotExercised | Verdict::Aborted | Verdict::Skipped => {
            report.skipped.as_ref().map_or(Exit::OutcomeUnknown, exit_of_skip)
        }
    }
}

fn exit_of_skip(skip: &Skip) -> Exit {
    if skip.cause == SkipCause::Unhealthy {
        Exit::Unhealthy
    } else {
        Exit::OutcomeUnknown
    }
}

/// The more severe exit code. Among the codes that drills use, a higher one is more severe.
fn worse(a: Exit, b: Exit) -> Exit {
    std::cmp::max_by_key(a, b, |exit| *exit as u8)
}

pub fn list_plans(name: Option<&str>, output: &Output) -> Result<ExitCode, CliError> {
    let needs_root = |plan: &Plan| plan.requires(Requirement::Networks) || plan.requires(Requirement::Volumes);
    let plans: Vec<(Plan, &str)> = builtin().filter(|(plan, _)| name.is_none_or(|name| plan.name == name)).collect();
    if plans.is_empty() {
        return Err(unknown_plan(name.unwrap_or_default()));
    }
    if output.json {
        let describe = |(plan, text): &(Plan, &str)| {
            let Plan { name, description, .. } = plan;
            json!({
                "name": name, "description": description, "needs_root": needs_root(plan), "toml": text,
            })
        };
        output.json(
            &json!({ "schema": "quorate.chaos.plans.v1", "plans": plans.iter().map(describe).collect::<Vec<_>>() }),
        );
    } else if name.is_some() {
        output.line(plans[0].1.trim_end());
    } else {
        let row = |(plan, _): &(Plan, &str)| {
            vec![
                plan.name.clone(),
                if needs_root(plan) {
                    "root"
                } else if plan.load.kafka {
                    "kcat"
                } else {
                    "-"
                }
                .to_owned(),
                plan.description.clone(),
            ]
        };
        output.table(&["plan", "needs", "description"], plans.iter().map(row).collect(), &[]);
    }
    Ok(Exit::Ok.into())
}
