//! File handling shared by plans, the configuration, the undo journal and the library.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use serde::de::DeserializeOwned;

use crate::Error;

/// Parses TOML. The error names the offending key and its line.
pub(super) fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let describe = |error: &toml::de::Error| match error.span().and_then(|span| text.get(..span.start)) {
        Some(before) => format!("{} (line {})", error.message().trim_end(), before.matches('\n').count() + 1),
        None => error.message().trim_end().to_owned(),
    };
    let document = toml::Deserializer::parse(text).map_err(|error| Error::new(error.to_string().trim_end()))?;
    serde_path_to_error::deserialize(document).map_err(|error| match error.path().to_string().as_str() {
        "." => Error::new(describe(error.inner())),
        key => Error::invalid(key, describe(error.inner())),
    })
}

/// Replaces a file atomically and durably.
pub(super) fn replace(path: &Path, contents: &[u8]) -> Result<(), Error> {
    let write = || {
        let temporary = path.with_extension("tmp");
        let mut file = File::create(&temporary)?;
        file.write_all(contents)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
    };
    write().map_err(|error| Error::file("write", path, &error))
}

/// Reads a file; `None` if it does not exist.
pub(super) fn read_optional(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    match std::fs::read(path) {
        Ok(contents) => Ok(Some(contents)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::file("read", path, &error)),
    }
}

/// Opens or creates a file to be locked with `flock`.
pub(super) fn lock_file(path: &Path) -> Result<File, Error> {
    File::options().create(true).append(true).open(path).map_err(|error| Error::file("open", path, &error))
}
