//! The failures of the object store.

/// A failure's description is cut to this many characters, because every partition reports it.
const CAUSE_CHARS_MAX: usize = 300;

/// A failed request. A write or a deletion may have been applied nevertheless.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The URL or the credentials' configuration is invalid. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The store is down, slow or denies access. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The store answered that the object with this URL does not exist.
    #[error("object {0} is missing")]
    Missing(String),
    /// The object with this URL does not hold what was written. The second field is the symptom.
    #[error("object {0} is corrupt: {1}")]
    Corrupt(String, String),
}

impl BucketError {
    /// Whether an object is missing or corrupt, so that a retry cannot help.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Corrupt(..))
    }
}

/// S3's error code and message if the store answered, and otherwise the innermost cause.
pub(crate) fn describe(error: &object_store::Error) -> String {
    let text = error.to_string();
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let cause = match element("Code") {
        Some(code) => format!("{code}: {}", element("Message").unwrap_or_default()),
        // The instance metadata service is the last place to be asked for credentials.
        None if text.contains("/latest/api/token") => "no AWS credentials were found".to_owned(),
        None => causes.last().map(ToString::to_string).unwrap_or_default(),
    };
    cause.chars().filter(|c| !c.is_control()).take(CAUSE_CHARS_MAX).collect()
}
