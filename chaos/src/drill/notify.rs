//! Makes results visible outside: a Prometheus text file and a webhook.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;

use super::files::replace;
use super::library::Contents;
use super::report::{Report, Verdict};
use crate::Error;

/// Writes the newest result of each plan for node_exporter's textfile collector.
///
/// # Errors
/// The file cannot be written.
pub fn write_metrics(path: &Path, library: &Contents) -> Result<(), Error> {
    let newest = |wanted: fn(&Report) -> bool| -> BTreeMap<&str, &Report> {
        library.reports.iter().filter(|report| wanted(report)).map(|report| (report.name.as_str(), report)).collect()
    };
    let (runs, passes) = (newest(|_| true), newest(|report| report.judgement.verdict == Verdict::Pass));
    let by_plan = |reports: &BTreeMap<&str, &Report>, value: fn(&Report) -> Option<f64>| -> Vec<(String, f64)> {
        reports.iter().filter_map(|(plan, report)| Some((format!("{{plan=\"{plan}\"}}"), value(report)?))).collect()
    };
    let started = |report: &Report| Some(report.started_at.as_second() as f64);
    let verdicts = runs.iter().flat_map(|(plan, report)| {
        let sample = |verdict| {
            (format!("{{plan=\"{plan}\",verdict=\"{verdict}\"}}"), f64::from(verdict == report.judgement.verdict))
        };
        Verdict::ALL.map(sample)
    });
    let total = |count: usize| vec![(String::new(), count as f64)];
    let families = [
        ("last_run_timestamp_seconds", "Start of the newest run.", by_plan(&runs, started)),
        ("last_pass_timestamp_seconds", "Start of the newest run that passed.", by_plan(&passes, started)),
        ("last_verdict", "1 for the verdict of the newest run, 0 for the others.", verdicts.collect()),
        ("last_gap_seconds", "Longest gap of the newest run.", by_plan(&runs, |run| Some(run.measured.gap_ms? / 1e3))),
        ("last_lost_records", "Records lost in the newest run.", by_plan(&runs, |run| Some(run.audit.lost as f64))),
        ("missed_weeks", "Past weeks in which the weekly job gave no result.", total(library.missed_weeks.len())),
        ("library_problems", "Changed or removed files in the report library.", total(library.problems.len())),
    ];
    let mut text = String::new();
    for (name, help, samples) in families {
        let _ = writeln!(text, "# HELP quorate_chaos_{name} {help}\n# TYPE quorate_chaos_{name} gauge");
        for (labels, value) in samples {
            let _ = writeln!(text, "quorate_chaos_{name}{labels} {value}");
        }
    }
    replace(path, text.as_bytes())
}

/// Posts a drill's result as JSON, with up to three attempts of 10 s each. The `text` field suits chat webhooks.
///
/// `curl` sends the request, so the host's CA certificates and proxy settings apply. The URL often holds a secret: it
/// is passed on standard input and appears in no error.
///
/// # Errors
/// `curl` is missing, or the receiver did not answer with success.
pub fn post_webhook(url: &str, report: &Report, page: &Path, library: &Contents) -> Result<(), Error> {
    let (verdict, reasons) = (report.judgement.verdict, &report.judgement.reasons);
    let text = format!("Quorate chaos drill {} ({}): {verdict}. {}", report.number, report.name, reasons.join("; "));
    let body = json!({
        "schema": "quorate.drill-notice.v1",
        "text": text.trim_end(),
        "number": report.number,
        "name": report.name,
        "verdict": verdict,
        "reasons": reasons,
        "gap_ms": report.measured.gap_ms,
        "audit": report.audit,
        "report": page.display().to_string(),
        "missed_weeks": library.missed_weeks,
        "public_key": library.public_key,
        "head": library.hashes.last(),
    });
    let post = || {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(body.to_string().as_bytes())?;
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail", "--globoff", "--max-time", "10", "--retry", "2"]);
        curl.args(["--config", "-", "--header", "Content-Type: application/json", "--data-binary"]);
        curl.arg(format!("@{}", file.path().display()));
        let mut curl = curl.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        writeln!(curl.stdin.take().expect("standard input is piped"), "url = \"{url}\"")?;
        curl.wait_with_output()
    };
    let output =
        post().map_err(|error| Error::new(format!("the webhook was not delivered: cannot run curl: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(Error::new(format!("the webhook was not delivered: {}", stderr.lines().last().unwrap_or_default())))
}
