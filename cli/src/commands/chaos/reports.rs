//! `quorate chaos list`, `show`, `note` and `verify`, and the terminal form of a report.

use std::process::ExitCode;

use jiff::Timestamp;
use quorate_chaos::drill::library::{Contents, Library, Note};
use quorate_chaos::drill::report::{format_ms, format_optional_ms, Report, Verdict};
use quorate_chaos::group::GroupAudit;
use quorate_chaos::kafka::KafkaAudit;
use serde_json::{json, Value};

use crate::support::error::{print_stderr, CliError, Exit};
use crate::support::output::{plural, wrap_line, Output};

pub fn list(library: &Library, output: &Output) -> Result<ExitCode, CliError> {
    let contents = read(library)?;
    if output.json {
        output.json(&json!({
            "schema": "quorate.chaos.list.v1",
            "drills": contents.reports.iter().map(|report| brief(report, library)).collect::<Vec<_>>(),
            "missed_weeks": contents.missed_weeks,
            "problems": contents.problems,
        }));
    } else {
        table(&contents.reports, library, output);
        let missed: Vec<String> = contents.missed_weeks.iter().map(ToString::to_string).collect();
        let missed = if missed.is_empty() { "none".to_owned() } else { missed.join(", ") };
        output.line(&wrap_line(&format!("missed weeks: {missed}")));
    }
    Ok(warn_of(&contents.problems))
}

pub fn show(library: &Library, number: Option<u64>, output: &Output) -> Result<ExitCode, CliError> {
    let contents = read(library)?;
    let Some(report) = contents.reports.iter().rfind(|report| number.is_none_or(|number| report.number == number))
    else {
        if !contents.problems.is_empty() {
            return Ok(warn_of(&contents.problems));
        }
        return Err(CliError::error("there is no such report; `quorate chaos list` shows the numbers"));
    };
    let notes: Vec<&Note> = contents.notes_of(report.number).collect();
    if output.json {
        let mut document = json!(report);
        document["notes"] = json!(notes);
        output.json(&document);
        return Ok(warn_of(&contents.problems));
    }
    summary(report, library, output);
    let started = report.started_at.strftime("%F %T UTC");
    output.paragraph("run", &format!("{started}, seed {}, version {}", report.seed, report.version));
    for fault in &report.faults {
        output.paragraph(
            "fault",
            &format!("{} at {}: {}", fault.what, format_ms(fault.injected_at_ms), fault.evidence.join("; ")),
        );
    }
    for objective in &report.judgement.objectives {
        let (value, limit) = (objective.format(objective.value), objective.format(Some(objective.limit)));
        let label = if objective.met { "met" } else { "missed" };
        output.paragraph(label, &format!("{}: {value} (limit {limit})", objective.name));
    }
    for check in &report.checks {
        output.paragraph(if check.passed { "passed" } else { "failed" }, &format!("{}: {}", check.name, check.detail));
    }
    notes.into_iter().flat_map(Note::lines).for_each(|line| output.paragraph("note", &line));
    Ok(warn_of(&contents.problems))
}

pub fn note(
    library: &Library,
    report: u64,
    handling: Option<String>,
    actions: Vec<String>,
    author: Option<String>,
    output: &Output,
) -> Result<ExitCode, CliError> {
    read(library)?;
    let author = author.or_else(|| std::env::var("USER").ok()).unwrap_or_else(|| "unknown".to_owned());
    let note = Note { report, at: Timestamp::now(), author, handling, actions };
    library.add_note(note.clone())?;
    if output.json {
        output.json(&json!({ "schema": "quorate.chaos.note.v1", "note": note }));
    } else {
        output.line(&format!("note added to report {report}"));
    }
    Ok(Exit::Ok.into())
}

pub fn verify(
    library: &Library,
    public_key: Option<String>,
    head: Option<String>,
    output: &Output,
) -> Result<ExitCode, CliError> {
    let mut contents = library.read()?;
    if contents.hashes.is_empty() && contents.problems.is_empty() {
        contents.problems.push(format!("{} holds no reports", library.dir().display()));
    }
    if public_key.as_ref().is_some_and(|key| !key.eq_ignore_ascii_case(&contents.public_key)) {
        contents.problems.push("the library is not signed with the given public key".to_owned());
    }
    if head.is_some_and(|head| !contents.hashes.contains(&head.to_ascii_lowercase())) {
        contents.problems.push("the chain does not contain the given head: it was rolled back or replaced".to_owned());
    }
    let Contents { reports, notes, hashes, problems, .. } = &contents;
    if output.json {
        output.json(&json!({
            "schema": "quorate.chaos.verify.v1",
            "intact": problems.is_empty(),
            "reports": reports.len(),
            "notes": notes.len(),
            "public_key": contents.public_key,
            "head": hashes.last(),
            "problems": problems,
        }));
    } else if problems.is_empty() {
        let counts = format!("{}, {}", plural(reports.len(), "report"), plural(notes.len(), "note"));
        output.line(&format!("intact: {counts}; all verdicts were recomputed"));
        output.line(&format!("public key  {}", contents.public_key));
        output.line(&format!("head        {}", hashes.last().map_or("", String::as_str)));
        if public_key.is_none() {
            output.note("The key was taken from the library. Pass --public-key to require a known key.");
        }
    }
    Ok(warn_of(problems))
}

