//! Decides whether a quantity, such as a process's memory, has levelled off.

use serde::Serialize;

/// Fewer samples give no verdict.
const SAMPLES_MIN: usize = 20;
/// Growth during the second half of up to this share of the quantity counts as noise.
const NOISE_SHARE: f64 = 0.03;

/// The course of a quantity over a run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Trend {
    /// The means of the first, the middle and the last third of the samples.
    pub thirds: [f64; 3],
    /// The highest sample.
    pub max: f64,
    /// Growth per minute in the second half, by least squares.
    pub slope_per_minute: f64,
    /// What follows from the slope.
    pub verdict: Growth,
}

/// The verdict of a [`Trend`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Growth {
    /// It grew by no more than noise in the second half.
    LevelledOff,
    /// It grew by more.
    StillGrowing,
    /// There are too few samples to tell.
    TooShort,
}

impl std::fmt::Display for Growth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::LevelledOff => "levelled off",
            Self::StillGrowing => "still growing",
            Self::TooShort => "too short to tell",
        })
    }
}

impl Trend {
    /// The trend of `(second, value)` samples in ascending order of time; `None` for fewer than three. Growth of up to
    /// `noise` is ignored even if the quantity is small.
    #[must_use]
    pub fn of(samples: &[(f64, f64)], noise: f64) -> Option<Self> {
        let count = Some(samples.len()).filter(|count| *count >= 3)?;
        let half = &samples[count / 2..];
        let (mid_time, level) = (mean(half, |(time, _)| time), mean(half, |(_, value)| value));
        let covariance = mean(half, |(time, value)| (time - mid_time) * (value - level));
        let slope = covariance / mean(half, |(time, _)| (time - mid_time).powi(2)).max(f64::MIN_POSITIVE);
        let growth = slope * (half[half.len() - 1].0 - half[0].0);
        let verdict = match count {
            ..SAMPLES_MIN => Growth::TooShort,
            _ if growth > noise.max(level * NOISE_SHARE) => Growth::StillGrowing,
            _ => Growth::LevelledOff,
        };
        let third = |n: usize| round(mean(&samples[count * n / 3..count * (n + 1) / 3], |(_, value)| value));
        let max = round(samples.iter().map(|(_, value)| *value).fold(f64::MIN, f64::max));
        Some(Self { thirds: [0, 1, 2].map(third), max, slope_per_minute: round(slope * 60.0), verdict })
    }
}

fn mean(samples: &[(f64, f64)], of: impl Fn((f64, f64)) -> f64) -> f64 {
    samples.iter().copied().map(of).sum::<f64>() / samples.len() as f64
}

fn round(value: f64) -> f64 {
    // Adding zero turns -0 into 0.
    (value * 100.0).round() / 100.0 + 0.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trend(seconds: u32, value: impl Fn(f64) -> f64) -> Trend {
        let samples: Vec<_> = (0..seconds).map(f64::from).map(|second| (second, value(second))).collect();
        Trend::of(&samples, 4.0).expect("enough samples")
    }

    #[test]
    fn a_slow_leak_is_still_growing_even_below_a_sawtooth() {
        let leak = trend(1_800, |second| 200.0 + second / 60.0);
        assert_eq!((leak.verdict, leak.slope_per_minute), (Growth::StillGrowing, 1.0));
        assert_eq!(leak.thirds.map(f64::round), [205.0, 215.0, 225.0]);
        assert_eq!(trend(1_800, |second| 200.0 + second / 60.0 + second % 30.0).verdict, Growth::StillGrowing);
    }

    #[test]
    fn early_growth_a_sawtooth_and_a_few_descriptors_have_levelled_off() {
        assert_eq!(trend(1_800, |second| second.min(600.0)).verdict, Growth::LevelledOff);
        assert_eq!(trend(1_800, |second| 200.0 + second % 30.0).verdict, Growth::LevelledOff);
        assert_eq!(trend(1_800, |second| 40.0 + (second / 600.0).floor()).verdict, Growth::LevelledOff);
    }

    #[test]
    fn a_few_samples_give_no_verdict() {
        assert_eq!(trend(5, |second| second * 100.0).verdict, Growth::TooShort);
        assert_eq!(Trend::of(&[(0.0, 1.0)], 0.0), None);
    }
}
