//! The trends of one process's memory and file descriptors.

use serde::Serialize;

use crate::measure::Trend;

/// Growth up to these amounts is noise, however small the process is.
const MEMORY_NOISE_MIB: f64 = 4.0;
const DESCRIPTOR_NOISE: f64 = 4.0;
/// A key in the key index keeps about 9 bytes in memory.
const INDEXED_KEY_MIB: f64 = 9.0 / (1 << 20) as f64;

/// One process during a soak. A trend is `None` if its figure could not be read.
#[derive(Clone, Debug, Serialize)]
pub struct ProcessResources {
    /// A name such as `node-2`. `client` is the benchmark itself.
    pub name: String,
    /// Whether it is a data node.
    pub data_node: bool,
    /// Resident memory.
    pub memory_mib: Option<Trend>,
    /// The same, less an estimate for the key index, which grows by design until the key window is full. `None` if the
    /// index stayed empty.
    pub memory_without_key_index_mib: Option<Trend>,
    /// Open file descriptors.
    pub descriptors: Option<Trend>,
    /// Idempotency keys at the end.
    pub keys: Option<u64>,
    /// Every sample.
    pub samples: Vec<ProcessSample>,
}

impl ProcessResources {
    pub(in crate::bench) fn new(name: String, data_node: bool, samples: Vec<ProcessSample>) -> Self {
        let indexed = |sample: &ProcessSample| Some(sample.keys? - sample.keys_in_memory?);
        let has_index = samples.iter().any(|sample| indexed(sample) > Some(0.0));
        let without_index = series(&samples, |sample| Some(sample.memory_mib? - indexed(sample)? * INDEXED_KEY_MIB));
        Self {
            name,
            data_node,
            memory_mib: Trend::of(&series(&samples, |sample| sample.memory_mib), MEMORY_NOISE_MIB),
            memory_without_key_index_mib: Trend::of(&without_index, MEMORY_NOISE_MIB).filter(|_| has_index),
            descriptors: Trend::of(&series(&samples, |sample| sample.descriptors), DESCRIPTOR_NOISE),
            keys: samples.iter().rev().find_map(|sample| sample.keys).map(|keys| keys as u64),
            samples,
        }
    }

    /// The trends that are known, each with its name.
    pub fn trends(&self) -> impl Iterator<Item = (&'static str, Trend)> {
        let all = [
            ("memory (MiB)", self.memory_mib),
            ("without key index", self.memory_without_key_index_mib),
            ("descriptors", self.descriptors),
        ];
        all.into_iter().filter_map(|(name, trend)| Some((name, trend?)))
    }

    /// The `(second, value)` pairs of one figure.
    pub(in crate::bench) fn series(&self, figure: fn(&ProcessSample) -> Option<f64>) -> Vec<(f64, f64)> {
        series(&self.samples, figure)
    }
}

fn series(samples: &[ProcessSample], figure: impl Fn(&ProcessSample) -> Option<f64>) -> Vec<(f64, f64)> {
    samples.iter().filter_map(|sample| Some((sample.second, figure(sample)?))).collect()
}

/// One process at one time. A figure that could not be read is `None`.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct ProcessSample {
    /// Seconds after the start of the load.
    pub second: f64,
    /// Resident memory.
    pub memory_mib: Option<f64>,
    /// Open file descriptors.
    pub descriptors: Option<f64>,
    /// Idempotency keys in the key windows of all the node's replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<f64>,
    /// Those of them that are in memory. The others are in the key index.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys_in_memory: Option<f64>,
    /// The slowest WAL flush that ended since the previous sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slowest_flush: Option<Bucket>,
    /// The slowest purge of WAL files that ended since the previous sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slowest_purge: Option<Bucket>,
}

/// A duration, as exactly as a histogram knows it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Bucket {
    /// The bucket's lower bound.
    pub above_ms: f64,
    /// Its upper bound. The last bucket has none.
    pub at_most_ms: Option<f64>,
}

impl std::fmt::Display for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.at_most_ms {
            Some(at_most) => write!(f, "{} to {at_most} ms", self.above_ms),
            None => write!(f, "above {} ms", self.above_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::Growth;

    /// The verdicts on a node that indexes 20 000 keys per second, and leaks in addition.
    fn verdicts(leak_mib_per_s: f64) -> Vec<Growth> {
        let sample = |second: f64| ProcessSample {
            second,
            memory_mib: Some(200.0 + second * (20_000.0 * INDEXED_KEY_MIB + leak_mib_per_s)),
            keys: Some(1e6 + second * 20_000.0),
            keys_in_memory: Some(1e6),
            ..ProcessSample::default()
        };
        let node = ProcessResources::new("node-1".to_owned(), true, (0..1_800).map(f64::from).map(sample).collect());
        node.trends().map(|(_, trend)| trend.verdict).collect()
    }

    #[test]
    fn the_key_index_explains_its_own_growth_but_not_a_leak() {
        assert_eq!(verdicts(0.0), [Growth::StillGrowing, Growth::LevelledOff]);
        assert_eq!(verdicts(0.05), [Growth::StillGrowing, Growth::StillGrowing]);
    }
}
