//! The named profiles in `$XDG_CONFIG_HOME/quorate`.

use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use quorate_client::Profile;

use super::error::CliError;

const EXTENSION: &str = ".toml";
/// The longest name of a profile, in bytes.
const NAME_MAX: usize = 64;

/// A folder with `profiles/NAME.toml`, and the file `current-profile`, which holds a name.
#[derive(Debug)]
pub struct ProfileStore {
    root: PathBuf,
}

impl ProfileStore {
    pub fn locate() -> Result<Self, CliError> {
        let folder = |variable| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
        let config = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")));
        let config = config.ok_or_else(|| CliError::usage("profiles need XDG_CONFIG_HOME or HOME"))?;
        Ok(Self { root: config.join("quorate") })
    }

    /// Whether the value of `--profile` is a path, and not a name.
    pub fn is_path(text: &str) -> bool {
        text.contains('/') || text.ends_with(EXTENSION)
    }

    pub fn path(&self, name: &str) -> Result<PathBuf, CliError> {
        let is_valid = name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._@-".contains(&b));
        if !is_valid || name.len() > NAME_MAX || Self::is_path(name) {
            let rule = format!("use up to {NAME_MAX} letters, digits and ._@-");
            return Err(CliError::usage(format!("{name:?} is not a profile's name; {rule}")));
        }
        Ok(self.root.join("profiles").join(format!("{name}{EXTENSION}")))
    }

    fn existing(&self, name: &str) -> Result<PathBuf, CliError> {
        let missing = || CliError::usage(format!("there is no profile {name}; see `quorate profile list`"));
        Some(self.path(name)?).filter(|path| path.exists()).ok_or_else(missing)
    }

    pub fn read(&self, name: &str) -> Result<Profile, CliError> {
        Ok(Profile::read(&self.existing(name)?)?)
    }

    /// The names of all profiles, sorted.
    pub fn names(&self) -> Vec<String> {
        let files = fs::read_dir(self.root.join("profiles")).into_iter().flatten().flatten();
        let name = |file: fs::DirEntry| Some(file.file_name().to_str()?.strip_suffix(EXTENSION)?.to_owned());
        let mut names: Vec<_> = files.filter_map(name).collect();
        names.sort();
        names
    }

    pub fn write(&self, name: &str, profile: &Profile) -> Result<(), CliError> {
        write_private(&self.path(name)?, &profile.to_toml())
    }

    pub fn delete(&self, name: &str) -> Result<(), CliError> {
        let path = self.existing(name)?;
        if self.current().as_deref() == Some(name) {
            self.set_current(None)?;
        }
        fs::remove_file(&path).map_err(|error| CliError::error(format!("{}: {error}", path.display())))
    }

    pub fn current(&self) -> Option<String> {
        let text = fs::read_to_string(self.root.join("current-profile")).ok()?;
        Some(text.trim().to_owned()).filter(|name| !name.is_empty())
    }

    pub fn set_current(&self, name: Option<&str>) -> Result<(), CliError> {
        name.map(|name| self.read(name)).transpose()?;
        write_private(&self.root.join("current-profile"), &format!("{}\n", name.unwrap_or_default()))
    }
}

/// Replaces a file atomically, with mode 0600.
fn write_private(path: &Path, text: &str) -> Result<(), CliError> {
    let write = || -> io::Result<()> {
        let folder = path.parent().unwrap_or(path);
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(text.as_bytes())?;
        file.persist(path)?.sync_all()
    };
    write().map_err(|error| CliError::error(format!("{}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use quorate_client::filled;

    use super::*;

    #[test]
    fn a_profile_is_private_and_stops_being_current_when_it_is_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let store = ProfileStore { root: folder.path().join("quorate") };
        let profile = filled!(Profile { observers: vec!["a:1".into()] });
        assert!(store.set_current(Some("prod")).is_err());
        store.write("prod", &profile).unwrap();
        store.set_current(Some("prod")).unwrap();
        assert_eq!((store.read("prod").unwrap(), store.names()), (profile, vec!["prod".to_owned()]));
        assert_eq!(store.path("prod").unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        store.delete("prod").unwrap();
        assert_eq!((store.current(), store.names()), (None, vec![]));
    }

    #[test]
    fn a_name_cannot_leave_the_folder() {
        for name in ["", "..", "../x", "a/b", ".hidden", "a.toml"] {
            assert!(ProfileStore { root: "/c".into() }.path(name).is_err(), "{name}");
        }
    }
}
