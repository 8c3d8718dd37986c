//! Cluster settings: the configuration keys that may change while the cluster runs, like Kafka's dynamic broker
//! configuration (KIP-226). A cluster setting overrides the file, the environment and the flags of every process.

use std::collections::BTreeMap;

use crate::refusal::{Reason, Refusal};

/// The publish rate of one principal on one node, in bytes per second.
pub const PRINCIPAL_BYTES_PER_SECOND: &str = "principal_bytes_per_second";
/// The unanswered publishes of one principal on one node, in bytes.
pub const PRINCIPAL_MAX_BYTES: &str = "principal_max_bytes";
/// The fetch rate of one connection, in bytes per second.
pub const CONSUMER_BYTES_PER_SECOND: &str = "consumer_bytes_per_second";
/// The rate of all catch-up reads of one node, in bytes per second.
pub const CATCH_UP_BYTES_PER_SECOND: &str = "catch_up_bytes_per_second";
/// The rate at which one replica is copied, in bytes per second.
pub const SNAPSHOT_BYTES_PER_SECOND: &str = "snapshot_bytes_per_second";
/// The number of replicas that a rebalance or a removal copies at once.
pub const MAX_CONCURRENT_MOVES: &str = "max_concurrent_moves";
/// The seconds for which leaders may be uneven before they are moved; 0 = they are never moved for balance.
pub const LEADER_BALANCE_DELAY_S: &str = "leader_balance_delay_s";
/// The oldest version of the SDK that may connect.
pub const MIN_CLIENT_VERSION: &str = "min_client_version";
/// The ID of the object store that the data nodes may use (protocol T7). The observers set it on first use.
pub const OBJECT_STORE_ID: &str = "object_store_id";
/// The log filter.
pub const LOG_FILTER: &str = "log_filter";

/// The `source` of a value that a cluster setting provides.
pub const CLUSTER_SOURCE: &str = "cluster";

/// The longest text value, in bytes.
const MAX_TEXT_BYTES: usize = 512;

/// Every key with its range, inclusive. Keys without a range have text values.
const KEYS: [(&str, Option<(u64, u64)>); 10] = [
    (CATCH_UP_BYTES_PER_SECOND, Some((1 << 20, u64::MAX))),
    (CONSUMER_BYTES_PER_SECOND, Some((0, u64::MAX))),
    (LEADER_BALANCE_DELAY_S, Some((0, 7 * 86_400))),
    (LOG_FILTER, None),
    (MAX_CONCURRENT_MOVES, Some((1, 64))),
    (MIN_CLIENT_VERSION, None),
    (OBJECT_STORE_ID, Some((1, u64::MAX))),
    (PRINCIPAL_BYTES_PER_SECOND, Some((0, u64::MAX))),
    (PRINCIPAL_MAX_BYTES, Some((0, u64::MAX))),
    (SNAPSHOT_BYTES_PER_SECOND, Some((1 << 16, u64::MAX))),
];

/// The keys that may change at run time, sorted.
pub fn keys() -> impl Iterator<Item = &'static str> {
    KEYS.into_iter().map(|(key, _)| key)
}

/// Checks that `key` may change at run time, and that a number is within its range. The syntax of a text value is
/// checked by the process that interprets it.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub fn check(key: &str, value: Option<&str>) -> Result<(), Refusal> {
    let refuse = |what: String, action: String| {
        Err(Refusal::new(Reason::InvalidArgument, what, format!("setting {key:.80}"), action))
    };
    let Some((_, range)) = KEYS.iter().find(|(known, _)| *known == key) else {
        let all = keys().collect::<Vec<_>>().join(", ");
        let action = format!("use one of {all}; for other keys, edit the configuration file and restart the process");
        return refuse("this key does not exist, or cannot change while the cluster runs".to_owned(), action);
    };
    match (value, *range) {
        (Some(text), None) if text.is_empty() || text.len() > MAX_TEXT_BYTES => {
            let action = "use `quorate config unset` to remove a setting".to_owned();
            refuse(format!("the value must have 1 to {MAX_TEXT_BYTES} bytes"), action)
        }
        (Some(text), Some((min, max))) if !is_number_within(text, min, max) => {
            let range = if max == u64::MAX { format!("of at least {min}") } else { format!("from {min} to {max}") };
            refuse(format!("`{text:.80}` is not a valid value"), format!("use a whole number {range}"))
        }
        _ => Ok(()),
    }
}

/// Only the canonical form is accepted, so that a stored value reads as the number that is used.
fn is_number_within(text: &str, min: u64, max: u64) -> bool {
    text.parse::<u64>().is_ok_and(|number| (min..=max).contains(&number) && number.to_string() == text)
}

/// The settings of one cluster. Their values have passed [`check`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSettings(BTreeMap<String, String>);

impl ClusterSettings {
    /// The value of a key, if it is set.
    #[must_use]
    pub fn text(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// The value of a numeric key, if it is set.
    #[must_use]
    pub fn number(&self, key: &str) -> Option<u64> {
        self.text(key)?.parse().ok()
    }

    /// Sets a key, or removes it for `None`. Returns whether anything changed.
    pub fn set(&mut self, key: String, value: Option<String>) -> bool {
        let before = match value.clone() {
            Some(value) => self.0.insert(key, value),
            None => self.0.remove(&key),
        };
        before != value
    }

    /// The keys that are set, with their values, sorted.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_keys_with_values_in_range_are_accepted() {
        for (key, value) in [(MAX_CONCURRENT_MOVES, Some("64")), (LOG_FILTER, Some("debug")), (LOG_FILTER, None)] {
            check(key, value).expect("valid");
        }
        for (key, value, hint) in [
            ("segment_bytes", Some("1"), "restart the process"),
            ("nonsense", None, "use one of catch_up_bytes_per_second"),
            (MAX_CONCURRENT_MOVES, Some("0"), "from 1 to 64"),
            (MAX_CONCURRENT_MOVES, Some("+2"), "from 1 to 64"),
            (SNAPSHOT_BYTES_PER_SECOND, Some("fast"), "at least 65536"),
            (LOG_FILTER, Some(""), "config unset"),
        ] {
            let refusal = check(key, value).expect_err("invalid");
            assert!(refusal.action.contains(hint), "{refusal}");
        }
    }
}
