//! Converts between the types in [`crate::control`] and their protobuf form in [`crate::internal`].
//!
//! Encoding (`From`) cannot fail. Decoding (`TryFrom`) rejects missing IDs, unknown enum values and malformed
//! hexadecimal IDs. Fields named `*_us` are microseconds, rounded down, and `CLOCK_BOOTTIME` stamps are nanoseconds.

mod change;
mod permit;
mod report;
mod session;

pub use session::{exit_notice_from_wire, exit_notice_to_wire};

use std::time::Duration;

/// The version of the private protocol between cluster processes. A peer with a newer one is refused.
pub const PROTOCOL_VERSION: u32 = 1;

/// A message from another node is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}.{field}: {problem}")]
pub struct ConvertError {
    /// The protobuf message type.
    pub message: &'static str,
    /// The invalid field.
    pub field: &'static str,
    /// What is wrong with it.
    pub problem: String,
}

impl ConvertError {
    /// An error for `field` of `message`.
    pub fn new(message: &'static str, field: &'static str, problem: impl Into<String>) -> Self {
        Self { message, field, problem: problem.into() }
    }
}

/// Unwraps `value`, or returns an error that names the field.
fn required<T>(value: Option<T>, message: &'static str, field: &'static str) -> Result<T, ConvertError> {
    value.ok_or_else(|| ConvertError::new(message, field, "missing, zero or malformed"))
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn all<A, B: TryFrom<A, Error = ConvertError>>(items: Vec<A>) -> Result<Vec<B>, ConvertError> {
    items.into_iter().map(B::try_from).collect()
}

#[cfg(test)]
mod tests;
