//! Line charts of the last minutes.

use maud::{html, Markup};

const WIDTH: f64 = 480.0;
const HEIGHT: f64 = 176.0;
/// The plot's edges. The labels are outside them.
const LEFT: f64 = 52.0;
const TOP: f64 = 8.0;
const BOTTOM: f64 = HEIGHT - 20.0;

/// One line.
pub struct Series {
    /// The CSS class that colours it.
    pub class: &'static str,
    /// The age in seconds and the value, oldest first. `None` interrupts the line.
    pub points: Vec<(f64, Option<f64>)>,
}

/// Draws the lines from zero up to at least `least_top`. The time axis covers whole minutes.
pub fn lines(description: &str, series: &[Series], least_top: f64, label: fn(f64) -> String) -> Markup {
    let points = || series.iter().flat_map(|series| &series.points);
    let top = round_up(points().filter_map(|(_, value)| *value).fold(least_top, f64::max));
    let minutes = (points().map(|(age, _)| *age).fold(1.0, f64::max) / 60.0).ceil();
    let x = |age: f64| WIDTH - (WIDTH - LEFT) * age / (minutes * 60.0);
    let y = |value: f64| BOTTOM - (BOTTOM - TOP) * value / top;
    html! {
        svg.chart viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" aria-label=(description) {
            @for value in [0.0, top / 2.0, top] {
                line.grid x1=(LEFT) x2=(WIDTH) y1=(y(value)) y2=(y(value)) {}
                text x=(LEFT - 8.0) y=(y(value) + 4.0) text-anchor="end" {
                    @if value == 0.0 { "0" } @else { (label(value)) }
                }
            }
            text x=(LEFT) y=(HEIGHT - 3.0) { (minutes) " min ago" }
            text x=(WIDTH) y=(HEIGHT - 3.0) text-anchor="end" { "now" }
            @for series in series {
                g class=(series.class) {
                    @for run in series.points.split(|(_, value)| value.is_none()) {
                        @if let (Some((first, _)), Some((last, _))) = (run.first(), run.last()) {
                            @let point = |(age, value): &(f64, Option<f64>)| {
                                format!("{:.1},{:.1} ", x(*age), y(value.unwrap_or_default()))
                            };
                            @let line: String = run.iter().map(point).collect();
                            polygon points={ (point(&(*first, None))) (line) (point(&(*last, None))) } {}
                            // The closing `h0` makes a single sample visible as a dot.
                            path d={ "M" (line) "h0" } {}
                        }
                    }
                }
            }
        }
    }
}

/// The next round number that can be halved.
fn round_up(value: f64) -> f64 {
    let magnitude = 10f64.powf(value.log10().floor());
    [1.0, 2.0, 4.0, 6.0, 8.0]
        .map(|step| step * magnitude)
        .into_iter()
        .find(|top| *top >= value)
        .unwrap_or(10.0 * magnitude)
}
