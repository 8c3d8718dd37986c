//! Line charts of the last minutes.

use maud::{html, Markup};
use quorate_chaos::html::panel::{Panel, LEFT};

const WIDTH: f64 = 480.0;
const HEIGHT: f64 = 176.0;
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
    let highest = points().filter_map(|(_, value)| *value).fold(least_top, f64::max);
    let unit = least_top / 2.0;
    let panel = Panel::new(TOP, BOTTOM, highest / unit).ending_at(WIDTH);
    let minutes = (points().map(|(age, _)| *age).fold(1.0, f64::max) / 60.0).ceil();
    let x = |age: f64| WIDTH - (WIDTH - LEFT) * age / (minutes * 60.0);
    let y = |value: f64| panel.y(value / unit);
    html! {
        svg.chart viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" aria-label=(description) {
            (panel.grid("", |units| if units == 0.0 { "0".to_owned() } else { label(units * unit) }))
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
