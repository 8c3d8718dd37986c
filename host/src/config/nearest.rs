//! The known word most like an unknown one.

use strsim::osa_distance as distance;

/// The candidate with the smallest edit distance to `word`, if it is at all like it (at most half of it differs).
#[must_use]
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let best = candidates.into_iter().map(|candidate| (distance(word, candidate), candidate)).min()?;
    (best.0 <= word.chars().count().max(best.1.chars().count()) / 2).then_some(best.1)
}

/// The candidate of which `name` is probably a misspelling: one edit away (two for a long name), or without its unit.
pub(super) fn near_miss<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    const LONG_NAME: usize = 8;
    let name = name.to_uppercase();
    let edits_max = if name.len() < LONG_NAME { 1 } else { 2 };
    let lacks_unit = |candidate: &str| matches!(candidate.strip_prefix(&name), Some("_MS" | "_S" | "_BYTES"));
    let scored = candidates.into_iter().map(|candidate| (distance(&name, candidate), candidate));
    scored.filter(|(edits, candidate)| *edits <= edits_max || lacks_unit(candidate)).min().map(|(_, found)| found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_word_is_found_and_nonsense_has_none() {
        let known = ["timing.fence_ms", "timing.lease_ms", "data_dir"];
        assert_eq!(nearest("timing.fense_ms", known), Some("timing.fence_ms"));
        assert_eq!(nearest("datadir", known), Some("data_dir"));
        assert_eq!(nearest("xyzzy", known), None);
    }

    #[test]
    fn only_a_misspelled_variable_is_a_near_miss() {
        let known = ["NAME", "DATA_DIR", "DRAIN_MS", "OBSERVERS", "METRICS_LISTEN"];
        for typo in ["NMAE", "DATADIR", "data_dir", "DRAIN", "METRIC_LISTN"] {
            assert!(near_miss(typo, known).is_some(), "{typo}");
        }
        for other in ["SERVICE_HOST", "PORT", "PORT_7301_TCP_ADDR", "OBSERVERS_PORT", "METRICS_PORT", "HOME"] {
            assert_eq!(near_miss(other, known), None, "{other}");
        }
    }
}
