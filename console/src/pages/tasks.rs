//! Running and finished tasks.

use maud::{html, Markup};
use quorate_client::admin::{TaskDescription, TaskState};
use quorate_client::Refusal;

use crate::view::{format, widgets, Page, Tone};
use crate::visit::Visit;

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
    let tone = match task.state {
        TaskState::Done => Tone::Good,
        TaskState::Cancelled | TaskState::Cancelling => Tone::Plain,
        _ => Tone::Accent,
    };
    html! {
        tr {
            td { (task.id.get()) }
            td {
                strong { (format::words(task.kind.as_str())) " " (format::topic(&task.subject)) }
                div.muted { (task.reason) }
            }
            td.nowrap { @if !task.to_node.is_empty() { (task.from_node) " → " (task.to_node) } }
            td { (widgets::badge(tone, task.state.as_str())) }
            td {
                @if task.state == TaskState::Running {
                    progress value=(task.moves_done) max=(task.moves_planned.max(1)) aria-label="Replicas moved" {}
                    div.muted { (task.moves_done) " of " (task.moves_planned) " replicas moved" }
                    div.muted { @if let Some(what) = &task.waits_for { "waits for " (what) } }
                } @else if task.ended_at.is_none() {
                    progress value=(task.replica_index) max=(task.leader_index.max(1)) aria-label="Entries copied" {}
                    div.muted { @if let Some(what) = &task.waits_for { "waits for " (what) } }
                } @else {
                    "ended " (format::time(task.ended_at.unwrap_or_default().0))
                    div.muted { (task.cancel_reason.as_deref().unwrap_or_default()) }
                }
            }
            td.nowrap { (format::time(task.started_at.0)) }
        }
    }
}
