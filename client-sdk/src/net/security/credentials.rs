//! [`Credentials`]: what a client puts into the `authorization` header.

use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;

use base64::prelude::{Engine, BASE64_STANDARD};
use futures::{FutureExt, TryFutureExt};
use quorate_proto::refusal::Refusal;
use tonic::codegen::http::HeaderValue;

use super::tokens::{bearer, Source, Tokens};

/// A password or a source of tokens. `Debug` shows no secret.
#[derive(Clone, Default)]
pub struct Credentials(pub(super) Option<Secret>);

#[derive(Clone)]
pub(super) enum Secret {
    Password(HeaderValue),
    Token(Result<HeaderValue, Refusal>),
    Renewable(Arc<Tokens>),
}

impl Credentials {
    /// No header. The client certificate, if there is one, identifies the caller.
    #[must_use]
    pub fn none() -> Self {
        Self(None)
    }

    /// A user that was created with `quorate user create`.
    #[must_use]
    pub fn password(user: impl AsRef<str>, password: impl AsRef<str>) -> Self {
        let encoded = BASE64_STANDARD.encode(format!("{}:{}", user.as_ref(), password.as_ref()));
        let mut header = HeaderValue::try_from(format!("Basic {encoded}")).expect("Base64 is visible ASCII");
        header.set_sensitive(true);
        Self(Some(Secret::Password(header)))
    }

    /// A JSON Web Token. When it expires, all operations fail with `UNAUTHENTICATED`.
    #[must_use]
    pub fn token(token: impl AsRef<str>) -> Self {
        Self(Some(Secret::Token(bearer(token.as_ref()))))
    }

    /// A file with a JSON Web Token. It is read again once a second while calls are made, and when a server refuses the
    /// token. Replace it before the token expires; open streams then continue with the new one.
    #[must_use]
    pub fn token_file(path: impl Into<PathBuf>) -> Self {
        Self(Some(Secret::Renewable(Tokens::new(Source::File(path.into())))))
    }

    /// A function that returns a JSON Web Token within 10 s. It is called again after half of the token's remaining
    /// life, and when a server refuses the token. After an error, the previous token stays in use.
    #[must_use]
    pub fn token_provider<F, Fut>(provider: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<String, Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
    {
        let provider = move || provider().map_err(|error| format!("the token provider failed: {error}")).boxed();
        Self(Some(Secret::Renewable(Tokens::new(Source::Provider(Box::new(provider))))))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.0).finish()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Password(_) => "Password(<redacted>)",
            Self::Token(_) | Self::Renewable(_) => "Token(<redacted>)",
        })
    }
}
