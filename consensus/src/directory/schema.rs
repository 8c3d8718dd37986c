//! Which schema of the observers' log this software reads, and why a command cannot be read.

use quorate_proto::convert::ConvertError;

/// Newest schema of commands and of the machine's state that this software reads. It writes the oldest that holds what is to
/// be said: observers of older software go on until something is used that they do not know.
pub const SCHEMA: u32 = 2;

/// A command that this software does not know. Applying observers stop: skipping it would make them differ.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Not protobuf.
    #[error("command is not protobuf: {0}")]
    Malformed(String),
    /// Written by newer software.
    #[error("command has schema {0}, this software knows {SCHEMA}")]
    Schema(u32),
    /// No kind, or one of newer software.
    #[error("command of an unknown kind")]
    UnknownKind,
    /// A field means nothing.
    #[error("command field {0}")]
    Field(#[from] ConvertError),
    /// The directory that it carries, for the place of the one that was lost.
    #[error("rebuilt directory: {0}")]
    State(String),
}

pub(super) fn field<T>(value: Option<T>, message: &'static str, name: &'static str) -> Result<T, CommandError> {
    value.ok_or_else(|| ConvertError::new(message, name, "missing, zero or malformed").into())
}
