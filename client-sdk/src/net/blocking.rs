//! A blocking wrapper around the client, for programs without an async runtime.

use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_proto::refusal::Refusal;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::core::consumer_record::ConsumerRecord;
use crate::core::key_outcome::KeyOutcome;
use crate::core::receipt::ProducerStats;
use crate::core::record::Record;
use crate::core::start_at::StartAt;
use crate::net::client::{Client, ClientBuilder, ConnectError};
use crate::net::consumer::stream::Consumer;
use crate::net::outcome::key_lookup::{KeyLookup, SendError};
use crate::net::producer::handle::{DeliveryFuture, Producer};
use crate::net::producer::resume::ResumePoint;

/// A [`Client`] with its own runtime thread. Its calls block, so do not use it inside another async runtime.
#[derive(Debug)]
pub struct BlockingClient {
    client: Client,
    runtime: Handle,
    _thread: RuntimeThread,
}

/// Stops the runtime thread when the client is dropped.
#[derive(Debug)]
struct RuntimeThread {
    stop: Option<oneshot::Sender<()>>,
    handle: Option<JoinHandle<()>>,
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(joined) = self.handle.take() {
            // The thread only waits, so it cannot have panicked.
            let _ = joined.join();
        }
    }
}

impl BlockingClient {
    /// Connects to the cluster through these observer addresses (`host:port`).
    ///
    /// # Errors
    /// [`ConnectError`], as [`ClientBuilder::build`].
    ///
    /// # Panics
    /// If the runtime thread cannot be started.
    pub fn connect<S: Into<String>>(observers: impl IntoIterator<Item = S>) -> Result<Self, ConnectError> {
        Self::connect_with(Client::builder().observers(observers))
    }

    /// Like [`Self::connect`], with all settings, such as [`ClientBuilder::security`].
    ///
    /// # Errors
    /// As [`Self::connect`].
    ///
    /// # Panics
    /// As [`Self::connect`].
    pub fn connect_with(builder: ClientBuilder) -> Result<Self, ConnectError> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (handle, started) = mpsc::channel();
        let run = move || {
            let runtime = Builder::new_current_thread().enable_all().build().expect("the runtime can be created");
            // The receiver waits below.
            let _ = handle.send(runtime.handle().clone());
            // A message and a dropped sender both mean that the client is gone.
            let _ = runtime.block_on(stopped);
        };
        let thread = std::thread::Builder::new().name("quorate-client".into());
        let joined = thread.spawn(run).expect("the runtime thread can be started");
        let thread = RuntimeThread { stop: Some(stop), handle: Some(joined) };
        let runtime = started.recv().expect("the thread sends its handle first");
        let client = runtime.block_on(builder.build())?;
        Ok(Self { client, runtime, _thread: thread })
    }

    /// Returns the underlying async client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Blocking form of [`KeyLookup::outcome`]. Get the lookup from [`Client::key_lookup`] or an unresolved record.
    ///
    /// # Errors
    /// As [`KeyLookup::outcome`].
    pub fn outcome(&self, key: &KeyLookup) -> Result<KeyOutcome, Refusal> {
        self.runtime.block_on(key.outcome())
    }

    /// Blocking form of [`KeyLookup::resolve`].
    ///
    /// # Errors
    /// As [`KeyLookup::resolve`].
    pub fn resolve(&self, key: &KeyLookup) -> Result<KeyOutcome, Refusal> {
        self.runtime.block_on(key.resolve())
    }

    /// Creates a producer with default settings.
    ///
    /// # Errors
    /// As [`super::ProducerBuilder::build`].
    pub fn producer(&self, topic: &str) -> Result<BlockingProducer, Refusal> {
        let producer = self.runtime.block_on(self.client.producer(topic).build())?;
        Ok(BlockingProducer { producer, runtime: self.runtime.clone() })
    }

    /// Creates a named producer. See [`super::ProducerBuilder::name`].
    ///
    /// # Errors
    /// As [`super::ProducerBuilder::build`].
    pub fn named_producer(&self, topic: &str, name: &str) -> Result<BlockingProducer, Refusal> {
        let producer = self.runtime.block_on(self.client.producer(topic).name(name)?.build())?;
        Ok(BlockingProducer { producer, runtime: self.runtime.clone() })
    }

    /// Creates a consumer for all partitions of a topic.
    ///
    /// # Errors
    /// As [`super::ConsumerBuilder::build`].
    pub fn consumer(&self, topic: &str, from: StartAt) -> Result<BlockingConsumer, Refusal> {
        let consumer = self.runtime.block_on(self.client.consumer(topic).start_at(from).build())?;
        Ok(BlockingConsumer { consumer, runtime: self.runtime.clone() })
    }
}

/// A [`Producer`] whose calls block. It must not outlive its client.
#[derive(Debug)]
pub struct BlockingProducer {
    producer: Producer,
    runtime: Handle,
}

impl BlockingProducer {
    /// Buffers a record, blocking while the buffer is full. Use [`DeliveryFuture::wait`] to get its outcome.
    ///
    /// # Errors
    /// As [`Producer::send`].
    pub fn send(&self, record: Record) -> Result<DeliveryFuture, SendError> {
        self.runtime.block_on(self.producer.send(record))
    }

    /// Blocking form of [`Producer::resume`].
    ///
    /// # Errors
    /// As [`Producer::resume`].
    pub fn resume(&self) -> Result<ResumePoint, Refusal> {
        self.runtime.block_on(self.producer.resume())
    }

    /// Blocking form of [`Producer::flush`].
    pub fn flush(&self, timeout: Duration) -> bool {
        self.runtime.block_on(self.producer.flush(timeout))
    }

    /// Blocking form of [`Producer::close`].
    pub fn close(self, timeout: Duration) -> ProducerStats {
        self.runtime.block_on(self.producer.close(timeout))
    }
}

/// A [`Consumer`] as an iterator. It must not outlive its client.
#[derive(Debug)]
pub struct BlockingConsumer {
    consumer: Consumer,
    runtime: Handle,
}

impl Iterator for BlockingConsumer {
    type Item = Result<ConsumerRecord, Refusal>;

    /// Blocks until there is a record; `None` when every partition has ended with an error.
    fn next(&mut self) -> Option<Self::Item> {
        self.runtime.block_on(self.consumer.next())
    }
}
