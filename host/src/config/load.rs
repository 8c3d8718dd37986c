//! Loads a configuration. `figment` merges the layers and deserializes the result; this module rejects unknown keys and
//! records the source of each value.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use figment::providers::Serialized;
use figment::Figment;
use serde::de::DeserializeOwned;
use serde::Serialize;
use strsim::osa_distance;
use toml::{Table, Value};

use super::{ConfigError, Layers, LoadedConfig, Setting, Source, ENV_PREFIX};

/// Every valid dotted key, with its default value if it has one.
type Defaults = BTreeMap<String, Option<Value>>;

/// Loads a configuration from its layers. The caller checks rules that involve several keys.
///
/// # Errors
/// The file is unreadable or not valid TOML, a key is unknown, or a value has the wrong type.
pub fn load<T>(layers: &Layers<'_>) -> Result<LoadedConfig<T>, ConfigError>
where
    T: DeserializeOwned + Serialize + Default,
{
    let table = Table::try_from(T::default()).expect("a configuration struct is a TOML table");
    let mut figment = Figment::from(Serialized::defaults(&table));
    let mut defaults: Defaults = layers.optional_keys.iter().map(|key| ((*key).to_owned(), None)).collect();
    defaults.extend(flatten(table).into_iter().map(|(key, value)| (key, Some(value))));

    let mut overridden = BTreeMap::new();
    for (key, value, source) in overrides(layers, &defaults)? {
        if !defaults.contains_key(&key) {
            let nearest = nearest(&key, defaults.keys().map(String::as_str)).map(str::to_owned);
            return Err(ConfigError::UnknownKey { key, source_text: source.to_string(), nearest });
        }
        figment = figment.merge(Serialized::default(&key, &value));
        overridden.insert(key, (value.to_string(), source));
    }

    let setting = |(key, default): (String, Option<Value>)| {
        let default = default.map(|value| value.to_string());
        match overridden.remove(&key) {
            Some((value, source)) => Setting { key, value: Some(value), default, source },
            None => Setting { key, value: default.clone(), default, source: Source::Default },
        }
    };
    let settings: Vec<Setting> = defaults.into_iter().map(setting).collect();
    let value = figment.extract().map_err(|error| bad_value(&error, &settings))?;
    Ok(LoadedConfig { value, settings })
}

/// The values that the layers set, by dotted key, in ascending order of precedence.
fn overrides(layers: &Layers<'_>, defaults: &Defaults) -> Result<Vec<(String, Value, Source)>, ConfigError> {
    let from_text = |key: &String, text: &str, source| {
        (key.clone(), parse(text, defaults.get(key).and_then(Option::as_ref)), source)
    };
    let mut all = Vec::new();
    if let Some(path) = layers.file {
        for (key, value) in flatten(read(path)?) {
            let value = relative_to(path, &key, value);
            all.push((key, value, Source::File(path.to_owned())));
        }
    }
    let variables: BTreeMap<String, &String> =
        defaults.keys().map(|key| (key.replace(['.', '-'], "_").to_uppercase(), key)).collect();
    for (name, text) in layers.env.iter().filter(|(name, _)| !layers.ignored_env.contains(&name.as_str())) {
        let Some(suffix) = name.strip_prefix(ENV_PREFIX) else { continue };
        if let Some(key) = variables.get(suffix) {
            all.push(from_text(key, text, Source::Env(name.clone())));
        } else if let Some(intended) = near_miss(suffix, variables.keys().map(String::as_str)) {
            let nearest = Some(format!("{ENV_PREFIX}{intended}"));
            return Err(ConfigError::UnknownKey { key: name.clone(), source_text: "environment".into(), nearest });
        }
    }
    for (key, text) in &layers.flags {
        all.push(from_text(key, text, Source::Flag(format!("--set {key}"))));
    }
    Ok(all)
}

/// Resolves a path such as `tls.ca_file` against the folder of the configuration file. Other values are unchanged.
fn relative_to(file: &Path, key: &str, value: Value) -> Value {
    match (value.as_str(), file.parent()) {
        (Some(path), Some(folder)) if key.contains('.') && key.ends_with("_file") => {
            folder.join(path).to_string_lossy().into_owned().into()
        }
        _ => value,
    }
}

fn read(path: &Path) -> Result<Table, ConfigError> {
    let text = fs::read_to_string(path).map_err(|source| ConfigError::Read { path: path.into(), source })?;
    text.parse::<Table>()
        .map_err(|error| ConfigError::Syntax { path: path.into(), reason: error.to_string().trim_end().to_owned() })
}

/// Parses the text of a variable or flag. The key's default decides: a string is taken as it is, a list is split at
/// commas, and anything else is read as a TOML literal if it is one.
fn parse(text: &str, default: Option<&Value>) -> Value {
    match default {
        Some(Value::String(_)) => text.into(),
        Some(Value::Array(defaults)) => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            Value::Array(items.map(|item| parse(item, defaults.first())).collect())
        }
        _ => text.parse().unwrap_or_else(|_| text.into()),
    }
}

