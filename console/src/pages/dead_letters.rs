//! A group's unsettled dead letters, and their retry.

use maud::{html, Markup};
use quorate_client::admin::StoredDeadLetter;
use quorate_client::{Offset, Refusal};

use crate::view::format::{self, plural};
use crate::view::{widgets, Page};
use crate::visit::Visit;

/// The number of dead letters on one page.
const PAGE_LETTERS: usize = 25;
/// The list shows this many bytes of a value or a reason.
const PREVIEW_BYTES: usize = 160;

pub async fn list(visit: Visit) -> Result<Page, Refusal> {
    let (group, from) = (visit.params.text("group"), visit.params.optional_number("from")?.unwrap_or(0));
    let mut queue = visit.reader().dead_letters(group).await?;
    let ids = queue.unsettled().ranges().flat_map(|range| range.start.get().max(from)..range.end.get());
    let ids: Vec<u64> = ids.take(PAGE_LETTERS + 1).collect();
    let mut rows = Vec::new();
    for id in ids.iter().take(PAGE_LETTERS) {
        rows.push(row(&visit, &queue.get(Offset(*id)).await?));
    }
    let headings = ["ID", "Record", "Stored", "#Attempts", "Last failure", "Value", "#Action"];
    let links = [
        ("First", (from > 0).then(|| visit.path.clone())),
        ("Next", ids.get(PAGE_LETTERS).map(|id| format!("{}?from={id}", visit.path))),
    ];
    let content = html! {
        section.card {
            (widgets::table(&headings, rows, "No dead letter waits for a decision."))
            (widgets::pager(&plural(queue.unsettled().count(), "unsettled dead letter"), &links))
        }
    };
    Ok(Page::new("Dead letters", content).below("Groups", "/groups").below(group, format!("/groups/{group}")))
}

fn row(visit: &Visit, stored: &StoredDeadLetter) -> Markup {
    let id = stored.id.get();
    let question = format!("Retry dead letter {id}? Its record is delivered to this group again.");
    let button =
        html! { (widgets::hidden("id", &id.to_string())) button.small aria-label={ "Retry " (id) } { "Retry" } };
    html! {
        tr {
            td { (id) }
            @match &stored.letter {
                Ok(letter) => {
                    @let (partition, offset) = (letter.partition.get(), letter.offset.get());
                    @let reason = letter.failures.last().map_or("", |failure| &failure.reason);
                    td.nowrap {
                        a href={ "/topics/" (letter.topic) "/" (partition) "/" (offset) } {
                            (format::topic(&letter.topic)) "/" (partition) " @ " (offset)
                        }
                    }
                    td.nowrap { (format::time(stored.stored_at.0)) }
                    td.number { (letter.attempts) }
                    td { (format::payload(reason.as_bytes(), PREVIEW_BYTES)) }
                    td.clip.narrow { code { (format::payload(&letter.value, PREVIEW_BYTES)) } }
                    td.number { (widgets::form(visit, &visit.path, Some(&question), &button)) }
                }
                Err(refusal) => td.muted colspan="6" { (format::sentence(&refusal.message)) },
            }
        }
    }
}

pub async fn retry(visit: Visit) -> Result<String, Refusal> {
    let id = visit.params.number("id")?;
    let mut queue = visit.client().admin().dead_letters(visit.params.text("group")).await?;
    let mut report = queue.retry(&[Offset(id)]).await?;
    match report.causes.pop() {
        Some((_, cause)) => Err(cause),
        None if report.settled.is_empty() => {
            Ok(format!("Dead letter {id} had been settled before. Nothing was changed."))
        }
        None => Ok(format!("Dead letter {id} is queued for delivery.")),
    }
}
