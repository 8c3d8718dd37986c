//! The files of a debug bundle, and the archive that holds them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use flate2::write::GzEncoder;
use flate2::Compression;
use jiff::Timestamp;
use serde_json::{json, Value};

const MANIFEST: &str = "manifest.json";

/// The collected files, and for each missing one the reason.
#[derive(Debug, Default)]
pub struct Bundle {
    files: BTreeMap<String, Vec<u8>>,
    missing: BTreeMap<String, String>,
}

/// A path in the archive. A process chooses its own name, so the name must not be able to leave the folder.
pub fn path(folder: &str, name: &str, extension: &str) -> String {
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c), "_");
    format!("{folder}/{name}.{extension}")
}

fn pretty(value: &Value) -> Vec<u8> {
    format!("{value:#}\n").into_bytes()
}

impl Bundle {
    pub fn add(&mut self, name: &str, content: Result<Vec<u8>, String>) {
        match content {
            Ok(content) => drop(self.files.insert(name.to_owned(), content)),
            Err(why) => drop(self.missing.insert(name.to_owned(), why)),
        }
    }

    pub fn add_json(&mut self, name: &str, content: Result<Value, String>) {
        self.add(name, content.map(|value| pretty(&value)));
    }

    pub fn file_names(&self) -> Vec<&str> {
        std::iter::once(MANIFEST).chain(self.files.keys().map(String::as_str)).collect()
    }

    pub fn missing(&self) -> &BTreeMap<String, String> {
        &self.missing
    }

    /// Writes a new `.tar.gz` that only this user can read, with all files in `folder`. Returns its size in bytes.
    pub fn write(&self, path: &Path, folder: &str, now: Timestamp) -> io::Result<u64> {
        let manifest = pretty(&json!({
            "schema": "quorate.debug_manifest.v1",
            "created_at_us": now.as_microsecond(),
            "version": env!("CARGO_PKG_VERSION"),
            "missing": self.missing,
        }));
        let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        let contents = std::iter::once(&manifest).chain(self.files.values());
        for (name, content) in self.file_names().into_iter().zip(contents) {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            header.set_mtime(now.as_second().unsigned_abs());
            archive.append_data(&mut header, format!("{folder}/{name}"), content.as_slice())?;
        }
        Ok(archive.into_inner()?.finish()?.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_cannot_leave_its_folder() {
        assert_eq!(super::path("metrics", "../../x", "prom"), "metrics/.._.._x.prom");
    }
}
