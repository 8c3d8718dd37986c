//! Reads and generates passwords.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::path::Path;

use rand::distr::{Alphanumeric, SampleString};
use rustix::termios::{tcgetattr, tcsetattr, LocalModes, OptionalActions};

use super::error::CliError;

/// A generated password has this many letters and digits, which is 142 bits.
const GENERATED_LENGTH: usize = 24;
/// At most this many bytes are read. The servers accept fewer.
const LINE_MAX: u64 = 4_096;

/// A password. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(<redacted>)")
    }
}

impl From<String> for Password {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl Password {
    pub fn expose(&self) -> &str {
        &self.0
    }

    pub fn generate() -> Self {
        Self(Alphanumeric.sample_string(&mut rand::rng(), GENERATED_LENGTH))
    }

    pub fn from_file(path: &Path) -> Result<Self, CliError> {
        let read = File::open(path).and_then(Self::first_line);
        read.map_err(|error| CliError::usage(format!("{}: {error}", path.display())))
    }

    pub fn from_stdin() -> Result<Self, CliError> {
        Self::first_line(io::stdin()).map_err(|error| CliError::usage(format!("standard input: {error}")))
    }

    /// Asks on the terminal, without echo. Standard input is left to the command.
    pub fn prompt(question: &str) -> Result<Self, CliError> {
        let ask = || {
            if !io::stderr().is_terminal() {
                return Err(io::Error::other("there is no terminal"));
            }
            let mut terminal = File::options().read(true).write(true).open("/dev/tty")?;
            let normal = tcgetattr(&terminal)?;
            let mut silent = normal.clone();
            silent.local_modes = (silent.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
            tcsetattr(&terminal, OptionalActions::Flush, &silent)?;
            let answer = write!(terminal, "{question}: ").and_then(|()| Self::first_line(&terminal));
            tcsetattr(&terminal, OptionalActions::Now, &normal)?;
            answer
        };
        ask().map_err(|error| CliError::usage(format!("cannot ask for a password: {error}")))
    }

    fn first_line(input: impl Read) -> io::Result<Self> {
        BufReader::new(input.take(LINE_MAX)).lines().next().transpose().map(Option::unwrap_or_default).map(Self)
    }
}
