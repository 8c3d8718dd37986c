//! The parts that pages are made of.

use maud::{html, Markup};
use quorate_client::Refusal;

use super::{format, Tone};
use crate::visit::Visit;

pub fn card(title: &str, content: &Markup) -> Markup {
    html! { section.card { h2 { (title) } (content) } }
}

/// A table, or `if_empty` without rows. A heading that starts with `#` belongs to a column of numbers.
pub fn table(headings: &[&str], rows: impl IntoIterator<Item = Markup>, if_empty: &str) -> Markup {
    let rows: Vec<Markup> = rows.into_iter().collect();
    if rows.is_empty() {
        return empty(if_empty);
    }
    html! {
        div.scroll { table {
            thead { tr {
                @for heading in headings {
                    th.number[heading.starts_with('#')] scope="col" { (heading.trim_start_matches('#')) }
                }
            } }
            tbody { @for row in rows { (row) } }
        } }
    }
}

pub fn empty(text: &str) -> Markup {
    html! { p.empty { (text) } }
}

pub fn badge(tone: Tone, text: &str) -> Markup {
    html! { span class={ "badge " (tone.class()) } { (text) } }
}

/// A row of large figures with their labels.
pub fn figures(figures: &[(&str, String)]) -> Markup {
    html! { dl.figures.card { @for (label, value) in figures { div { dt { (label) } dd { (value) } } } } }
}

/// Labelled values. Empty ones are left out.
pub fn facts(facts: &[(&str, String)]) -> Markup {
    let present = facts.iter().filter(|(_, value)| !value.is_empty());
    html! { dl.facts { @for (label, value) in present { dt { (label) } dd { (value) } } } }
}

pub fn notice(tone: Tone, text: &str) -> Markup {
    html! { div class={ "notice " (tone.class()) } role="status" { (text) } }
}

/// Says what happened, whether it was applied, and what to do.
pub fn refusal(refusal: &Refusal) -> Markup {
    html! {
        div.notice.bad role="alert" {
            strong { (format::sentence(&refusal.message)) } " " code { (refusal.reason.as_str()) }
            @if refusal.maybe_applied { p { "The outcome is unknown: a change may have been applied." } }
            @if !refusal.action.is_empty() { p { (format::sentence(&refusal.action)) } }
        }
    }
}

/// Warns that an answer did not come from the observer leader.
pub fn unless_authoritative(is_authoritative: bool) -> Markup {
    let text = "The observer leader did not answer. This is another observer's copy, which may be out of date.";
    html! { @if !is_authoritative { (notice(Tone::Warn, text)) } }
}

/// A form with the CSRF token, which returns to the current page. With a `question`, the user must confirm it.
pub fn form(visit: &Visit, action: &str, question: Option<&str>, fields: &Markup) -> Markup {
    form_returning_to(visit, &visit.path, action, question, fields)
}

pub fn form_returning_to(visit: &Visit, back: &str, action: &str, question: Option<&str>, fields: &Markup) -> Markup {
    html! {
        form method="post" action=(action) data-confirm=[question] {
            (hidden("csrf", visit.session.csrf_token())) (hidden("back", back)) (fields)
        }
    }
}

pub fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

/// A drop-down list of `(value, label)`.
pub fn select(name: &str, options: &[(&str, &str)], selected: &str) -> Markup {
    html! {
        select name=(name) {
            @for (value, label) in options { option value=(value) selected[*value == selected] { (label) } }
        }
    }
}

/// A button that opens a panel.
pub fn dropdown(label: &str, panel: &Markup) -> Markup {
    html! { details.dropdown { summary.button.primary { (label) } div.card.padded { (panel) } } }
}

/// Links to the neighbouring pages of a list, as `(label, address)`.
pub fn pager(summary: &str, links: &[(&str, Option<String>)]) -> Markup {
    html! {
        div.pager {
            span.muted { (summary) }
            @for (label, address) in links {
                @if let Some(address) = address { a.button.small href=(address) { (label) } }
            }
        }
    }
}

/// The number of rows on one page of a list.
const PAGE_ROWS: usize = 100;

/// The part of `items` that the parameter `skip` selects, and the links to the other parts.
pub fn paged<'a, T>(visit: &Visit, items: &'a [T]) -> (&'a [T], Markup) {
    let start = visit.params.number("skip").unwrap_or(0).min(items.len());
    let end = items.len().min(start + PAGE_ROWS);
    let link = |skip: usize| format!("{}?skip={skip}", visit.path);
    let links = [
        ("Previous", (start > 0).then(|| link(start.saturating_sub(PAGE_ROWS)))),
        ("Next", (end < items.len()).then(|| link(end))),
    ];
    let summary = format!("{} to {end} of {}", start + 1, items.len());
    (&items[start..end], html! { @if end - start < items.len() { (pager(&summary, &links)) } })
}
