//! Disk fault injection. Production uses [`NoFaults`]; tests and drills script faults. The policy is passed to
//! [`super::Wal::open`], so no build feature is involved.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use parking_lot::{Condvar, Mutex};

/// How a write that does not fail is carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteAs {
    /// Normally.
    Normal,
    /// Only this many bytes are written, at least one. The caller must write the rest.
    Short(usize),
    /// One bit is flipped, and success is reported.
    Flipped {
        /// Index of the byte within the write.
        byte: usize,
        /// Index of the bit, 0 to 7.
        bit: u8,
    },
}

/// A hook that is called for each disk operation of the log. It can fail the operation, or block to simulate a stall.
pub trait FaultPolicy: Send + Sync + 'static {
    /// Called before bytes are appended.
    ///
    /// # Errors
    /// The error to inject.
    fn before_write(&self, file: &Path, bytes: usize) -> io::Result<WriteAs> {
        let _ = (file, bytes);
        Ok(WriteAs::Normal)
    }

    /// Called before a file is flushed.
    ///
    /// # Errors
    /// The error to inject.
    fn before_flush(&self, file: &Path) -> io::Result<()> {
        let _ = file;
        Ok(())
    }

    /// Called before a file is created or preallocated.
    ///
    /// # Errors
    /// The error to inject.
    fn before_allocate(&self, file: &Path) -> io::Result<()> {
        let _ = file;
        Ok(())
    }

    /// Called after a read. It may modify `bytes` to simulate corruption.
    ///
    /// # Errors
    /// The error to inject.
    fn after_read(&self, file: &Path, bytes: &mut [u8]) -> io::Result<()> {
        let _ = (file, bytes);
        Ok(())
    }
}

/// No faults.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoFaults;
impl FaultPolicy for NoFaults {}

/// A fault that is active from [`ScriptedFaults::inject`] until [`ScriptedFaults::clear`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Flushes fail with `EIO`.
    FlushError,
    /// Writes fail with `EIO`.
    WriteError,
    /// Writes are short: a few bytes at a time, without an error.
    ShortWrites,
    /// Writes, file creation and preallocation fail with `ENOSPC`.
    DiskFull,
    /// File creation and preallocation fail with `ENOSPC`, but writes succeed.
    AllocateFails,
    /// Flushes hang.
    Stall,
    /// One bit in the middle of every write is flipped.
    FlipWritten,
    /// One bit in the middle of every read is flipped.
    FlipRead,
}

#[derive(Debug, Default)]
struct Script {
    active: BTreeSet<Fault>,
    flushes: u64,
}

/// Faults switched on and off by a test.
#[derive(Debug, Default)]
pub struct ScriptedFaults {
    script: Mutex<Script>,
    changed: Condvar,
}

/// Length of a short write, in bytes.
const SHORT_WRITE_BYTES: usize = 7;

impl ScriptedFaults {
    fn with<T>(&self, change: impl FnOnce(&mut Script) -> T) -> T {
        let mut script = self.script.lock();
        let result = change(&mut script);
        self.changed.notify_all();
        result
    }

    /// Activates a fault.
    pub fn inject(&self, fault: Fault) {
        self.with(|script| script.active.insert(fault));
    }

    /// Deactivates a fault and resumes any operation that it blocked.
    pub fn clear(&self, fault: Fault) {
        self.with(|script| script.active.remove(&fault));
    }

    /// The number of flushes started so far.
    #[must_use]
    pub fn flushes(&self) -> u64 {
        self.with(|script| script.flushes)
    }

    fn active(&self, fault: Fault) -> bool {
        self.with(|script| script.active.contains(&fault))
    }

    fn full(&self) -> io::Result<()> {
        if self.active(Fault::DiskFull) {
            return Err(rustix::io::Errno::NOSPC.into());
        }
        Ok(())
    }
}

impl FaultPolicy for ScriptedFaults {
    fn before_write(&self, _file: &Path, bytes: usize) -> io::Result<WriteAs> {
        self.full()?;
        if self.active(Fault::WriteError) {
            return Err(io::Error::other("injected write error"));
        }
        Ok(if self.active(Fault::ShortWrites) {
            WriteAs::Short(SHORT_WRITE_BYTES)
        } else if self.active(Fault::FlipWritten) {
            WriteAs::Flipped { byte: bytes / 2, bit: 3 }
        } else {
            WriteAs::Normal
        })
    }

    fn before_flush(&self, _file: &Path) -> io::Result<()> {
        let mut script = self.script.lock();
        script.flushes += 1;
        while script.active.contains(&Fault::Stall) {
            self.changed.wait(&mut script);
        }
        if script.active.contains(&Fault::FlushError) {
            return Err(io::Error::other("injected flush error"));
        }
        Ok(())
    }

    fn before_allocate(&self, _file: &Path) -> io::Result<()> {
        self.full()?;
        if self.active(Fault::AllocateFails) {
            return Err(rustix::io::Errno::NOSPC.into());
        }
        Ok(())
    }

    fn after_read(&self, _file: &Path, bytes: &mut [u8]) -> io::Result<()> {
        if self.active(Fault::FlipRead) {
            let middle = bytes.len() / 2;
            if let Some(byte) = bytes.get_mut(middle) {
                *byte ^= 1 << 3;
            }
        }
        Ok(())
    }
}
