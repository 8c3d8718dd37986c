//! Resolves the rows that got no answer, at the end of `quorate produce`.

use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};

use super::summary::Summary;
use crate::support::output::{plural, Output};

/// Time limit for all rows together.
const TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENCY: usize = 16;

/// Resolves each unanswered row that has no idempotency key. Rows that are undecided at `until` stay unresolved.
pub async fn resolve_unanswered(summary: &mut Summary, until: Option<Instant>, output: &Output) {
    let unanswered = summary.take_unanswered();
    if unanswered.is_empty() {
        return;
    }
    output.note(&format!("resolving the outcome of {}", plural(unanswered.len(), "unanswered row")));
    let limit = Instant::now() + TIMEOUT;
    let until = until.map_or(limit, |until| until.min(limit));
    let lookups = unanswered.into_iter().map(|(line, record)| async move {
        let outcome = record.resolve(until.saturating_duration_since(Instant::now())).await;
        (line, record, outcome)
    });
    let mut outcomes = std::pin::pin!(stream::iter(lookups).buffer_unordered(CONCURRENCY));
    while let Some((line, record, outcome)) = outcomes.next().await {
        summary.resolved(line, &record, outcome.ok());
    }
}
