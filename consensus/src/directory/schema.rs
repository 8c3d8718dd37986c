//! The schema version of the observers' log, and the errors of decoding a command.

use quorate_proto::convert::ConvertError;
use quorate_proto::entry::FEATURE_LEVEL;
use quorate_proto::ids::FeatureLevel;

/// Schema version of directory commands and snapshots. A build refuses any other version.
pub const SCHEMA: u32 = 1;

/// Highest feature level that a command or snapshot may name. Unit tests accept one more, to exercise an upgrade.
pub(super) const MAX_SUPPORTED_LEVEL: FeatureLevel = FeatureLevel(FEATURE_LEVEL.0 + cfg!(test) as u32);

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

pub(super) fn required_field<T>(
    value: Option<T>,
    message: &'static str,
    name: &'static str,
) -> Result<T, CommandError> {
    value.ok_or_else(|| ConvertError::new(message, name, "missing, zero or malformed").into())
}
