//! [`CommitFuture`].

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::{ready, Either, Ready};
use futures::FutureExt;
use quorate_proto::refusal::{Reason, Refusal};
use tokio::sync::oneshot;

/// The outcome of one commit. All operations in the commit clone the same receiver.
pub(super) type Outcome = futures::future::Shared<oneshot::Receiver<Result<(), Refusal>>>;

/// The outcome of an acknowledgement, a nack or a seek: `Ok` once a majority of the partition's replicas has flushed
/// it. The operation proceeds whether or not the future is awaited, and is retried across failovers.
///
/// It fails with `STALE_MEMBER` if the member does not own the partition. Unless [`Refusal::maybe_applied`] is set, the
/// partition's owner then receives the record again.
#[derive(Debug)]
pub struct CommitFuture(Either<Ready<Result<(), Refusal>>, Outcome>);

impl CommitFuture {
    pub(super) fn done(outcome: Result<(), Refusal>) -> Self {
        Self(Either::Left(ready(outcome)))
    }

    pub(super) fn pending(outcome: Outcome) -> Self {
        Self(Either::Right(outcome))
    }
}

impl Future for CommitFuture {
    type Output = Result<(), Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Either::Left(done) => done.poll_unpin(context),
            Either::Right(pending) => pending.poll_unpin(context).map(|sent| sent.unwrap_or_else(|_| Err(shut_down()))),
        }
    }
}

/// The error for a consumer whose runtime was shut down first.
pub(super) fn shut_down() -> Refusal {
    let (what, action) = ("the client's runtime was shut down", "close the consumer before shutting down its runtime");
    Refusal::new(Reason::Unreachable, what, "group consumer", action).with_unknown_outcome()
}