/// The leaves of a table, by dotted key. An array is a leaf.
fn flatten(table: Table) -> Vec<(String, Value)> {
    let leaves = |(key, value): (String, Value)| match value {
        Value::Table(inner) => flatten(inner).into_iter().map(|(rest, leaf)| (format!("{key}.{rest}"), leaf)).collect(),
        leaf => vec![(key, leaf)],
    };
    table.into_iter().flat_map(leaves).collect()
}

/// Attributes a deserialization error to the setting that contains the invalid value.
fn bad_value(error: &figment::Error, settings: &[Setting]) -> ConfigError {
    let key = error.path.join(".");
    let setting = settings.iter().find(|setting| format!("{key}.").starts_with(&format!("{}.", setting.key)));
    let source_text = setting.map_or_else(|| "all layers".into(), |setting| setting.source.to_string());
    let mut reason = error.kind.to_string();
    if reason.contains("socket address") {
        reason.push_str("; expected ip:port, such as 127.0.0.1:7301, 0.0.0.0:7301 or [::]:7301");
    }
    ConfigError::BadValue { key, source_text, reason }
}

/// The candidate with the smallest edit distance to `word`, unless more than half of it differs.
fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let (edits, best) = candidates.into_iter().map(|candidate| (osa_distance(word, candidate), candidate)).min()?;
    (edits <= word.chars().count().max(best.chars().count()) / 2).then_some(best)
}

