//! Publishes each line of a file exactly once, even if the process is killed and restarted. It keeps no local state:
//! the position of the last committed line is read from the log.
//!
//! Run with `cargo run -p quorate-client --example resume FILE [OBSERVER…]`.
use quorate_client::{Client, Record};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut given = std::env::args().skip(1);
    let lines = std::fs::read_to_string(given.next().ok_or("usage: resume FILE [OBSERVER...]")?)?;
    let mut observers: Vec<String> = given.collect();
    if observers.is_empty() {
        observers.push("127.0.0.1:7301".to_owned());
    }
    let client = Client::builder().observers(observers).build().await?;
    let producer = client.producer("orders").name("gw-3")?.build().await?; // fences earlier sessions
    let before = producer.resume().await?; // the last records that they committed
    let mut pending = Vec::new();
    for (number, line) in (1..).zip(lines.lines()) {
        let account = line.split(',').next().unwrap_or_default().to_owned();
        let record = Record::new(line.to_owned()).key(account).position(number);
        if !before.contains(&record)? {
            pending.push(producer.send(record).await?);
        }
    }
    println!("{} lines are new", pending.len());
    for outcome in pending {
        outcome.await?; // exit on any error; the next session resumes after the last committed line
    }
    Ok(())
}
