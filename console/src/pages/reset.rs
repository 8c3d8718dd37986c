//! Resets a group's offsets in two steps: a preview, and the execution of exactly that plan.

use maud::{html, Markup};
use quorate_client::admin::{GroupDescription, GroupResetReport, ResetTarget};
use quorate_client::{Offset, Refusal, StartAt};

use crate::params::invalid;
use crate::view::format::{self, count, plural, NONE};
use crate::view::{widgets, Page, Tone};
use crate::visit::Visit;

pub fn form(visit: &Visit, group: &GroupDescription) -> Markup {
    let topics: Vec<_> = group.topics.iter().map(|topic| (topic.topic.as_str(), format::topic(&topic.topic))).collect();
    let targets = [("earliest", "The earliest record"), ("latest", "The end"), ("time", "A time")];
    let fields = html! {
        label { "Topic" (widgets::select("topic", &topics, "")) }
        label { "Move to" (widgets::select("to", &targets, "")) }
        label { "Time, if you chose one" input name="time" placeholder="15m, or 2026-01-31T09:30:00Z"; }
        button.primary { "Preview" }
    };
    widgets::form(visit, &format!("/groups/{}/reset-preview", group.name), None, &fields)
}

async fn reset(visit: &Visit, plan: Option<&str>) -> Result<GroupResetReport, Refusal> {
    let params = &visit.params;
    let target = match params.text("to") {
        "earliest" => ResetTarget::new(StartAt::Earliest),
        "latest" => ResetTarget::new(StartAt::Latest),
        "time" => ResetTarget::new(StartAt::Time(params.time("time")?)).label(params.text("time").trim()),
        _ => return Err(invalid("the form names no position", "reload the page")),
    };
    let admin = visit.client().admin();
    match plan {
        Some(token) => admin.reset_group(params.text("group"), params.text("topic"), &target, token).await,
        None => admin.plan_group_reset(params.text("group"), params.text("topic"), &target).await,
    }
}

/// The numbers of redelivered and of skipped records.
fn totals(report: &GroupResetReport) -> (u64, u64) {
    let changes = || report.partitions.iter();
    (changes().map(|change| change.redelivered).sum(), changes().map(|change| change.skipped).sum())
}

pub async fn preview(visit: Visit) -> Result<Page, Refusal> {
    let report = reset(&visit, None).await?;
    let (group, (redelivered, skipped)) = (visit.params.text("group"), totals(&report));
    let offset = |offset: Option<Offset>| offset.map_or(NONE.to_owned(), |offset| count(offset.get()));
    let rows = report.partitions.iter().map(|change| {
        html! {
            tr {
                td { (change.partition.get()) }
                td.number { (offset(change.before)) }
                td.number { (offset(change.after)) }
                td.number { (count(change.redelivered)) }
                td.number { (count(change.skipped)) }
            }
        }
    });
    let path = format!("/groups/{group}");
    let fields = html! {
        @for name in ["topic", "to", "time"] { (widgets::hidden(name, visit.params.text(name))) }
        (widgets::hidden("plan", report.plan.as_deref().unwrap_or_default()))
        div.buttons { a.button href=(path) { "Cancel" } button.danger { "Reset the group" } }
    };
    let content = html! {
        (widgets::notice(Tone::Accent, "Nothing has been changed. This plan is valid for 10 minutes."))
        (widgets::figures(&[
            ("Topic", format::topic(&report.topic).to_owned()),
            ("New position", report.target.clone()),
            ("Delivered again", count(redelivered)),
            ("Never delivered", count(skipped)),
        ]))
        section.card {
            (widgets::table(&["Partition", "#Before", "#After", "#Delivered again", "#Never delivered"], rows, ""))
        }
        (widgets::form_returning_to(&visit, &path, &format!("{path}/reset"), None, &fields))
    };
    Ok(Page::new("Preview of the reset", content).below("Groups", "/groups").below(group, path))
}

pub async fn execute(visit: Visit) -> Result<String, Refusal> {
    let plan = visit.params.text("plan");
    if plan.is_empty() {
        return Err(invalid("a reset needs the plan of a preview", "preview the reset first"));
    }
    let report = reset(&visit, Some(plan)).await?;
    let (redelivered, skipped) = totals(&report);
    Ok(format!(
        "Reset to {}: {} will be delivered again, and {} skipped. `quorate group undo` reverses it.",
        report.target,
        plural(redelivered, "record"),
        count(skipped)
    ))
}
