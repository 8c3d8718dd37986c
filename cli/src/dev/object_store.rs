//! The object store of a development cluster.

use quorate_bucket::Bucket;
use quorate_ops::dev_layout::FileLayout;

use crate::support::error::{print_stderr, CliError};
use crate::support::output::wrap_line;

/// Shorter than in production, so that the first objects appear soon.
const UPLOAD_INTERVAL_S: u64 = 10;

/// Checks the value of `--object-store`, without sending a request.
pub fn open(url: &str) -> Result<Bucket, CliError> {
    Bucket::open(url).map_err(|error| CliError::usage(error.to_string()))
}

/// The URL of the previous start.
pub fn previous_url(files: &FileLayout) -> Option<String> {
    let config: toml::Table = toml::from_str(&std::fs::read_to_string(files.config("node-1")).ok()?).ok()?;
    config.get("object_store_url")?.as_str().map(str::to_owned)
}

/// The lines for a data node's configuration file.
pub fn settings(url: &str) -> String {
    // TOML basic strings escape as JSON does.
    format!("object_store_url = {}\nupload_interval_s = {UPLOAD_INTERVAL_S}\n", serde_json::Value::from(url))
}

/// Prints a warning if the store does not work. That can take 20 s.
pub async fn warn_if_unusable(url: String) {
    if let Err(error) = async { Bucket::open(&url)?.check().await }.await {
        let consequence = "The cluster serves, and uploads start when the store works.";
        print_stderr(&format!("\n{}\n  {consequence}", wrap_line(&format!("warning: {error}"))));
    }
}
