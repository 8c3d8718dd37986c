//! Errors: text on standard error, JSON on standard output, and the exit code.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use quorate_bucket::BucketError;
use quorate_client::{ConnectError, ConnectErrorKind, ProfileError, Reason, Refusal};
use serde_json::json;

use crate::support::output::{record_write_result, wrap_line, Output};

/// Exit codes (`quorate --help`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Ok = 0,
    /// The command failed.
    Error = 1,
    /// The arguments or the configuration are invalid.
    Usage = 2,
    /// The outcome of some record or drill is unknown.
    OutcomeUnknown = 3,
    /// The cluster is not healthy.
    Unhealthy = 10,
    /// A drill missed an objective.
    ObjectiveMissed = 11,
    /// An audit or a verification found a broken guarantee.
    VerificationFailed = 12,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Prints a line on standard error. Unlike `eprintln!`, it does not panic if the stream is closed.
pub fn print_stderr(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Why a command failed.
#[derive(Debug)]
pub struct CliError {
    exit: Exit,
    reason: &'static str,
    message: String,
    retryable: bool,
    maybe_applied: bool,
    leader: Option<String>,
}

impl CliError {
    /// Exit code 1, reason `ERROR`.
    pub fn error(message: impl Into<String>) -> Self {
        Self {
            exit: Exit::Error,
            reason: "ERROR",
            message: message.into(),
            retryable: false,
            maybe_applied: false,
            leader: None,
        }
    }

    /// Exit code 2: the arguments are wrong.
    pub fn usage(message: impl Into<String>) -> Self {
        Self { exit: Exit::Usage, reason: Reason::InvalidArgument.as_str(), ..Self::error(message) }
    }

    /// The command timed out.
    pub fn deadline(message: impl Into<String>) -> Self {
        Self { reason: Reason::Deadline.as_str(), retryable: true, ..Self::error(message) }
    }

    /// Marks the operation as possibly applied.
    pub fn with_unknown_outcome(self) -> Self {
        Self { maybe_applied: true, ..self }
    }

    /// Whether the error has this reason.
    pub fn has_reason(&self, reason: Reason) -> bool {
        self.reason == reason.as_str()
    }

    /// Whether the same command may succeed later.
    pub fn is_retryable(&self) -> bool {
        self.retryable
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    /// Appends a line to the message.
    pub fn with_hint(mut self, line: &str) -> Self {
        self.message.push('\n');
        self.message.push_str(line);
        self
    }

    /// Prints the error, and returns its exit code.
    pub fn report(self, output: &Output) -> ExitCode {
        if output.json {
            output.json(&json!({
                "schema": "quorate.error.v1",
                "error": {
                    "reason": self.reason,
                    "message": self.message,
                    "retryable": self.retryable,
                    "maybe_applied": self.maybe_applied,
                    "leader": self.leader,
                },
            }));
        }
        let mut text = format!("error: {}", self.message);
        // Programs and logs want an error on one line.
        if std::io::stderr().is_terminal() {
            text = text.lines().map(wrap_line).collect::<Vec<_>>().join("\n");
        }
        print_stderr(&text);
        self.exit.into()
    }
}

impl From<Refusal> for CliError {
    fn from(refusal: Refusal) -> Self {
        let exit = if refusal.reason == Reason::InvalidArgument { Exit::Usage } else { Exit::Error };
        Self {
            exit,
            reason: refusal.reason.as_str(),
            message: refusal.to_string(),
            retryable: refusal.is_retriable(),
            maybe_applied: refusal.maybe_applied,
            leader: refusal.leader.map(|node| node.to_string()),
        }
    }
}

impl From<ConnectError> for CliError {
    fn from(error: ConnectError) -> Self {
        let (help, retryable) = match error.kind {
            ConnectErrorKind::Refused(refusal) if refusal.reason == Reason::UnsupportedVersion => {
                return refusal.into()
            }
            ConnectErrorKind::Refused(refusal) => {
                let help = "choose credentials with --profile, --cert-file, --user or --token-file";
                return Self::from(refusal).with_hint(help);
            }
            ConnectErrorKind::Tls => {
                ("a secure cluster needs --profile or --ca-file; `quorate profile show` prints the settings", false)
            }
            _ => ("is the cluster running? start one with `quorate dev`, or name its observers with --observers", true),
        };
        Self { reason: Reason::Unreachable.as_str(), retryable, ..Self::error(format!("{error}\n{help}")) }
    }
}

impl From<BucketError> for CliError {
    fn from(error: BucketError) -> Self {
        let (reason, retryable) = match error {
            BucketError::Invalid(what) => return Self::usage(what),
            BucketError::Unavailable(_) => (Reason::ObjectStoreUnavailable, true),
            BucketError::Missing(_) | BucketError::Corrupt(..) => (Reason::Corrupt, false),
        };
        Self { reason: reason.as_str(), retryable, ..Self::error(error.to_string()) }
    }
}

impl From<ProfileError> for CliError {
    fn from(error: ProfileError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<quorate_chaos::Error> for CliError {
    fn from(error: quorate_chaos::Error) -> Self {
        Self::error(error.to_string())
    }
}

impl From<quorate_ops::verify::VerifyError> for CliError {
    fn from(error: quorate_ops::verify::VerifyError) -> Self {
        Self::error(error.to_string())
    }
}

/// Prints clap's usage error or help text. A usage error is also printed as JSON if that was requested.
pub fn report_clap_error(error: &clap::Error) -> ExitCode {
    let printed = error.print();
    if !error.use_stderr() {
        record_write_result(printed);
        return Exit::Ok.into();
    }
    let args: Vec<_> = std::env::args_os().collect();
    let wants_json =
        args.iter().any(|arg| arg == "--output=json") || args.windows(2).any(|pair| pair == ["--output", "json"]);
    if wants_json {
        let output = Output { json: true, quiet: true };
        output.json(&json!({
            "schema": "quorate.error.v1",
            "error": {
                "reason": Reason::InvalidArgument.as_str(),
                "message": error.to_string(),
                "retryable": false,
                "maybe_applied": false,
                "leader": null,
            },
        }));
    }
    Exit::Usage.into()
}
