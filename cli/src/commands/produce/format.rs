//! The input formats of `quorate produce`.

use clap::ValueEnum;

/// How the input is split into records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// One record per row; a quoted field may contain line breaks. Empty rows are skipped
    Csv,
    /// One JSON object per line. Empty lines are skipped
    Json,
    /// One record per line, including empty lines
    Lines,
    /// The whole input is one record, byte for byte
    Raw,
}
