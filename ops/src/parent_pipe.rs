//! Makes processes exit with their ancestor: the nodes with `quorate dev`, and `quorate dev` with the test that started
//! it.
//!
//! The ancestor holds the only write end of a pipe. All descendants inherit the read end, and find its descriptor
//! number in the environment. When the ancestor exits, even by SIGKILL, the kernel closes the write end and every
//! reader sees end of file. `PR_SET_PDEATHSIG` would tie a node to its supervisor instead, which the node must outlive
//! (protocol S2).

use std::fs::File;
use std::io::{PipeWriter, Read};
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::io::{fcntl_setfd, FdFlags};

/// Holds the descriptor number of the inherited pipe.
const VARIABLE: &str = "QUORATED_PARENT_PIPE";

/// The exit status after the ancestor has exited. It is the same as after SIGKILL.
const EXIT: i32 = 137;

/// The ancestor's ends of the pipe.
#[derive(Debug)]
pub struct ParentPipe {
    reader: OwnedFd,
    _writer: PipeWriter,
}

impl ParentPipe {
    /// Creates a pipe whose read end child processes inherit.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn new() -> std::io::Result<Self> {
        let (reader, writer) = std::io::pipe()?;
        let reader = OwnedFd::from(reader);
        fcntl_setfd(&reader, FdFlags::empty())?;
        Ok(Self { reader, _writer: writer })
    }

    /// The environment variable to set for a child process.
    #[must_use]
    pub fn environment(&self) -> (&'static str, String) {
        (VARIABLE, self.reader.as_raw_fd().to_string())
    }
}

/// If this process has inherited a parent pipe, starts a thread that exits the process when the pipe is closed.
pub fn watch() {
    let Ok(number) = std::env::var(VARIABLE) else { return };
    let Ok(number) = number.parse::<u32>() else { return };
    // Reopening by path avoids `unsafe` code that would take ownership of the descriptor.
    let Ok(mut pipe) = File::open(format!("/proc/self/fd/{number}")) else { return };
    let watcher = std::thread::Builder::new().name("parent-pipe".to_owned()).spawn(move || {
        let mut nothing = [0_u8; 1];
        while !matches!(pipe.read(&mut nothing), Ok(0)) {}
        std::process::exit(EXIT);
    });
    drop(watcher);
}
