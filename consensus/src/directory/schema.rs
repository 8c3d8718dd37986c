//! The schema version of the observers' log, and the errors of decoding a command.

use quorate_proto::access::BadAccessInput;
use quorate_proto::convert::ConvertError;
use quorate_proto::entry::FEATURE_LEVEL;
use quorate_proto::ids::FeatureLevel;

use crate::rule::Rule;

/// Schema version of directory commands and snapshots. A build refuses any other version.
pub const SCHEMA: u32 = 1;

/// Whether a command or a snapshot may name this feature level.
pub(super) fn is_supported(level: FeatureLevel) -> bool {
    level <= FEATURE_LEVEL || !Rule::KnownFeatureLevel.is_enforced()
}

/// A command that this version cannot decode. The observer must stop, because skipping it would make it diverge.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The bytes are not valid protobuf.
    #[error("command is not valid protobuf: {0}")]
    Malformed(String),
    /// The command has an unsupported schema version.
    #[error("command has schema {0}, but this version supports only {SCHEMA}")]
    Schema(u32),
    /// The command has no kind, or one from a newer version.
    #[error("command of an unknown kind")]
    UnknownKind,
    /// A field is missing or invalid.
    #[error("command field {0}")]
    Field(#[from] ConvertError),
    /// A change of the access policy is invalid.
    #[error("policy change: {0}")]
    Access(#[from] BadAccessInput),
    /// The snapshot in a rebuild command cannot be decoded.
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
