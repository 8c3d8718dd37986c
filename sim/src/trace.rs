//! The event trace of a run: text for debugging, and a hash for the determinism test.

use std::fmt::{Arguments, Write};

use crate::time::Instant;

/// Bytes hashed at a time.
const CHUNK: usize = 16 * 1024;

/// What to do with trace lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceMode {
    /// Do not format them, which saves a tenth of the run time.
    Off,
    /// Hash them.
    Hash,
    /// Hash them and print them to standard output.
    Print,
}

/// Trace of one run.
#[derive(Debug)]
pub struct Trace {
    mode: TraceMode,
    text: String,
    hash: blake3::Hasher,
    lines: u64,
}

impl Trace {
    /// Creates an empty trace.
    #[must_use]
    pub fn new(mode: TraceMode) -> Self {
        Self { mode, text: String::with_capacity(2 * CHUNK), hash: blake3::Hasher::new(), lines: 0 }
    }

    /// Adds a line.
    pub fn line(&mut self, at: Instant, text: Arguments<'_>) {
        self.lines += 1;
        if self.mode == TraceMode::Off {
            return;
        }
        let start = self.text.len();
        writeln!(self.text, "{at} {text}").expect("writing to a string cannot fail");
        if self.mode == TraceMode::Print {
            print!("{}", &self.text[start..]);
        }
        if self.text.len() >= CHUNK {
            self.hash.update(self.text.as_bytes());
            self.text.clear();
        }
    }

    /// Returns the number of lines so far.
    #[must_use]
    pub fn lines(&self) -> u64 {
        self.lines
    }

    /// Returns the hash of all lines. If lines are dropped, this is the hash of the empty string.
    #[must_use]
    pub fn digest(&self) -> String {
        let mut hash = self.hash.clone();
        hash.update(self.text.as_bytes());
        hash.finalize().to_hex().to_string()
    }
}
