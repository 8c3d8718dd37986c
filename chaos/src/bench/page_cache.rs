//! What the system keeps in memory of a cluster's segments: nothing, or all.

use std::fs::File;
use std::path::Path;

use rustix::fs::{fadvise, Advice};

use crate::Error;

/// Makes the system forget what it holds of the cluster's files: all of its page cache where this process may, else that of the
/// files of a private cluster.
pub(super) fn forget(place: &Path, private: bool) -> Result<&'static str, Error> {
    if std::fs::write("/proc/sys/vm/drop_caches", "1").is_ok() {
        return Ok("dropped");
    }
    if !private {
        let what = "only root can make the system forget the files of a running cluster";
        return Err(Error::new(format!("{what}: read them `--cached`, or name no observers")));
    }
    advise(place).map_err(|e| Error::new(format!("{}: {e}", place.display())))?;
    Ok("advised")
}

fn advise(directory: &Path) -> std::io::Result<()> {
    each_segment(directory, |file| Ok(fadvise(file, 0, None, Advice::DontNeed)?))
}

/// Reads all segments below a directory: some systems give up within seconds what was only written.
pub(super) fn warm(directory: &Path) -> Result<(), Error> {
    let read = |mut file: File| std::io::copy(&mut file, &mut std::io::sink()).map(drop);
    each_segment(directory, read).map_err(|e| Error::new(format!("{}: {e}", directory.display())))
}

fn each_segment(directory: &Path, act: fn(File) -> std::io::Result<()>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            each_segment(&entry.path(), act)?;
        } else if entry.path().extension().is_some_and(|extension| extension == "segment") {
            act(File::open(entry.path())?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_below_a_directory_are_forgotten_and_everything_else_is_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let deep = dir.path().join("node-1/partitions/2/0");
        std::fs::create_dir_all(&deep).expect("writes");
        std::fs::write(deep.join("00.segment"), "records").expect("writes");
        std::os::unix::net::UnixListener::bind(deep.join("socket")).expect("no file to be opened");
        advise(dir.path()).expect("forgets");
        assert!(advise(&dir.path().join("nothing")).is_err());
    }
}
