//! Tests of the SDK as an application sees it: its public API, and the Rust snippets of the documentation.

#![cfg(feature = "net")]

mod guides;
mod modules;
mod snapshot;
#[rustfmt::skip] // The snippets keep the line breaks of their pages.
mod snippets;

// The `inbox` example finds a stand-in for its database driver under this name. See `snippets.rs`.
extern crate self as tokio_postgres;
use snippets::postgres::{connect, NoTls};

use std::path::{Path, PathBuf};

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
