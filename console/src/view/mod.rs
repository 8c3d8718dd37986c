//! HTML. maud escapes every value, and nothing here bypasses that.
//!
//! - `layout.rs`: the document, the navigation and a page's heading.
//! - `widgets.rs`: cards, tables, badges and forms.
//! - `chart.rs`: line charts as SVG.
//! - `format.rs`: numbers, times and payloads as text.

pub mod chart;
pub mod format;
pub mod layout;
pub mod widgets;

use std::time::Duration;

use maud::{html, Markup};

/// The colour of a state. A text always says the same.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    Warn,
    Bad,
    Accent,
    Plain,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
            Self::Accent => "accent",
            Self::Plain => "plain",
        }
    }
}

/// What a page adds to the frame.
pub struct Page {
    title: String,
    /// The pages above this one: title and path.
    parents: Vec<(String, String)>,
    /// Controls beside the title.
    tools: Markup,
    content: Markup,
    refresh: Option<Duration>,
}

impl Page {
    pub fn new(title: impl Into<String>, content: Markup) -> Self {
        Self { title: title.into(), parents: Vec::new(), tools: html! {}, content, refresh: None }
    }

    pub fn below(mut self, title: impl Into<String>, path: impl Into<String>) -> Self {
        self.parents.push((title.into(), path.into()));
        self
    }

    pub fn tools(self, tools: Markup) -> Self {
        Self { tools, ..self }
    }

    /// Has the browser fetch the content again at this interval.
    pub fn live(self, seconds: u64) -> Self {
        Self { refresh: Some(Duration::from_secs(seconds)), ..self }
    }

    pub fn into_content(self) -> Markup {
        self.content
    }
}
