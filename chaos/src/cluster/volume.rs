//! A separate file system for one directory, so that one node's disk can hang or fill up. Needs root, `mkfs.ext4`,
//! `mount` and `fsfreeze`.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{fallocate, FallocateFlags};

use crate::Error;

/// Waits for its standard input to close, which also happens if this process is killed, and then removes the volume. A
/// file system that is still in use is unmounted lazily.
const CLEANUP_SCRIPT: &str = r#"trap '' HUP INT TERM
cat >/dev/null
fsfreeze -u "$1" 2>/dev/null
umount "$1" 2>/dev/null || umount -l "$1"
[ -z "$2" ] || rm -f -- "$2""#;

/// The file that takes the free space of a filled volume.
const FILLER: &str = "filler";
/// The file that is written, and not flushed, right before a volume is shut down.
const UNFLUSHED: &str = "unflushed";

/// A mounted file system. It is thawed, unmounted and deleted when dropped, and also if this process is killed.
#[derive(Debug)]
pub struct Volume {
    path: PathBuf,
    cleaner: Child,
    frozen: AtomicBool,
}

/// Why this process cannot mount file systems. `None` if it can.
#[must_use]
pub fn unavailable() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("mounting a file system needs root".to_owned());
    }
    let quiet = || Stdio::null();
    let missing =
        |tool: &&str| Command::new(tool).arg("-V").stdin(quiet()).stdout(quiet()).stderr(quiet()).status().is_err();
    let tools = ["mount", "umount", "mkfs.ext4", "fsfreeze"];
    tools.into_iter().find(missing).map(|tool| format!("the tool {tool} is missing"))
}

impl Volume {
    /// Moves an unused directory onto ext4, in a sparse image of `mib` MiB on a loop device. This volume can be frozen.
    ///
    /// # Errors
    /// A tool failed. The message includes its output.
    pub fn on_disk(path: &Path, mib: u64) -> Result<Self, Error> {
        let image = path.with_extension("image");
        let failed = |e: std::io::Error| Error::new(format!("{}: {e}", image.display()));
        std::fs::File::create(&image).and_then(|file| file.set_len(mib << 20)).map_err(failed)?;
        run(Command::new("mkfs.ext4").arg("-q").arg(&image))?;
        let mut mount = Command::new("mount");
        mount.args(["-o", "loop"]).arg(&image);
        Self::mount_at(path, &mut mount, Some(image))
    }

