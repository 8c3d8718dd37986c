//! The Rust snippets of the documentation, each between two markers. They are compiled and never run. `guides.rs`
//! compares them with the pages.

#![allow(dead_code, unused_variables)]

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_client::dedup::Dedup;
#[cfg(feature = "sled")]
use quorate_client::dedup::SledStore;
use quorate_client::*;

type Outcome = Result<(), Box<dyn std::error::Error>>;

mod readme {
    // <snippet>
    use std::time::Duration;

    use quorate_client::{Client, Record, StartAt};

    #[tokio::main(flavor = "current_thread")]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let observers = ["127.0.0.1:7301", "127.0.0.1:7302", "127.0.0.1:7303"];
        let client = Client::builder().observers(observers).build().await?;

        let producer = client.producer("orders").build().await?;
        let delivery = producer.send(Record::new("buy 5").key("account-7").idempotency_key("order-1")).await?; // buffered
        let receipt = delivery.await?; // committed
        println!("stored at {:?}", receipt.offset);
        producer.close(Duration::from_secs(15)).await;

        let mut orders = client.consumer("orders").group("settlement").start_at(StartAt::Earliest).build().await?;
        while let Some(order) = orders.next().await {
            let order = order?;
            println!("{:?}", order.value);
            order.ack();
        }
        Ok(())
    }
    // </snippet>
}

mod readme_outcomes {
    // <snippet>
    use std::time::Duration;

    use quorate_client::{DeliveryFuture, KeyOutcome, Refusal, SendError};

    async fn report(delivery: DeliveryFuture) -> Result<(), Refusal> {
        match delivery.await {
            Err(SendError::Unresolved(record)) => match record.resolve(Duration::from_secs(5)).await? {
                KeyOutcome::Committed { offset, .. } => println!("committed at {offset}"),
                KeyOutcome::Voided { .. } => println!("not committed; late copies will be refused"),
                other => println!("still unknown: {other:?}"), // timed out, or outside the key window
            },
            other => println!("{other:?}"),
        }
        Ok(())
    }
    // </snippet>
}

async fn create_a_topic(client: Client) -> Outcome {
    // <snippet>
    use quorate_client::admin::{TopicOptions, TopicSpec};

    let week = TopicOptions::new().retention_age(Some(Duration::from_secs(7 * 86_400)));
    match client.admin().create_topic(TopicSpec::new("orders").partitions(3).options(week)).await {
        Ok(topic) => println!("created {}", topic.name),
        Err(refusal) if refusal.reason == Reason::AlreadyExists => {}
        Err(refusal) => return Err(refusal.into()),
    }
    // </snippet>
    Ok(())
}

async fn read_the_state(client: Client) -> Outcome {
    // <snippet>
    use quorate_client::admin::NodeHealth;

    for node in client.admin().list_nodes().await?.nodes {
        if node.health != NodeHealth::Up {
            println!("{} is {}", node.name, node.health);
        }
    }
    // </snippet>
    Ok(())
}

async fn delete_a_topic(client: Client) -> Outcome {
    // <snippet>
    let admin = client.admin();
    let plan = admin.plan_topic_deletion("orders").await?;
    println!("{}", plan.effect.join("\n"));
    admin.delete_topic("orders", &plan.token).await?;
    // </snippet>
    Ok(())
}

async fn log_in(password: String) -> Outcome {
    // <snippet>
    use quorate_client::{Client, Credentials, SecurityConfig, TlsConnector};

    let tls = TlsConnector::from_files("ca.pem".as_ref(), None)?;
    let security = SecurityConfig::new(tls, Credentials::password("payments", password));
    let client = Client::builder().observers(["a:7101"]).security(security).build().await?;
    // </snippet>
    Ok(())
}

async fn follow_events(consumer: GroupConsumer, cache: Cache) -> Outcome {
    // <snippet>
    let mut events = consumer.events();
    while let Some(event) = events.next().await {
        match event {
            GroupEvent::Assigned { partition, .. } => cache.load(partition),
            GroupEvent::Revoked { partition } | GroupEvent::Lost { partition } => cache.discard(partition),
            other => println!("{other:?}"),
        }
    }
    // </snippet>
    Ok(())
}

async fn store_offsets(client: Client, stored: BTreeMap<u32, u64>, database: Database) -> Outcome {
    // <snippet>
    // `stored` is a BTreeMap<u32, u64> from your database: the next offset of each partition.
    let mut builder = client.consumer("orders");
    for (partition, next) in stored {
        builder = builder.start_partition_at(PartitionNo(partition), StartAt::Offset(Offset(next)));
    }
    let mut orders = builder.build().await?;
    while let Some(order) = orders.next().await {
        let order = order?;
        // Your transaction: the effect and the position together.
        database.apply(&order.value, order.partition.get(), order.offset.get() + 1).await?;
    }
    // </snippet>
    Ok(())
}

async fn report_outages(mut orders: Consumer) -> Outcome {
    // <snippet>
    match tokio::time::timeout(Duration::from_secs(5), orders.next()).await {
        Ok(Some(order)) => process(order?),
        Ok(None) => return Ok(()),
        Err(_) => orders.outages().iter().for_each(|outage| eprintln!("{}: {}", outage.partition, outage.cause)),
    }
    // </snippet>
    Ok(())
}

