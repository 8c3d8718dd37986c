//! The charts of the benchmark page. Colours come from the style sheets.

use maud::{html, Markup};

use crate::html::panel::{axis_ms, round, round_step, ticks, Panel, LEFT, RIGHT, WIDTH};

const TOP: f64 = 28.0;
const BOTTOM: f64 = 178.0;
const ROW: f64 = 26.0;
/// Space for the labels on either side of a horizontal bar.
const LABEL_WIDTH: f64 = 230.0;
const LEGEND_WIDTH: f64 = 76.0;
/// The bottom of a logarithmic latency axis.
const LATENCY_FLOOR_MS: f64 = 0.1;

/// One horizontal bar.
pub(super) struct Bar {
    pub(super) label: String,
    pub(super) value: f64,
    /// Shown after the bar.
    pub(super) text: String,
}

/// Horizontal bars on a common scale.
pub(super) fn bars(title: &str, bars: &[Bar]) -> Markup {
    let highest = bars.iter().map(|bar| bar.value).fold(f64::MIN_POSITIVE, f64::max);
    html! {
        svg viewBox=(format!("0 0 {WIDTH} {}", ROW * bars.len() as f64 + 6.0)) role="img" aria-label=(title) {
            @for (row, bar) in bars.iter().enumerate() {
                @let (y, width) = (ROW * row as f64, round((WIDTH - 2.0 * LABEL_WIDTH) * bar.value / highest).max(1.0));
                text.title x="0" y=(y + 17.0) { (bar.label) }
                rect.bar x=(LABEL_WIDTH) y=(y + 5.0) width=(width) height="16" rx="2" {}
                text.title x=(LABEL_WIDTH + width + 8.0) y=(y + 17.0) { (bar.text) }
            }
        }
    }
}

/// The vertical axis of a [`LineChart`].
#[derive(Clone, Copy)]
pub(super) enum Axis {
    Linear,
    /// Logarithmic, in milliseconds, with a dashed line at a limit.
    Latency {
        limit_ms: f64,
    },
}

impl Axis {
    fn position(self, value: f64) -> f64 {
        match self {
            Self::Linear => value,
            Self::Latency { .. } => (value / LATENCY_FLOOR_MS).log10().max(0.0),
        }
    }

    fn label(self, position: f64) -> String {
        match self {
            Self::Linear => position.to_string(),
            Self::Latency { .. } => axis_ms(round(LATENCY_FLOOR_MS * 10_f64.powf(position))),
        }
    }
}

/// Up to four lines with a legend.
pub(super) struct LineChart<'a> {
    pub(super) title: &'a str,
    pub(super) axis: Axis,
    /// The name and the `(x, value)` points of each line.
    pub(super) lines: Vec<(&'a str, Vec<(f64, f64)>)>,
}

impl LineChart<'_> {
    /// Draws the chart with `x` in seconds.
    pub(super) fn over_time(&self) -> Markup {
        let end = self.points().map(|(second, _)| second).fold(1.0, f64::max);
        let labels = ticks(round_step(end / 10.0), end).map(|second| (second, format!("{second} s")));
        self.draw(end, labels.collect(), false)
    }

    /// Draws the chart with `x` as the index of a label, and marks each point.
    pub(super) fn over_steps(mut self, labels: Vec<String>) -> Markup {
        self.lines.iter_mut().flat_map(|(_, points)| points).for_each(|(x, _)| *x += 0.5);
        self.draw(labels.len() as f64, (0..).map(|step| f64::from(step) + 0.5).zip(labels).collect(), true)
    }

    fn points(&self) -> impl Iterator<Item = (f64, f64)> + '_ {
        self.lines.iter().flat_map(|(_, points)| points).copied()
    }

    fn draw(&self, end: f64, labels: Vec<(f64, String)>, mark_points: bool) -> Markup {
        let limit = match self.axis {
            Axis::Linear => None,
            Axis::Latency { limit_ms } => Some(limit_ms),
        };
        let highest = self.points().map(|(_, value)| value).chain(limit).fold(0.0, f64::max);
        let panel = Panel::new(TOP, BOTTOM, self.axis.position(highest));
        let (x, y) = (|at: f64| round(LEFT + (RIGHT - LEFT) * at / end), |value| panel.y(self.axis.position(value)));
        html! {
            svg viewBox=(format!("0 0 {WIDTH} {}", BOTTOM + 28.0)) role="img" aria-label=(self.title) {
                (panel.grid(self.title, |position| self.axis.label(position)))
                @if let Some(limit) = limit { line.limit x1=(LEFT) x2=(RIGHT) y1=(y(limit)) y2=(y(limit)) {} }
                @for (number, (name, points)) in self.lines.iter().enumerate() {
                    @let path = points.iter().map(|&(at, value)| format!("{},{}", x(at), y(value)));
                    @let legend = RIGHT - LEGEND_WIDTH * (self.lines.len() - number) as f64;
                    g class=(format!("series s{}", number % 4)) {
                        polyline points=(path.collect::<Vec<_>>().join(" ")) {}
                        @for &(at, value) in points.iter().filter(|_| mark_points) {
                            circle cx=(x(at)) cy=(y(value)) r="3.5" { title { (name) ": " (value) } }
                        }
                        @if self.lines.len() > 1 {
                            circle cx=(legend + 16.0) cy=(TOP - 14.0) r="4" {}
                            text x=(legend + 25.0) y=(TOP - 10.0) { (name) }
                        }
                    }
                }
                @for (at, label) in &labels { text x=(x(*at)) y=(BOTTOM + 18.0) text-anchor="middle" { (label) } }
            }
        }
    }
}
