//! [`GroupConsumer::process`]: concurrent handlers that keep the order of each key.

use std::any::Any;
use std::fmt::Display;
use std::future::Future;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use quorate_proto::refusal::{Reason, Refusal};
use tokio::task::JoinSet;

use super::consumer::GroupConsumer;
use crate::core::consumer_record::ConsumerRecord;

impl GroupConsumer {
    /// Calls `handler` with each record and its attempt number, and runs up to `concurrency` of the returned futures as
    /// tasks. Records with the same key are handled one after the other, in offset order. Records without a key have no
    /// order.
    ///
    /// `Ok` acknowledges the record. `Err` or a panic nacks it, with the error's text and the retry backoff.
    ///
    /// It runs until [`GroupHandle::stop`](super::GroupHandle::stop) or the first error in the stream. It then waits
    /// for the running handlers, and closes the consumer.
    ///
    /// ```no_run
    /// # use quorate_client::{ConsumerRecord, GroupConsumer, Refusal};
    /// # async fn settle(record: &ConsumerRecord) -> std::io::Result<()> { Ok(()) }
    /// # async fn run(consumer: GroupConsumer) -> Result<(), Refusal> {
    /// consumer.process(16, |record, _attempt| async move { settle(&record).await }).await
    /// # }
    /// ```
    ///
    /// Cancellation: aborts the running handlers, and drops the consumer.
    ///
    /// # Errors
    /// The stream's error, or that of [`Self::close`]; `INVALID_ARGUMENT` if `concurrency` is 0.
    pub async fn process<F, Fut, E>(mut self, concurrency: usize, mut handler: F) -> Result<(), Refusal>
    where
        F: FnMut(ConsumerRecord, u32) -> Fut,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        if concurrency == 0 {
            return Err(Refusal::new(Reason::InvalidArgument, "the concurrency is 0", "process", "use at least 1"));
        }
        self.shared.update(|core, _| core.set_exclusive_keys());
        let mut running = JoinSet::new();
        let ended = loop {
            while running.len() >= concurrency {
                running.join_next().await;
            }
            let delivery = match self.next().await {
                Some(Ok(delivery)) => delivery,
                Some(Err(refusal)) => break Err(refusal),
                None => break Ok(()),
            };
            let work = AssertUnwindSafe(handler(delivery.record().clone(), delivery.attempt()));
            running.spawn(async move {
                match work.catch_unwind().await {
                    Ok(Ok(())) => delivery.ack(),
                    Ok(Err(error)) => delivery.nack(None, error),
                    Err(panic) => delivery.nack(None, format_args!("the handler panicked: {}", message(&*panic))),
                };
            });
        };
        while running.join_next().await.is_some() {}
        let closed = self.close().await;
        ended.and(closed)
    }
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