fn read(library: &Library) -> Result<Contents, CliError> {
    if !library.dir().is_dir() {
        let dir = library.dir().display();
        return Err(CliError::error(format!("there is no library in {dir}; run a drill first, or pass --library")));
    }
    Ok(library.read()?)
}

/// Prints what is wrong with the library, and returns the exit code that goes with it.
fn warn_of(problems: &[String]) -> ExitCode {
    problems.iter().for_each(|problem| print_stderr(&wrap_line(&format!("error: {problem}"))));
    if problems.is_empty() { Exit::Ok } else { Exit::VerificationFailed }.into()
}

/// One element of the `drills` array in JSON output.
pub fn brief(report: &Report, library: &Library) -> Value {
    json!({
        "number": report.number,
        "name": report.name,
        "verdict": report.judgement.verdict,
        "reasons": report.judgement.reasons,
        "started_at": report.started_at,
        "seed": report.seed,
        "secure": report.secure,
        "gap_ms": report.measured.gap_ms,
        "takeover_ms": report.measured.takeover_ms,
        "unmoved_pause_ms": report.measured.unmoved_pause_ms,
        "effect_gap_ms": report.measured.effect_gap_ms,
        "kafka_gap_ms": report.measured.kafka_gap_ms,
        "audit": report.audit,
        "group_audit": report.group_audit,
        "kafka_audit": report.kafka_audit,
        "report": library.path_of(report, "html").display().to_string(),
        "report_json": library.path_of(report, "json").display().to_string(),
    })
}

pub fn summary(report: &Report, library: &Library, output: &Output) {
    output.line(&format!("{}: {}", report.name, report.judgement.verdict.to_string().to_uppercase()));
    report.judgement.reasons.iter().for_each(|reason| output.paragraph("because", reason));
    if report.skipped.is_none() {
        let (audit, measured) = (&report.audit, &report.measured);
        let mut records = format!(
            "{} sent, {} acknowledged; {} lost, {} duplicate, {} reordered, {} phantom",
            audit.sent, audit.acknowledged, audit.lost, audit.duplicate, audit.reordered, audit.phantom
        );
        if audit.unconfirmed > 0 {
            records += &format!("; {} not read back", audit.unconfirmed);
        }
        output.paragraph("records", &records);
        let [gap, redundancy] = [measured.gap_ms, measured.redundancy_ms].map(format_optional_ms);
        let zero = plural(measured.zero_ack_seconds, "zero-ack second");
        output.paragraph("times", &format!("longest gap {gap}, {zero}, redundant after {redundancy}"));
        if let Some(GroupAudit { delivered, redelivered, unprocessed, .. }) = report.group_audit {
            let times = [measured.takeover_ms, measured.unmoved_pause_ms, measured.effect_gap_ms];
            let [takeover, pause, effect] = times.map(format_optional_ms);
            output.paragraph(
                "group",
                &format!("{delivered} delivered, {redelivered} of them again; {unprocessed} unprocessed"),
            );
            output
                .paragraph("", &format!("takeover {takeover}, unmoved partitions paused {pause}, effect gap {effect}"));
        }
        if let Some(KafkaAudit { log, group, redelivered, .. }) = &report.kafka_audit {
            let records = format!(
                "{} sent, {} acknowledged; {} lost, {} duplicate, {} reordered",
                log.sent, log.acknowledged, log.lost, log.duplicate, log.reordered
            );
            output.paragraph("kafka", &records);
            let gap = format_optional_ms(measured.kafka_gap_ms);
            output.paragraph("", &format!("{} consumed, {redelivered} again; longest gap {gap}", group.read));
        }
    }
    output.line(&format!("  report   {}", library.path_of(report, "html").display()));
}

pub fn table(reports: &[Report], library: &Library, output: &Output) {
    let row = |report: &Report| {
        vec![
            report.number.to_string(),
            report.started_at.strftime("%F %R").to_string(),
            report.name.clone(),
            report.judgement.verdict.to_string(),
            format_optional_ms(report.measured.gap_ms),
            if report.skipped.is_some() { "-".to_owned() } else { report.audit.lost.to_string() },
        ]
    };
    output.table(
        &["no", "started (utc)", "plan", "verdict", "gap", "lost"],
        reports.iter().map(row).collect(),
        &[0, 4, 5],
    );
    let count = |verdict| reports.iter().filter(|report| report.judgement.verdict == verdict).count();
    output.line(&Verdict::ALL.map(|verdict| format!("{} {verdict}", count(verdict))).join(", "));
    output.line(&format!("index: {}", library.index_path().display()));
}
