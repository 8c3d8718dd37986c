//! The configuration of a data node or an observer. A valid one must load again from its own TOML.
//!
//! The input's first line names the kind of process. Each other line is an environment variable, a `--set` flag, or a
//! line of the file.

#![no_main]

use quorate_fuzz::scratch_dir;
use quorate_host::config::{load, Layers, ENV_PREFIX};
use quorate_observer::ObserverConfig;
use quorate_server::ServerConfig;
use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::Value;

quorate_fuzz::target!(seeds, run);

const COMMON: &str = "cluster_id = '0123456789abcdef0123456789abcdef'\nnode_id = 1\nname = 'n1'\n";
const SERVER: &str = "advertise = 'n1:7301'\nobservers = [{ id = 1, address = 'o1:7101' }]\n";
const OBSERVER: &str =
    "initial_admin = 'admin'\n[[observers]]\nid = 1\nname = 'o1'\naddress = 'o1:7101'\npeer_address = '[::1]:7201'\n";
const TLS: &str = "[tls]\nca_file = 'ca.pem'\ncert_file = 'cert.pem'\nkey_file = 'key.pem'\n";
const OVERRIDES: &str = "QUORATE_DISK_SOFT_BYTES=9000000000\n--set listen=0.0.0.0:7000\n--set log_file=log\n";

fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (kind, own) in [("server", SERVER), ("observer", OBSERVER)] {
        seeds.push(format!("{kind}\n{COMMON}{own}"));
        seeds.push(format!("{kind}\n{COMMON}{own}{TLS}{OVERRIDES}"));
    }
    // With every key.
    seeds.extend(load_text::<ServerConfig>(&format!("{COMMON}{SERVER}")).map(|all| format!("server\n{}", text(&all))));
    let observer = load_text::<ObserverConfig>(&format!("{COMMON}{OBSERVER}"));
    seeds.extend(observer.map(|all| format!("observer\n{}", text(&all))));
    seeds.into_iter().map(String::into_bytes).collect()
}

fn run(input: &[u8]) {
    match String::from_utf8_lossy(input).split_once('\n') {
        Some(("server", lines)) => {
            let Some(config) = load_text::<ServerConfig>(lines).filter(|config| config.validate().is_ok()) else {
                return;
            };
            let _ = (config.limits(), config.client_limits(), config.catch_up(), config.client_address());
            check_round_trip(&config);
        }
        Some(("observer", lines)) => {
            let Some(config) = load_text::<ObserverConfig>(lines).filter(|config| config.validate().is_ok()) else {
                return;
            };
            let _ = (config.timing(), config.initial_admin());
            check_round_trip(&config);
        }
        _ => {}
    }
}

fn text(config: &impl Serialize) -> String {
    toml::to_string(config).expect("a configuration can be written as TOML")
}

fn check_round_trip<T: DeserializeOwned + Serialize + Default>(config: &T) {
    // A path that a flag gave is relative to the file once it is written there, so compare from the second load on.
    let reload = |file: &str| text(&load_layers::<T>(file, Layers::default()).expect("the written file is valid"));
    let written = reload(&text(config));
    assert_eq!(reload(&written), written);
}

fn load_text<T: DeserializeOwned + Serialize + Default>(lines: &str) -> Option<T> {
    let (mut file, mut layers) = (String::new(), Layers::default());
    for line in lines.split_inclusive('\n') {
        match line.trim_end().split_once('=') {
            Some((name, value)) if name.starts_with(ENV_PREFIX) => layers.env.push((name.into(), value.into())),
            Some((flag, value)) if flag.starts_with("--set ") => layers.flags.push((flag[6..].into(), value.into())),
            _ => file.push_str(line),
        }
    }
    load_layers(&file, layers).ok()
}

fn load_layers<T: DeserializeOwned + Serialize + Default>(file: &str, layers: Layers<'_>) -> Result<T, String> {
    let path = scratch_dir().join("quorate.toml");
    std::fs::write(&path, file).expect("the folder is writable");
    let optional = unset_keys(&serde_json::to_value(T::default()).expect("a configuration can be written as JSON"));
    let optional_keys: Vec<_> = optional.iter().map(String::as_str).collect();
    let loaded = load(&Layers { file: Some(&path), optional_keys: &optional_keys, ..layers });
    loaded.map(|loaded| loaded.value).map_err(|error| error.to_string())
}

/// The dotted keys that have no default.
fn unset_keys(defaults: &Value) -> Vec<String> {
    let keys = |(key, value): (&String, &Value)| match value {
        Value::Null => vec![key.clone()],
        table => unset_keys(table).iter().map(|rest| format!("{key}.{rest}")).collect(),
    };
    defaults.as_object().into_iter().flatten().flat_map(keys).collect()
}
