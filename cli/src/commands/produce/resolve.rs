//! Rows that got no answer: what became of them is asked in the end.

use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};

use super::summary::Tally;
use crate::support::output::Output;

/// So long for all of them together.
const LIMIT: Duration = Duration::from_secs(10);
const AT_ONCE: usize = 16;

/// Decides each row without idempotency key; what is still open then stays unresolved, at `until` at the latest.
pub async fn settle(tally: &mut Tally, until: Option<Instant>, output: &Output) {
    let open = tally.open();
    if open.is_empty() {
        return;
    }
    let rows = if open.len() == 1 { "row" } else { "rows" };
    output.remark(&format!("{} {rows} got no answer: asking what became of them", open.len()));
    let limit = Instant::now() + LIMIT;
    let until = until.map_or(limit, |until| until.min(limit));
    let asked = open.into_iter().map(|(line, record)| async move {
        let fate = record.resolve(until.saturating_duration_since(Instant::now())).await;
        (line, record, fate)
    });
    let mut fates = std::pin::pin!(stream::iter(asked).buffer_unordered(AT_ONCE));
    while let Some((line, record, fate)) = fates.next().await {
        tally.settled(line, &record, fate.ok());
    }
}