async fn deduplicate(mut orders: GroupConsumer) -> Outcome {
    // <snippet>
    let dedup = Dedup::new(SledStore::open("dedup", 1_000_000)?); // or MemoryStore::new(100_000)
    while let Some(order) = orders.next().await {
        let order = order?;
        dedup.run(&order, || send_email(&order.value)).await?;
        order.ack();
    }
    // </snippet>
    Ok(())
}

async fn publish_a_result(order: Delivery, invoices: Producer, account: String) -> Outcome {
    // <snippet>
    let id = format!("{}/{}/{}", order.origin_id(), order.partition.get(), order.offset.get());
    invoices.send(Record::new(invoice_for(&order)).key(account).idempotency_key(id)).await?.await?;
    order.ack();
    // </snippet>
    Ok(())
}

async fn send_a_payment(payment: Payment, producer: Producer) -> Outcome {
    // <snippet>
    let record = Record::new(payment.body.clone())
        .key(payment.account.clone())
        .idempotency_key(payment.id.clone())
        .key_created_at(LogTime(payment.created_at_us));
    let receipt = producer.send(record).await?.await?;
    // </snippet>
    Ok(())
}

async fn resolve_a_send(delivery: DeliveryFuture) -> Outcome {
    // <snippet>
    match delivery.await {
        Ok(receipt) => println!("committed at {:?}", receipt.offset),
        Err(SendError::Refused(refusal)) => println!("not committed: {refusal}"),
        Err(SendError::Unresolved(record)) => match record.resolve(Duration::from_secs(15)).await? {
            KeyOutcome::Committed { offset, .. } => println!("committed at {offset}"),
            KeyOutcome::Voided { .. } => println!("not committed, and never will be"),
            other => println!("still unknown: {other:?}"),
        },
    }
    // </snippet>
    Ok(())
}

async fn look_up_a_key(client: Client, created_at: LogTime) -> Outcome {
    // <snippet>
    let lookup = client.key_lookup("payments", "payment-17").record_key("account-7").created_at(created_at);
    let so_far = lookup.outcome().await?; // changes nothing
    let decided = lookup.resolve().await?; // voids the key unless it is committed
    // </snippet>
    Ok(())
}

fn build_a_record() -> Outcome {
    // <snippet>
    let record = Record::new("buy 5").key("account-7").idempotency_key("order-1").header("source", "gw-3");
    // </snippet>
    Ok(())
}

fn block() -> Outcome {
    // <snippet>
    use quorate_client::blocking::BlockingClient;

    let client = BlockingClient::connect(["127.0.0.1:7301"])?;
    let producer = client.producer("orders")?;
    let receipt = producer.send(Record::new("buy 5").key("account-7"))?.wait()?;
    producer.close(Duration::from_secs(15));
    // </snippet>
    Ok(())
}

async fn retry(delivery: Delivery) -> Outcome {
    // <snippet>
    match settle(&delivery).await {
        Ok(()) => delivery.ack(),
        Err(error) if error.is_temporary() => delivery.nack(None, error), // or a `Duration` instead of `None`
        Err(error) => delivery.dead_letter(error),
    };
    // </snippet>
    Ok(())
}

// What the snippets assume of the application.

struct Cache;

impl Cache {
    fn load(&self, partition: PartitionNo) {}
    fn discard(&self, partition: PartitionNo) {}
}

struct Database;

impl Database {
    async fn apply(&self, value: &[u8], partition: u32, next: u64) -> io::Result<()> {
        Ok(())
    }
}

struct Payment {
    id: String,
    account: String,
    body: Vec<u8>,
    created_at_us: i64,
}

#[derive(Debug, thiserror::Error)]
#[error("not settled")]
struct SettleError;

impl SettleError {
    fn is_temporary(&self) -> bool {
        true
    }
}

async fn settle(record: &ConsumerRecord) -> Result<(), SettleError> {
    Ok(())
}

async fn send_email(body: &[u8]) -> io::Result<()> {
    Ok(())
}

fn process(record: ConsumerRecord) {}

fn invoice_for(order: &ConsumerRecord) -> String {
    String::new()
}

// Stand-ins for what the workspace's build leaves out. The long tier builds the `inbox` example with the real driver.

#[cfg(not(feature = "sled"))]
struct SledStore;

#[cfg(not(feature = "sled"))]
impl SledStore {
    fn open(path: &str, capacity: u64) -> io::Result<dedup::MemoryStore> {
        Ok(dedup::MemoryStore::new(1))
    }
}

#[path = "../../examples/inbox.rs"]
mod inbox;

pub mod postgres {
    use std::future::{ready, Ready};
    use std::io::Result;

    pub struct NoTls;
    pub struct Database;

    pub async fn connect(url: &str, tls: NoTls) -> Result<(Database, Ready<()>)> {
        Ok((Database, ready(())))
    }

    impl Database {
        pub async fn batch_execute(&self, statements: &str) -> Result<()> {
            Ok(())
        }

        pub async fn transaction(&mut self) -> Result<Self> {
            Ok(Self)
        }

        pub async fn execute(&self, statement: &str, values: &[&dyn std::fmt::Debug]) -> Result<u64> {
            Ok(1)
        }

        pub async fn commit(self) -> Result<()> {
            Ok(())
        }
    }
}
