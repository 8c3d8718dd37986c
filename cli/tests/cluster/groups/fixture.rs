//! A topic with a group of the same name, and waits that fail instead of hanging.

use std::future::Future;
use std::time::Duration;

use quorate_client::admin::TopicSpec;
use quorate_client::{
    Client, Delivery, GroupConsumer, GroupConsumerBuilder, GroupEvent, GroupEvents, Record, Refusal, StartAt,
};

/// Longest wait for one step, on a loaded machine.
const LIMIT: Duration = Duration::from_secs(60);

/// Awaits `step`. Panics after one minute.
pub async fn within<T>(what: &str, step: impl Future<Output = T>) -> T {
    tokio::time::timeout(LIMIT, step).await.unwrap_or_else(|_| panic!("{what}: timed out"))
}

/// Waits for the next delivery.
pub async fn next(consumer: &mut GroupConsumer) -> Delivery {
    within("a delivery", consumer.next()).await.expect("the stream continues").expect("a delivery")
}

/// Waits for the next item of the stream, which must be an error.
pub async fn next_error(consumer: &mut GroupConsumer) -> Refusal {
    within("an error", consumer.next()).await.expect("the stream continues").expect_err("an error")
}

/// Returns the events up to and including the first that `is_last` accepts.
pub async fn events_until(events: &mut GroupEvents, mut is_last: impl FnMut(&GroupEvent) -> bool) -> Vec<GroupEvent> {
    let mut seen = Vec::new();
    while !seen.last().is_some_and(&mut is_last) {
        seen.push(within("an event", events.next()).await.expect("the member stays in its group"));
    }
    seen
}

/// A new topic. Cases that share a cluster use different names.
pub struct Topic {
    pub client: Client,
    pub name: &'static str,
}

impl Topic {
    pub async fn create(client: &Client, name: &'static str, partitions: u32) -> Self {
        client
            .admin()
            .timeout(LIMIT)
            .create_topic(TopicSpec::new(name).partitions(partitions))
            .await
            .expect("a new topic");
        Self { client: client.clone(), name }
    }

    /// Publishes one record per key. Its value is its index in `keys`.
    pub async fn publish(&self, keys: impl IntoIterator<Item = impl ToString>) {
        let producer = self.client.producer(self.name).delivery_timeout(LIMIT).build().await.expect("a producer");
        let mut receipts = Vec::new();
        for (index, key) in keys.into_iter().enumerate() {
            receipts.push(producer.send(Record::new(index.to_string()).key(key.to_string())).await.expect("buffered"));
        }
        futures::future::try_join_all(receipts).await.expect("committed");
    }

    /// A member without a start position.
    pub fn member(&self) -> GroupConsumerBuilder {
        self.client.consumer(self.name).group(self.name)
    }

    /// Joins with a member that starts at the earliest record.
    pub async fn join(&self) -> GroupConsumer {
        self.member().start_at(StartAt::Earliest).build().await.expect("joins")
    }
}
