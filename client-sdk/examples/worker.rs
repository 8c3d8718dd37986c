//! Ships the records of `orders`, 16 at a time and in order per key. A failed record is retried, and goes to the topic
//! `dlq/shipping` after its third delivery. SIGINT or SIGTERM finishes the running handlers and leaves the group.
//!
//! Run with `cargo run -p quorate-client --example worker [OBSERVER…]`, and publish `flaky` or `poison`.
use std::time::Duration;

use quorate_client::{Client, ConsumerRecord, StartAt};
use tokio::signal::unix::{signal, SignalKind};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let given: Vec<String> = std::env::args().skip(1).collect();
    let observers = if given.is_empty() { vec!["127.0.0.1:7301".to_owned()] } else { given };
    let client = Client::builder().observers(observers).build().await?;
    let orders = client
        .consumer("orders")
        .group("shipping")
        .start_at(StartAt::Earliest)
        .max_deliveries(3)
        .retry_backoff(Duration::from_millis(200), Duration::from_secs(5))
        .build()
        .await?;

    let (handle, mut terminate) = (orders.handle(), signal(SignalKind::terminate())?);
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        handle.stop();
    });
    Ok(orders.process(16, ship).await?)
}

/// `Ok` acknowledges the record. `Err` has it delivered again, and holds back its key until then.
async fn ship(order: ConsumerRecord, attempt: u32) -> Result<(), &'static str> {
    match String::from_utf8_lossy(&order.value).as_ref() {
        "flaky" if attempt == 1 => Err("the warehouse did not answer"),
        "poison" => Err("not an order"),
        order => {
            println!("shipped {order}");
            Ok(())
        }
    }
}
