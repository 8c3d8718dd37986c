//! The SVG charts of the report and of the library's index.

use maud::{html, Markup};

use super::{format_ms, Report};
use crate::html::panel::{axis_ms, round, round_step, ticks, Panel, LEFT, RIGHT, WIDTH};

/// Faults get text labels only if there are this few; more labels would overlap.
const MAX_LABELLED_FAULTS: usize = 1;

/// Acknowledgements and worst latency per second, with each fault and recovery marked.
pub(super) fn timeline(report: &Report) -> Markup {
    let seconds = report.timeline.len().max(1) as f64;
    let x = |second: f64| round(LEFT + (RIGHT - LEFT) * second.min(seconds) / seconds);
    let max_count = report.timeline.iter().map(|second| second.acknowledged.max(second.failed)).max().unwrap_or(0);
    let slowest = report.timeline.iter().map(|second| second.max_latency_ms).fold(0.0, f64::max);
    let (acks, latency) = (Panel::new(44.0, 164.0, max_count as f64), Panel::new(204.0, 294.0, slowest));
    let labelled = report.faults.len() <= MAX_LABELLED_FAULTS;
    html! {
        svg viewBox=(format!("0 0 {WIDTH} 320")) role="img" aria-label="Acknowledgements and latency per second" {
            @for fault in &report.faults {
                @let (from, to) = (x(fault.injected_at_ms / 1e3), x(fault.ended_at_ms / 1e3));
                @for panel in [&acks, &latency] {
                    rect.during x=(from) width=(round(to - from)) y=(panel.top) height=(panel.bottom - panel.top) {}
                }
            }
            (acks.grid("Records acknowledged per second", |value| value.to_string()))
            (latency.grid("Worst latency of the records sent in each second", axis_ms))
            @for (number, second) in report.timeline.iter().enumerate() {
                @let x_range = (x(number as f64), x(number as f64 + 1.0));
                @let tooltip = format!(
                    "Second {number}: {} sent, {} acknowledged, {} failed, worst latency {}",
                    second.sent, second.acknowledged, second.failed, format_ms(second.max_latency_ms),
                );
                (acks.bar("bar", x_range, second.acknowledged as f64, &tooltip))
                @if second.failed > 0 { (acks.bar("bar bad", x_range, second.failed as f64, &tooltip)) }
                (latency.bar("bar muted", x_range, second.max_latency_ms, &tooltip))
            }
            @for fault in &report.faults {
                @let marks = [("fault", "end", Some(fault.injected_at_ms)), ("recovery", "start", fault.recovered_at_ms)];
                @for (name, anchor, at) in marks {
                    @if let Some(at) = at.map(|ms| x(ms / 1e3)) {
                        @for panel in [&acks, &latency] {
                            line class=(name) x1=(at) x2=(at) y1=(panel.top) y2=(panel.bottom) {}
                        }
                        @if labelled {
                            line class=(name) x1=(at) x2=(at) y1="4" y2="18" {}
                            @let anchor = if at > RIGHT - 60.0 { "end" } else { anchor };
                            @let shift = if anchor == "end" { -5.0 } else { 5.0 };
                            text class=(name) x=(at + shift) y="15" text-anchor=(anchor) { (name) }
                        }
                    }
                }
            }
            @for second in ticks(round_step(seconds / 10.0), seconds) {
                text x=(x(second)) y="312" text-anchor="middle" { (second) " s" }
            }
        }
    }
}

/// One bar of [`trend`].
pub(super) struct TrendPoint {
    pub(super) label: String,
    /// `None` draws a cross: the week was missed.
    pub(super) gap_ms: Option<f64>,
    pub(super) passed: bool,
}

/// The longest gap of each run, oldest first.
pub(super) fn trend(points: &[TrendPoint]) -> Markup {
    let slots = points.len().max(12) as f64;
    let x = |slot: f64| round(LEFT + (RIGHT - LEFT) * slot / slots);
    let panel = Panel::new(26.0, 156.0, points.iter().filter_map(|point| point.gap_ms).fold(0.0, f64::max));
    let label_every = (slots / 20.0).ceil() as usize;
    html! {
        svg viewBox=(format!("0 0 {WIDTH} 182")) role="img" aria-label="Longest gap of each run" {
            (panel.grid("Longest acknowledgement gap", axis_ms))
            @for (slot, point) in points.iter().enumerate() {
                @let (x_range, middle) = ((x(slot as f64), x(slot as f64 + 1.0)), x(slot as f64 + 0.5));
                @if let Some(gap) = point.gap_ms {
                    @let tooltip = format!("{}: {}", point.label, format_ms(gap));
                    (panel.bar(if point.passed { "bar" } else { "bar bad" }, x_range, gap, &tooltip))
                } @else {
                    text.fault x=(middle) y=(panel.bottom - 6.0) text-anchor="middle" { "✕" }
                }
                @if slot % label_every == 0 { text x=(middle) y="174" text-anchor="middle" { (point.label) } }
            }
        }
    }
}
