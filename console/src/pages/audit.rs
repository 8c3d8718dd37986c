//! The two chains of the audit log, newest record first.

use maud::{html, Markup};
use quorate_client::admin::{AuditChain, AuditRecord};
use quorate_client::Refusal;

use crate::params::query;
use crate::view::format::{self, plural};
use crate::view::{widgets, Page, Tone};
use crate::visit::Visit;

/// The number of records on one page.
const PAGE_RECORDS: usize = 100;
/// The page shows this many bytes of a field.
const FIELD_BYTES: usize = 1 << 10;

pub async fn list(visit: Visit) -> Result<Page, Refusal> {
    let (name, filter) = (visit.params.text("chain"), visit.params.text("filter").trim());
    let chain = if name == "denials" { AuditChain::Denials } else { AuditChain::Admin };
    let before = visit.params.optional_number("before")?.unwrap_or(u64::MAX);
    let mut records = visit.reader().list_audit(chain, 0).await?;
    records.retain(|record| {
        [&record.principal, &record.operation, &record.subject].iter().any(|text| text.contains(filter))
    });
    let mut older = records.iter().rev().filter(|record| record.id < before);
    let rows: Vec<Markup> = older.by_ref().take(PAGE_RECORDS).map(row).collect();
    let link = |before: &str| query("/audit", &[("chain", name), ("filter", filter), ("before", before)]);
    let links = [
        ("Newest", (before != u64::MAX).then(|| link(""))),
        ("Older", older.next().map(|next| link(&(next.id + 1).to_string()))),
    ];
    let chains = [("admin", "Administrative changes"), ("denials", "Refusals and failed logins")];
    let content = html! {
        form.card.padded.search action="/audit" {
            label { "Show" (widgets::select("chain", &chains, name)) }
            label.grow { "Principal, operation or subject contains" input name="filter" value=(filter); }
            button.primary { "Search" }
        }
        section.card {
            (widgets::table(&["ID", "Time", "Principal", "Operation", "Result", "Effect"], rows, "No record matches."))
            (widgets::pager(&plural(records.len() as u64, "record"), &links))
        }
    };
    Ok(Page::new("Audit log", content))
}

fn row(record: &AuditRecord) -> Markup {
    // A stranger chooses the principal of a failed login.
    let text = |text: &str| format::payload(text.as_bytes(), FIELD_BYTES);
    html! {
        tr {
            td { (record.id) }
            td.nowrap { (format::time(record.at.0)) }
            td { (text(&record.principal)) div.muted { (record.address) } }
            td {
                strong { (text(&record.operation)) } " " (text(&record.subject)) div.muted { (text(&record.arguments)) }
            }
            td { (widgets::badge(if record.result == "OK" { Tone::Good } else { Tone::Bad }, &record.result)) }
            td {
                (text(&record.effect))
                @if record.suppressed > 0 {
                    div.muted { (plural(record.suppressed, "earlier denial")) " not recorded" }
                }
            }
        }
    }
}
