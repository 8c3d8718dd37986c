//! The error type of this crate.

/// A failure of the tool itself. A guarantee that the cluster breaks is reported in an audit or a verdict instead.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    /// An error with this message.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// A failed file operation; `verb` completes "cannot …".
    pub(crate) fn file(verb: &str, path: &std::path::Path, error: &std::io::Error) -> Self {
        Self(format!("cannot {verb} {}: {error}", path.display()))
    }

    /// An invalid value in a plan or in `chaos.toml`.
    pub(crate) fn invalid(key: &str, problem: impl std::fmt::Display) -> Self {
        Self(format!("`{key}`: {problem}"))
    }
}

impl From<quorate_client::Refusal> for Error {
    fn from(refusal: quorate_client::Refusal) -> Self {
        Self(refusal.to_string())
    }
}

impl From<quorate_bucket::BucketError> for Error {
    fn from(error: quorate_bucket::BucketError) -> Self {
        Self(error.to_string())
    }
}

impl From<quorate_ops::verify::VerifyError> for Error {
    fn from(error: quorate_ops::verify::VerifyError) -> Self {
        Self(error.to_string())
    }
}

impl From<quorate_client::ProfileError> for Error {
    fn from(error: quorate_client::ProfileError) -> Self {
        Self(error.to_string())
    }
}
