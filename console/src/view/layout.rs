//! The frame around every page.

use maud::{html, Markup, DOCTYPE};

use super::{widgets, Page};
use crate::visit::Visit;

/// The navigation: path, title, and the outline of an icon on a grid of 16 × 16.
const SECTIONS: [(&str, &str, &str); 9] = [
    ("/", "Overview", "M1.5 8.5h3l2-5 3 9 2-4h3"),
    ("/topics", "Topics", "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3"),
    ("/groups", "Groups", "M2 8h4M6 8c3 0 2-5 5-5h3M6 8h8M6 8c3 0 2 5 5 5h3"),
    ("/nodes", "Nodes", "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h1M4.5 11.25h1"),
    ("/failovers", "Failovers", "M2 5h11M10.5 2.5L13 5l-2.5 2.5M14 11H3M5.5 8.5L3 11l2.5 2.5"),
    ("/clients", "Clients", "M2 3h12v8H2zM5.5 14h5M8 11v3"),
    ("/tasks", "Tasks", "M2 4l1.5 1.5L6 3M8.5 4.5H14M2 11l1.5 1.5L6 10M8.5 11.5H14"),
    ("/audit", "Audit log", "M8 1.5l5.5 2v4c0 3.5-2.5 6-5.5 7-3-1-5.5-3.5-5.5-7v-4z"),
    ("/drills", "Drill reports", "M9 1.5L3 9h4.5L7 14.5 13 7H8.5z"),
];

pub fn document(title: &str, body: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Quorate" }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/console.css";
                script src="/console.js" defer {}
            }
            body { (body) }
        }
    }
}

pub fn brand() -> Markup {
    html! { a.brand href="/" { img src="/icon.svg" alt="" width="26" height="26"; "Quorate" } }
}

pub fn frame(visit: &Visit, page: Page) -> Markup {
    let notice = visit.params.number("notice").ok().and_then(|id| visit.session.take_notice(id));
    let body = html! {
        a.skip href="#main" { "Skip to the content" }
        (sidebar(visit))
        main #main tabindex="-1" {
            header {
                div.title {
                    @for (title, path) in &page.parents { a href=(path) { (title) } span.separator { "/" } }
                    h1 { (page.title) }
                }
                div.tools {
                    @if page.refresh.is_some() { span #freshness { "Live" } }
                    (page.tools)
                }
            }
            div #stale .notice.warn role="alert" hidden {}
            @if let Some(notice) = notice { (notice) }
            div #content .stack data-refresh-ms=[page.refresh.map(|interval| interval.as_millis())] { (page.content) }
        }
        dialog #confirm aria-labelledby="question" {
            form.stack method="dialog" {
                p #question {}
                div.buttons { button value="" { "Cancel" } button.primary value="yes" { "Confirm" } }
            }
        }
    };
    document(&page.title, &body)
}

fn sidebar(visit: &Visit) -> Markup {
    let config = &visit.console.config;
    let is_current = |path: &str| if path == "/" { visit.path == path } else { visit.path.starts_with(path) };
    html! {
        aside {
            (brand())
            nav aria-label="Sections" {
                @for (path, title, icon) in SECTIONS {
                    a href=(path) aria-current=[is_current(path).then_some("page")] {
                        svg viewBox="0 0 16 16" aria-hidden="true" { path d=(icon) {} }
                        (title)
                    }
                }
            }
            footer {
                @if let Some(principal) = &visit.session.principal {
                    strong { (principal) }
                    (widgets::form(visit, "/logout", None, &html! { button.small { "Log out" } }))
                } @else {
                    strong { "No TLS, no login" }
                }
                span title=(config.cluster) { "Cluster " (format!("{:.8}", config.cluster.to_string())) }
                span { (config.name) " · v" (env!("CARGO_PKG_VERSION")) }
            }
        }
    }
}
