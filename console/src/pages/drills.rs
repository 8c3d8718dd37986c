//! The report library of the chaos job, from the folder `console_drill_reports`.

use std::time::Duration;

use axum::http::header::CONTENT_SECURITY_POLICY;
use axum::response::{Html, IntoResponse, Response};
use jiff::tz::TimeZone;
use maud::{html, Markup};
use quorate_chaos::drill::library::{Contents, Library};
use quorate_chaos::drill::report::{Report, Verdict};
use quorate_client::{Reason, Refusal};

use crate::params::invalid;
use crate::view::format::{self, plural};
use crate::view::{widgets, Page, Tone};
use crate::visit::Visit;

/// A report has inline styles. The sandbox keeps it from running a script or acting as the console's origin.
const REPORT_POLICY: &str = "sandbox; default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";

/// Reads the library, if there is one, on a thread for blocking calls.
async fn with_library<T: Send + 'static>(
    visit: &Visit,
    read: impl FnOnce(&Library, Contents) -> Result<T, String> + Send + 'static,
) -> Result<Option<T>, Refusal> {
    // The cluster does not guard these files. This call fails without `describe` on the cluster.
    visit.reader().list_nodes().await?;
    let Some(folder) = visit.console.config.drill_reports.clone() else { return Ok(None) };
    let task = tokio::task::spawn_blocking(move || {
        let library = Library::new(folder, None, TimeZone::system());
        read(&library, library.read().map_err(|error| error.to_string())?)
    });
    let found = task.await.unwrap_or_else(|error| Err(error.to_string()));
    found.map(Some).map_err(|why| Refusal::new(Reason::Unreachable, why, "", "check `console_drill_reports`"))
}

pub async fn list(visit: Visit) -> Result<Page, Refusal> {
    let content = match with_library(&visit, |_, contents| Ok(contents)).await? {
        Some(contents) => library(&visit, contents),
        None => {
            let text = "Set `console_drill_reports` on this observer to the folder of the chaos job's reports.";
            html! { section.card { (widgets::empty(text)) } }
        }
    };
    Ok(Page::new("Drill reports", content))
}

fn library(visit: &Visit, mut contents: Contents) -> Markup {
    contents.reports.reverse();
    let (shown, pager) = widgets::paged(visit, &contents.reports);
    let rows = shown.iter().map(|report| row(report, &contents));
    let headings = ["Report", "Verdict", "Started", "#Duration", "#Faults", "Reasons and notes"];
    html! {
        @for problem in &contents.problems {
            (widgets::notice(Tone::Bad, &format!("The library is not intact: {problem}")))
        }
        @if let Some(last) = contents.missed_weeks.last() {
            @let weeks = plural(contents.missed_weeks.len() as u64, "week");
            @let text = format!("The weekly drill has no result for {weeks}, last for the week of {last}.");
            (widgets::notice(Tone::Warn, &text))
        }
        section.card { (widgets::table(&headings, rows, "No drill has written a report to the folder yet.")) (pager) }
        @if !contents.reports.is_empty() && contents.problems.is_empty() {
            p.muted { "The listed reports are signed with the key " code { (contents.public_key) } }
        }
    }
}

fn row(report: &Report, contents: &Contents) -> Markup {
    let tone = match report.judgement.verdict {
        Verdict::Pass => Tone::Good,
        Verdict::Fail => Tone::Bad,
        Verdict::NotExercised | Verdict::Aborted | Verdict::Skipped => Tone::Warn,
    };
    html! {
        tr {
            td.nowrap { a href={ "/drills/" (report.number) } { strong { (report.number) " · " (report.name) } } }
            td { (widgets::badge(tone, &format::words(&report.judgement.verdict.to_string()))) }
            td.nowrap { (format::time(report.started_at.as_microsecond())) }
            td.number { (format::age(Duration::try_from_secs_f64(report.duration_ms / 1e3).ok())) }
            td.number { (report.faults.len()) }
            td {
                @for reason in &report.judgement.reasons { div { (reason) } }
                @for line in contents.notes_of(report.number).flat_map(|note| note.lines()) { div.muted { (line) } }
            }
        }
    }
}

/// Serves the signed page of one report, if it is intact.
pub async fn report(visit: Visit) -> Response {
    let number = visit.params.number::<u64>("number").ok();
    let read = move |library: &Library, contents: Contents| {
        let report = contents.reports.iter().find(|report| Some(report.number) == number);
        // The list has a report whose data is intact, even if its page is not.
        let intact = report.filter(|report| !contents.problems.iter().any(|text| text.contains(&report.file_stem())));
        let page = intact.map(|report| std::fs::read(library.path_of(report, "html")));
        page.transpose().map_err(|error| error.to_string())
    };
    match with_library(&visit, read).await.map(Option::flatten) {
        Ok(Some(page)) => ([(CONTENT_SECURITY_POLICY, REPORT_POLICY)], Html(page)).into_response(),
        Ok(None) => {
            visit.respond(Err(invalid("there is no intact report with this number", "see the list of reports")))
        }
        Err(refusal) => visit.respond(Err(refusal)),
    }
}