    /// Moves an unused directory onto a tmpfs of `mib` MiB with this many inodes. This volume is quick to fill.
    ///
    /// # Errors
    /// `mount` failed.
    pub fn in_memory(path: &Path, mib: u64, inodes: u64) -> Result<Self, Error> {
        let options = format!("size={mib}m,nr_inodes={inodes},mode=755");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &options, "tmpfs"]);
        Self::mount_at(path, &mut mount, None)
    }

    /// Mounts at `path`, and moves the directory's contents into the new file system.
    fn mount_at(path: &Path, mount: &mut Command, image: Option<PathBuf>) -> Result<Self, Error> {
        let before = path.with_extension("before");
        let failed = |e: std::io::Error| Error::new(format!("{}: {e}", path.display()));
        std::fs::create_dir_all(path).and_then(|()| std::fs::rename(path, &before)).map_err(failed)?;
        std::fs::create_dir(path).map_err(failed)?;
        run(mount.arg(path))?;
        let cleaner = Command::new("sh")
            .args(["-c", CLEANUP_SCRIPT, "cleaner"])
            .arg(path)
            .arg(image.unwrap_or_default())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C must not reach the cleaner.
            .process_group(0)
            .spawn();
        let volume = Self { path: path.to_owned(), cleaner: cleaner.map_err(failed)?, frozen: AtomicBool::new(false) };
        run(Command::new("cp").arg("-a").arg(before.join(".")).arg(path))?;
        std::fs::remove_dir_all(before).map_err(failed)?;
        Ok(volume)
    }

    /// The mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Blocks every write, until [`Self::thaw`].
    ///
    /// # Errors
    /// `fsfreeze` failed.
    pub fn freeze(&self) -> Result<(), Error> {
        run(Command::new("fsfreeze").arg("-f").arg(&self.path))?;
        self.frozen.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Aborts the ext4 journal, so that every later write and flush fails. Only for [`Self::on_disk`].
    ///
    /// # Errors
    /// `mount` failed.
    pub fn fail(&self) -> Result<(), Error> {
        run(Command::new("mount").args(["-o", "remount,abort"]).arg(&self.path))
    }

    /// Takes all free space, until [`Self::free`].
    ///
    /// # Errors
    /// The filler file cannot be created.
    pub fn fill(&self) -> Result<(), Error> {
        let path = self.path.join(FILLER);
        let file = std::fs::File::create(&path).map_err(|error| Error::file("create", &path, &error))?;
        let mut length = 0;
        for step in [64 << 20, 1 << 20, 4 << 10] {
            while fallocate(&file, FallocateFlags::empty(), length, step).is_ok() {
                length += step;
            }
        }
        Ok(())
    }

    /// Releases the space that [`Self::fill`] took, if any.
    ///
    /// # Errors
    /// The filler file cannot be deleted.
    pub fn free(&self) -> Result<(), Error> {
        let path = self.path.join(FILLER);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::file("delete", &path, &error)),
            _ => Ok(()),
        }
    }

    /// Stops all writes to the image, as a power cut would: data that was not flushed never reaches it.
    ///
    /// # Errors
    /// The volume was not made by [`Self::on_disk`].
    pub fn shut_down(&self) -> Result<(), Error> {
        std::fs::write(self.path.join(UNFLUSHED), UNFLUSHED)
            .and_then(|()| crate::cluster::ioctl::shut_down_ext4(&self.path))
            .map_err(|error| Error::file("shut down", &self.path, &error))
    }

    /// Mounts a volume again after [`Self::shut_down`]. Returns whether unflushed data was indeed lost.
    ///
    /// # Errors
    /// A process still uses the volume, or `mount` failed.
    pub fn remount(&self) -> Result<bool, Error> {
        run(Command::new("umount").arg(&self.path))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(self.path.with_extension("image")).arg(&self.path))?;
        let marker = self.path.join(UNFLUSHED);
        let lost = std::fs::read(&marker).unwrap_or_default() != UNFLUSHED.as_bytes();
        let _ = std::fs::remove_file(marker);
        Ok(lost)
    }

    /// Ends a freeze, if there is one.
    ///
    /// # Errors
    /// `fsfreeze` failed.
    pub fn thaw(&self) -> Result<(), Error> {
        if self.frozen.swap(false, Ordering::SeqCst) {
            run(Command::new("fsfreeze").arg("-u").arg(&self.path))?;
        }
        Ok(())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        drop(self.cleaner.stdin.take());
        let _ = self.cleaner.wait();
    }
}

fn run(command: &mut Command) -> Result<(), Error> {
    let text = format!("{command:?}");
    let output = command.stdin(Stdio::null()).output().map_err(|e| Error::new(format!("{text}: {e}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Error::new(format!("{text}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frozen_volume_is_removed_when_its_owner_is_killed() {
        if let Some(why) = unavailable() {
            return quorate_testing::skip(&why);
        }
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let mut volume = Volume::on_disk(&path, 8).expect("mounted");
        let mounted = || std::fs::read_to_string("/proc/mounts").expect("readable").contains(&*path.to_string_lossy());
        assert!(mounted());
        volume.freeze().expect("frozen");
        // Close the cleaner's input, as the kernel does when this process is killed.
        drop(volume.cleaner.stdin.take());
        volume.cleaner.wait().expect("the cleaner exits");
        assert!(!mounted() && !path.with_extension("image").exists());
    }
}
