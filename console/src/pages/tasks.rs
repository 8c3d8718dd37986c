//! Running and finished tasks.

use maud::{html, Markup};
use quorate_client::Refusal;
use quorate_proto::v1::TaskDescription;

use crate::http::Visit;
use crate::view::{format, widgets, Page, Tone};

/// The page shows this many of the newest tasks.
const TASKS_MAX: u32 = 200;

pub async fn list(visit: Visit) -> Result<Page, Refusal> {
    let listed = visit.reader().list_tasks(TASKS_MAX).await?;
    let headings = ["ID", "Task", "Nodes", "State", "Progress", "Started"];
    let if_empty = "There are no tasks. One appears when a replica is moved or repaired, or the cluster is scaled.";
    let content = html! {
        section.card { (widgets::table(&headings, listed.tasks.iter().rev().map(row), if_empty)) }
        (widgets::unless_authoritative(listed.authoritative))
    };
    Ok(Page::new("Tasks", content).live(2))
}

fn row(task: &TaskDescription) -> Markup {
    let tone = match task.state.as_str() {
        "done" => Tone::Good,
        "cancelled" | "cancelling" => Tone::Plain,
        _ => Tone::Accent,
    };
    html! {
        tr {
            td { (task.id) }
            td { strong { (format::words(&task.kind)) " " (format::topic(&task.subject)) } div.muted { (task.reason) } }
            td.nowrap { @if !task.to_node.is_empty() { (task.from_node) " → " (task.to_node) } }
            td { (widgets::badge(tone, &task.state)) }
            td {
                @if task.state == "running" {
                    progress value=(task.moves_done) max=(task.moves_planned.max(1)) aria-label="Replicas moved" {}
                    div.muted { (task.moves_done) " of " (task.moves_planned) " replicas moved" }
                    div.muted { @if !task.waits_for.is_empty() { "waits for " (task.waits_for) } }
                } @else if task.ended_at_us == 0 {
                    progress value=(task.replica_index) max=(task.leader_index.max(1)) aria-label="Entries copied" {}
                    div.muted { @if !task.waits_for.is_empty() { "waits for " (task.waits_for) } }
                } @else {
                    "ended " (format::time(task.ended_at_us)) div.muted { (task.cancel_reason) }
                }
            }
            td.nowrap { (format::time(task.started_at_us)) }
        }
    }
}
