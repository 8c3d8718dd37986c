//! The named values of a request.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use axum::body::{to_bytes, Body};
use jiff::{Span, SpanRelativeTo, Timestamp};
use quorate_client::{LogTime, Reason, Refusal};

/// The maximum size of a form. It leaves space for a large JWT.
const FORM_BYTES_MAX: usize = 32 << 10;
/// A form must arrive within this time.
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// Parameters by name. A missing one equals an empty one.
#[derive(Default)]
pub struct Params(BTreeMap<String, String>);

impl Params {
    pub fn from_query(query: &[u8]) -> Self {
        Self(form_urlencoded::parse(query).into_owned().collect())
    }

    /// Reads a form. One that is too large or too slow is empty, so it fails the check of its token or credentials.
    pub async fn from_form(body: Body) -> Self {
        match tokio::time::timeout(FORM_TIMEOUT, to_bytes(body, FORM_BYTES_MAX)).await {
            Ok(Ok(bytes)) => Self::from_query(&bytes),
            _ => Self::default(),
        }
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.0.insert(name.to_owned(), value.to_owned());
    }

    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number<T: FromStr>(&self, name: &str) -> Result<T, Refusal> {
        let text = self.text(name).trim();
        text.parse().map_err(|_| invalid(format!("`{text}` is not a valid number"), "enter a whole number"))
    }

    pub fn optional_number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Refusal> {
        (!self.text(name).trim().is_empty()).then(|| self.number(name)).transpose()
    }

    /// A timestamp, or how long ago, such as `15m`.
    pub fn time(&self, name: &str) -> Result<LogTime, Refusal> {
        let text = self.text(name).trim();
        let ago = || {
            let duration = text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
            Timestamp::now().checked_sub(duration.abs()).ok()
        };
        let at = text.parse().ok().or_else(ago).map(|at| LogTime(at.as_microsecond()));
        at.ok_or_else(|| {
            invalid(format!("`{text}` is not a valid time"), "write 2026-01-31T09:30:00Z, or an age (15m)")
        })
    }
}

/// A path with a query.
pub fn query(path: &str, pairs: &[(&str, &str)]) -> String {
    format!("{path}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish())
}

/// The refusal of a request that the console cannot pass on.
pub fn invalid(message: impl Into<String>, action: &str) -> Refusal {
    Refusal::new(Reason::InvalidArgument, message, "", action)
}
