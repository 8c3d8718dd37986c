//! A credential that is held in memory.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A password or a token that may have no file, because it came from a prompt or from the environment.
#[derive(Clone, Serialize, Deserialize)]
pub enum Secret {
    /// A user's login.
    Password {
        /// The user's name.
        user: String,
        /// Its password.
        password: String,
    },
    /// A JSON Web Token.
    Token(String),
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}
