//! What the HTML pages of drills and benchmarks share. They are self-contained: they load nothing and run no script.
//!
//! - `page`: the document around a body, with `style.css`.
//! - [`panel`]: the plot area of an SVG chart.

pub mod panel;

use maud::{html, Markup, PreEscaped, DOCTYPE};

/// A complete document. `extra_css` follows the shared style.
pub(crate) fn page(title: &str, extra_css: &'static str, body: &Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (PreEscaped(include_str!("style.css"))) (PreEscaped(extra_css)) }
            }
            body { (body) }
        }
    };
    page.into_string()
}
