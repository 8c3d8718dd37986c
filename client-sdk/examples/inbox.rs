//! Adds each record of `payments` to an account in PostgreSQL exactly once, however often this process is killed. The
//! record key is the account, and the value is an amount in cents.
//!
//! Run with `cargo run -p quorate-client --features inbox-example --example inbox DATABASE_URL [OBSERVER…]`.
use quorate_client::dedup::DedupKey;
use quorate_client::{Client, ConsumerRecord, StartAt};

/// The lock keeps instances that start together from creating the same table.
const SCHEMA: &str = "
    SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS accounts (name text PRIMARY KEY, balance bigint NOT NULL);
    CREATE TABLE IF NOT EXISTS inbox (id bytea PRIMARY KEY, received timestamptz NOT NULL DEFAULT now());";
const MARK: &str = "INSERT INTO inbox (id) VALUES ($1) ON CONFLICT DO NOTHING";
const DEPOSIT: &str =
    "INSERT INTO accounts VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET balance = accounts.balance + $2";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut given = std::env::args().skip(1);
    let url = given.next().ok_or("usage: inbox DATABASE_URL [OBSERVER...]")?;
    let mut observers: Vec<String> = given.collect();
    if observers.is_empty() {
        observers.push("127.0.0.1:7301".to_owned());
    }
    let (mut database, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    database.batch_execute(SCHEMA).await?;

    let client = Client::builder().observers(observers).build().await?;
    let mut payments = client.consumer("payments").group("ledger").start_at(StartAt::Earliest).build().await?;
    while let Some(payment) = payments.next().await {
        let payment = payment?;
        let Some((account, cents)) = parse(&payment) else {
            payment.dead_letter("expected an account as the key and an amount as the value");
            continue;
        };
        // A second member with the same record waits at the inbox row until this transaction ends.
        let transaction = database.transaction().await?;
        let is_new = transaction.execute(MARK, &[&DedupKey::from(&payment).as_bytes().as_slice()]).await? == 1;
        if is_new {
            transaction.execute(DEPOSIT, &[&account, &cents]).await?;
        }
        transaction.commit().await?;
        println!("{}, {}: {}", payment.partition, payment.offset, if is_new { "applied" } else { "duplicate" });
        // After a crash before this is committed, the record is delivered again and finds its inbox row.
        payment.ack();
    }
    Ok(())
}

fn parse(payment: &ConsumerRecord) -> Option<(&str, i64)> {
    let account = std::str::from_utf8(payment.key.as_ref()?).ok()?;
    Some((account, std::str::from_utf8(&payment.value).ok()?.parse().ok()?))
}
