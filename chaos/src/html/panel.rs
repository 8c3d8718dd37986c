//! The plot area of an SVG chart. Colours come from the page's style sheet.

use maud::{html, Markup};

pub(crate) const WIDTH: f64 = 820.0;
/// The left edge of every plot area.
pub const LEFT: f64 = 58.0;
pub(crate) const RIGHT: f64 = WIDTH - 12.0;

/// A plot area with a linear value axis that starts at 0.
pub struct Panel {
    right: f64,
    pub(crate) top: f64,
    pub(crate) bottom: f64,
    step: f64,
    max: f64,
}

impl Panel {
    /// The area between two heights, for values up to `highest`. Grid lines are at least 1 apart.
    #[must_use]
    pub fn new(top: f64, bottom: f64, highest: f64) -> Self {
        let step = round_step(highest / 4.0);
        Self { right: RIGHT, top, bottom, step, max: (highest / step).ceil().max(1.0) * step }
    }

    /// Moves the right edge.
    #[must_use]
    pub fn ending_at(self, right: f64) -> Self {
        Self { right, ..self }
    }

    /// The height at which `value` is drawn.
    #[must_use]
    pub fn y(&self, value: f64) -> f64 {
        round(self.bottom - (self.bottom - self.top) * value / self.max)
    }

    /// The title, the grid lines and their labels.
    pub fn grid(&self, title: &str, label: impl Fn(f64) -> String) -> Markup {
        html! {
            text.title x=(LEFT) y=(self.top - 10.0) { (title) }
            @for value in ticks(self.step, self.max) {
                line.grid x1=(LEFT) x2=(self.right) y1=(self.y(value)) y2=(self.y(value)) {}
                text x=(LEFT - 8.0) y=(self.y(value) + 4.0) text-anchor="end" { (label(value)) }
            }
        }
    }

    pub(crate) fn bar(&self, class: &str, (from, to): (f64, f64), value: f64, tooltip: &str) -> Markup {
        let (width, height) = (round((to - from) * 0.84), round(self.bottom - self.y(value)));
        html! {
            rect class=(class) x=(round(from + (to - from) * 0.08)) width=(width) y=(self.y(value)) height=(height) {
                title { (tooltip) }
            }
        }
    }
}

/// The smallest of 1, 2, 5, 10, 20 and so on that is at least `raw`.
pub(crate) fn round_step(raw: f64) -> f64 {
    let magnitude = 10_f64.powf(raw.max(1.0).log10().floor());
    [1.0, 2.0, 5.0].into_iter().map(|factor| factor * magnitude).find(|step| *step >= raw).unwrap_or(10.0 * magnitude)
}

pub(crate) fn ticks(step: f64, max: f64) -> impl Iterator<Item = f64> {
    (0..20).map(move |number| f64::from(number) * step).take_while(move |value| *value <= max)
}

pub(crate) fn round(coordinate: f64) -> f64 {
    (coordinate * 100.0).round() / 100.0
}

pub(crate) fn axis_ms(ms: f64) -> String {
    if ms >= 1_000.0 {
        format!("{} s", ms / 1_000.0)
    } else {
        format!("{ms} ms")
    }
}
