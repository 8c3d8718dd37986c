//! `bench all`: every benchmark in turn, and one HTML page with the results.
//!
//! - `plan`: the benchmarks and their parameters.
//! - `thresholds`: compares the results with what an order bus requires.
//! - `page`, `chart` and `style.css`: the page.

mod chart;
mod page;
mod plan;
mod thresholds;

use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;
pub use thresholds::{Outcome, Threshold};
use tokio::time::{timeout_at, Instant};

use super::report::Report;
use super::target::{ProgressFn, Target};
use crate::Error;

/// A benchmark that has not finished by then is cancelled, and the later ones are skipped. It leaves 10 s of the ten
/// minutes to stop the cluster.
const TIME_LIMIT: Duration = Duration::from_secs(590);

/// The results of all benchmarks.
#[derive(Clone, Debug, Serialize)]
pub struct Suite {
    /// Version of the JSON format.
    pub schema: &'static str,
    /// When the first benchmark started.
    pub started_at: Timestamp,
    /// How long all of them took.
    pub seconds: u64,
    /// The benchmarks were too short for meaningful figures.
    pub quick: bool,
    /// The benchmarks, in the order in which they ran.
    pub runs: Vec<Run>,
    /// The requirements of an order bus, and whether these results meet them.
    pub thresholds: Vec<Threshold>,
}

/// One benchmark of a [`Suite`].
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    /// Its name, which is also that of its JSON file.
    pub name: String,
    /// Its result.
    #[serde(flatten)]
    pub result: RunResult,
}

/// How a [`Run`] ended.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RunResult {
    /// It finished.
    Report(Box<Report>),
    /// It was left out for this reason.
    Skipped(&'static str),
    /// It could not run.
    Error(String),
}

/// Runs every benchmark, each on a new cluster if `target` is private. No fault is injected into a running cluster.
/// `note` receives a line for each result and for each topic that is deleted or kept.
pub async fn suite(target: &Target, quick: bool, progress: ProgressFn<'_>, note: ProgressFn<'_>) -> Suite {
    let (started_at, started) = (Timestamp::now(), Instant::now());
    let mut runs = Vec::new();
    for (name, benchmark) in plan::benchmarks(quick) {
        let progress = |text: &str| progress(&format!("{name}: {text}"));
        let result = if benchmark.injects_faults() && matches!(target, Target::Running(_)) {
            RunResult::Skipped("it would disrupt a running cluster")
        } else if started.elapsed() >= TIME_LIMIT {
            RunResult::Skipped("the ten minutes were over")
        } else {
            let run = benchmark.run(target.clone(), std::future::pending(), &progress);
            match timeout_at(started + TIME_LIMIT, run).await {
                Ok(Ok(report)) => RunResult::Report(Box::new(report)),
                Ok(Err(error)) => RunResult::Error(error.to_string()),
                Err(_) => RunResult::Error("cancelled, because the ten minutes were over".to_owned()),
            }
        };
        let run = Run { name, result };
        note(&format!("[{:>3} s] {}", started.elapsed().as_secs(), run.summary()));
        target.clean_up(run.report(), note).await;
        runs.push(run);
    }
    let (thresholds, seconds) = (thresholds::evaluate(&runs), started.elapsed().as_secs());
    Suite { schema: "quorate.bench-suite.v1", started_at, seconds, quick, runs, thresholds }
}

impl Run {
    /// Its report, if it finished.
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        match &self.result {
            RunResult::Report(report) => Some(report),
            _ => None,
        }
    }

    /// Its result in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        match &self.result {
            RunResult::Report(report) => format!("{}: {}", self.name, report.outcome()),
            RunResult::Skipped(reason) => format!("{}: skipped, because {reason}", self.name),
            RunResult::Error(error) => format!("{}: failed: {error}", self.name),
        }
    }
}

impl Suite {
    /// The benchmarks that finished, each with its name.
    pub fn reports(&self) -> impl Iterator<Item = (&str, &Report)> {
        self.runs.iter().filter_map(|run| Some((run.name.as_str(), run.report()?)))
    }

    /// Writes `index.html` and a JSON file for each report into `directory`. Returns the path of the page.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write(&self, directory: &Path) -> Result<PathBuf, Error> {
        let write = |name: &str, text: String| {
            let path = directory.join(name);
            std::fs::write(&path, text).map_err(|e| Error::file("write", &path, &e)).map(|()| path)
        };
        for (name, report) in self.reports() {
            write(&format!("{name}.json"), serde_json::to_string(report).expect("a report has string keys only"))?;
        }
        write("index.html", page::render(self))
    }
}