/// The candidate that the variable `name` probably misspells: it is one edit away (two for a long name), only the unit
/// suffix is missing, or the table's name is missing or comes last.
fn near_miss<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    const LONG_NAME: usize = 8;
    let name = name.to_uppercase();
    let edits_max = if name.len() < LONG_NAME { 1 } else { 2 };
    let lacks_unit = |candidate: &str| matches!(candidate.strip_prefix(&name), Some("_MS" | "_S" | "_BYTES"));
    let misplaces_table = |candidate: &str| {
        let (table, key) = candidate.split_once('_').unwrap_or_default();
        (name == key && key.contains('_')) || name == format!("{key}_{table}")
    };
    let scored = candidates.into_iter().map(|candidate| (osa_distance(&name, candidate), candidate));
    let is_near =
        |&(edits, candidate): &(usize, &str)| edits <= edits_max || lacks_unit(candidate) || misplaces_table(candidate);
    scored.filter(is_near).min().map(|(_, found)| found)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Config {
        data_dir: String,
        observers: Vec<String>,
        timing: Timing,
        metrics: Option<String>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Timing {
        fence_ms: u64,
        observed: bool,
    }

    impl Default for Config {
        fn default() -> Self {
            Self {
                data_dir: "./data".into(),
                observers: vec!["127.0.0.1:1".into()],
                timing: Timing { fence_ms: 1_200, observed: true },
                metrics: None,
            }
        }
    }

    const OPTIONAL: &[&str] = &["metrics"];

    fn file(text: &str) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    fn pair(key: &str, value: &str) -> (String, String) {
        (key.into(), value.into())
    }

    #[test]
    fn higher_layer_wins_and_is_reported_as_the_source() {
        let file = file("data_dir = 'from-file'\nobservers = ['a:1', 'b:2']\n[timing]\nfence_ms = 900\n");
        let layers = Layers {
            file: Some(file.path()),
            env: vec![pair("QUORATE_TIMING_FENCE_MS", "800"), pair("QUORATE_DATA_DIR", "from-env"), pair("HOME", "/")],
            flags: vec![pair("data_dir", "from-flag"), pair("metrics", "127.0.0.1:9")],
            optional_keys: OPTIONAL,
            ..Layers::default()
        };
        let loaded = load::<Config>(&layers).unwrap();
        assert_eq!(loaded.value.data_dir, "from-flag");
        assert_eq!(loaded.value.timing, Timing { fence_ms: 800, observed: true });
        assert_eq!(loaded.value.observers, ["a:1", "b:2"]);
        assert_eq!(loaded.value.metrics.as_deref(), Some("127.0.0.1:9"));
        let setting = |key: &str| loaded.settings.iter().find(|setting| setting.key == key).unwrap();
        assert_eq!(setting("data_dir").source.to_string(), "flag --set data_dir");
        assert_eq!(setting("timing.fence_ms").source.to_string(), "environment QUORATE_TIMING_FENCE_MS");
        assert_eq!(setting("timing.fence_ms").default.as_deref(), Some("1200"));
        assert_eq!(setting("timing.observed").source, Source::Default);
        assert!(matches!(setting("observers").source, Source::File(_)));
    }

    #[test]
    fn an_unset_optional_key_is_shown_without_value() {
        let loaded = load::<Config>(&Layers { optional_keys: OPTIONAL, ..Layers::default() }).unwrap();
        let metrics = loaded.settings.iter().find(|setting| setting.key == "metrics").unwrap();
        assert_eq!((metrics.value.as_ref(), metrics.default.as_ref()), (None, None));
        assert_eq!(loaded.value, Config::default());
    }

    #[test]
    fn an_unknown_key_names_the_nearest_one() {
        let file = file("[timing]\nfense_ms = 1\n");
        let error = load::<Config>(&Layers { file: Some(file.path()), ..Layers::default() }).unwrap_err();
        assert!(error.to_string().contains("did you mean `timing.fence_ms`?"), "{error}");
        let env = vec![pair("QUORATE_DATADIR", "x")];
        let error = load::<Config>(&Layers { env, ..Layers::default() }).unwrap_err();
        assert!(error.to_string().contains("did you mean `QUORATE_DATA_DIR`?"), "{error}");
    }

    #[test]
    fn ignored_variables_are_not_treated_as_keys() {
        let env = vec![pair("QUORATE_SUPERVISOR_SECRET", "x")];
        let layers = Layers { env, ignored_env: &["QUORATE_SUPERVISOR_SECRET"], ..Layers::default() };
        assert!(load::<Config>(&layers).is_ok());
    }

    #[test]
    fn a_value_of_the_wrong_type_names_key_and_source() {
        let env = vec![pair("QUORATE_TIMING_FENCE_MS", "soon")];
        let error = load::<Config>(&Layers { env, ..Layers::default() }).unwrap_err().to_string();
        assert!(error.contains("timing.fence_ms") && error.contains("QUORATE_TIMING_FENCE_MS"), "{error}");
        let file = file("data_dir = 5\n");
        let error = load::<Config>(&Layers { file: Some(file.path()), ..Layers::default() }).unwrap_err().to_string();
        assert!(error.contains("data_dir") && error.contains("file "), "{error}");
    }

    #[test]
    fn an_error_names_the_invalid_key_and_not_another_override() {
        let env = vec![pair("QUORATE_DATA_DIR", "7"), pair("QUORATE_OBSERVERS", "a:1, b:2")];
        let loaded = load::<Config>(&Layers { env: env.clone(), ..Layers::default() }).unwrap().value;
        assert_eq!((loaded.data_dir.as_str(), loaded.observers.len()), ("7", 2));

        let flags = vec![pair("timing.fence_ms", "-1")];
        let error = load::<Config>(&Layers { env, flags, ..Layers::default() }).unwrap_err().to_string();
        assert!(error.starts_with("key `timing.fence_ms` (flag --set timing.fence_ms): "), "{error}");
    }

    #[test]
    fn addresses_enums_and_arrays_of_tables_are_deserialized() {
        #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        enum Size {
            #[default]
            Production,
            Dev,
        }
        #[derive(Debug, Default, Serialize, Deserialize)]
        struct Node {
            listen: Option<std::net::SocketAddr>,
            size: Size,
            members: Vec<Timing>,
        }
        let load = |text: &str, listen: &str| {
            let (file, env) = (file(text), vec![pair("QUORATE_LISTEN", listen), pair("QUORATE_SIZE", "dev")]);
            load::<Node>(&Layers { file: Some(file.path()), env, optional_keys: &["listen"], ..Layers::default() })
        };
        let node = load("[[members]]\nfence_ms = 1\nobserved = true\n", "[::1]:9").unwrap().value;
        assert_eq!((node.listen, node.size, node.members.len()), ("[::1]:9".parse().ok(), Size::Dev, 1));

        let error = load("", "n1.test").unwrap_err().to_string();
        assert!(error.contains("QUORATE_LISTEN") && error.contains("expected ip:port"), "{error}");
        let error = load("[[members]]\nfence = 1\n", "[::1]:9").unwrap_err().to_string();
        assert!(error.starts_with("key `members.0") && error.contains("(file "), "{error}");
    }

    #[test]
    fn the_nearest_key_is_suggested_only_if_similar() {
        let known = ["timing.fence_ms", "timing.lease_ms", "data_dir"];
        assert_eq!(nearest("timing.fense_ms", known), Some("timing.fence_ms"));
        assert_eq!(nearest("datadir", known), Some("data_dir"));
        assert_eq!(nearest("xyzzy", known), None);
    }

    #[test]
    fn only_a_misspelled_variable_is_a_near_miss() {
        let known =
            ["NAME", "DATA_DIR", "DRAIN_MS", "OBSERVERS", "METRICS_LISTEN", "MEMORY_CACHE_BYTES", "THREADS_PEER"];
        for typo in ["NMAE", "DATADIR", "data_dir", "DRAIN", "METRIC_LISTN", "CACHE_BYTES", "PEER_THREADS"] {
            assert!(near_miss(typo, known).is_some(), "{typo}");
        }
        for other in ["SERVICE_HOST", "PORT", "PORT_7301_TCP_ADDR", "OBSERVERS_PORT", "METRICS_PORT", "HOME"] {
            assert_eq!(near_miss(other, known), None, "{other}");
        }
    }
}
