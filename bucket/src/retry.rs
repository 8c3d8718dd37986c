//! Repeats the requests of a long command while the store has a passing failure.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{sleep, Instant};

use crate::error::BucketError;

/// The delay before the first retry. It doubles up to [`DELAY_MAX`].
const DELAY_MIN: Duration = Duration::from_millis(200);
const DELAY_MAX: Duration = Duration::from_secs(5);
/// A failure with one of these in its text needs an operator.
const PERMANENT: [&str; 5] = ["AccessDenied", "403 ", "Permission denied", "InvalidAccessKeyId", "NoSuchBucket"];
/// A failure with one of these in its text comes from a store that is overloaded, not misconfigured.
const OVERLOADED: [&str; 6] = ["SlowDown", "ServiceUnavailable", "InternalError", "429 ", "500 ", "503 "];

/// The retry policy that all requests of one command share.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    /// How long one request may keep failing. Zero means no retries.
    window: Duration,
    /// Until the store has answered once, a failure more likely means a wrong URL, which is reported at once.
    has_answered: AtomicBool,
}

impl Retries {
    pub fn within(window: Duration) -> Self {
        Self { window, ..Self::default() }
    }

    pub async fn run<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, BucketError>
    where
        F: Future<Output = Result<T, BucketError>>,
    {
        let mut deadline = None;
        let mut delay = DELAY_MIN;
        loop {
            let result = attempt().await;
            let Err(BucketError::Unavailable(cause)) = &result else {
                self.has_answered.store(true, Ordering::Relaxed);
                return result;
            };
            let now = Instant::now();
            if now >= *deadline.get_or_insert(now + self.window) || !self.may_pass(cause) {
                return result;
            }
            // The jitter keeps concurrent requests from returning together.
            sleep(delay.mul_f64(rand::random_range(0.5..1.0))).await;
            delay = DELAY_MAX.min(delay * 2);
        }
    }

    fn may_pass(&self, cause: &str) -> bool {
        let has = |words: &[&str]| words.iter().any(|word| cause.contains(word));
        !has(&PERMANENT) && (has(&OVERLOADED) || self.has_answered.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Whether a request succeeds that fails once with this cause.
    async fn survives(retries: &Retries, cause: &str) -> bool {
        let has_failed = Cell::new(false);
        let attempt =
            || async { has_failed.replace(true).then_some(()).ok_or_else(|| BucketError::Unavailable(cause.into())) };
        retries.run(attempt).await.is_ok()
    }

    #[tokio::test]
    async fn only_a_failure_that_may_pass_is_retried() {
        let retries = Retries::within(Duration::from_secs(60));
        assert!(!survives(&retries, "Connection refused").await, "the URL may be wrong");
        assert!(survives(&retries, "SlowDown: Please reduce your request rate.").await);
        assert!(survives(&retries, "Connection refused").await, "the store has answered before");
        assert!(!survives(&retries, "AccessDenied: Access Denied").await);
        assert!(!survives(&Retries::default(), "SlowDown").await);
    }
}
