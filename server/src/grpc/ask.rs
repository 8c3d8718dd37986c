//! A question to the core, for the calls that have one answer.

use std::time::Duration;

use quorate_proto::refusal::{Reason, Refusal};
use tokio::sync::oneshot;

use super::{Request, Shared};
use crate::read::partition_view::PartitionView;

/// Hands a question to the core and waits for its answer.
pub(super) async fn ask<E: From<Request>, T>(
    shared: &Shared<E>,
    view: &PartitionView,
    question: Request,
    answer: oneshot::Receiver<Result<T, Refusal>>,
) -> Result<T, Refusal> {
    shared.core.offer(question.into()).map_err(|_| {
        Refusal::new(Reason::Busy, "too many requests wait at this node", view.subject(), "try again after the delay")
            .retry_after(Duration::from_millis(50))
    })?;
    answer.await.unwrap_or_else(|_| Err(shared.not_serving(view)))
}
