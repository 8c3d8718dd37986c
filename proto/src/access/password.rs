//! SCRAM verifiers (RFC 5802), as plain data. `quorate_host::security` derives and checks them.

use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{BadAccessInput, PASSWORD_MAX, PASSWORD_MIN};

/// RFC 7677 sets the minimum. The maximum bounds the cost of a login.
const ITERATIONS: RangeInclusive<u32> = 4_096..=1_000_000;
const SALT_BYTES: RangeInclusive<usize> = 16..=64;

/// What a server stores of a password for one SCRAM mechanism. It allows offline guessing, so it is a secret.
///
/// `==` is not constant-time. Use it to detect a changed password, never to check a login.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramVerifier {
    /// PBKDF2 iterations, from 4 096 to 1 000 000.
    pub iterations: u32,
    /// 16 to 64 random bytes.
    pub salt: Bytes,
    /// `H(HMAC(SaltedPassword, "Client Key"))`.
    pub stored_key: Bytes,
    /// `HMAC(SaltedPassword, "Server Key")`.
    pub server_key: Bytes,
}

impl ScramVerifier {
    fn is_valid(&self, key_bytes: usize) -> bool {
        ITERATIONS.contains(&self.iterations)
            && SALT_BYTES.contains(&self.salt.len())
            && self.stored_key.len() == key_bytes
            && self.server_key.len() == key_bytes
    }
}

impl fmt::Debug for ScramVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramVerifier").finish_non_exhaustive()
    }
}

/// The verifiers of one password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PasswordVerifiers {
    /// For SCRAM-SHA-256, with keys of 32 bytes.
    pub sha256: ScramVerifier,
    /// For SCRAM-SHA-512, with keys of 64 bytes.
    pub sha512: ScramVerifier,
}

impl PasswordVerifiers {
    pub(super) fn check(&self) -> Result<(), BadAccessInput> {
        let is_valid = self.sha256.is_valid(32) && self.sha512.is_valid(64);
        is_valid
            .then_some(())
            .ok_or_else(|| BadAccessInput::new("a SCRAM verifier is malformed", "set the password again"))
    }
}

/// Checks the length of a new password.
///
/// # Errors
/// It has fewer than 8 or more than 1 024 bytes. The error reveals nothing else about it.
pub fn check_password(password: &str) -> Result<(), BadAccessInput> {
    let problem = match password.len() {
        PASSWORD_MIN..=PASSWORD_MAX => return Ok(()),
        0..PASSWORD_MIN => "the password is too short",
        _ => "the password is too long",
    };
    Err(BadAccessInput::new(problem, "use 8 to 1024 bytes"))
}
