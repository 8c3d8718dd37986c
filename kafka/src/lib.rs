//! The Kafka listener of a data node. Existing Kafka applications use Quorate through it, without changes.
//!
//! It is a second adapter on [`quorate_server::broker::Broker`], beside gRPC, and has no storage or replication of its
//! own. `docs/reference/kafka.md` describes what clients see.
//!
//! | module | purpose |
//! |---|---|
//! | `wire` | decodes and encodes requests and record batches; no I/O |
//! | `connection` | frames, the order of responses, SASL |
//! | `call` | what a handler knows of its caller; the lookup of topics and groups, with their rights |
//! | `produce`, `fetch`, `list_offsets` | the APIs of a partition's leader |
//! | `metadata`, `admin` | topics, nodes, settings and groups |
//! | `groups` | the group coordinator, and committed offsets |
//! | `positions` | the offsets that one connection has fetched and committed |
//! | `cluster` | the routes, and calls to the observers and to other nodes |
//! | `error` | Kafka's error code for each refusal |

mod admin;
mod call;
mod cluster;
mod connection;
mod error;
mod fetch;
mod groups;
mod list_offsets;
mod metadata;
mod metric_help;
mod positions;
mod produce;
mod wire;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesOrdered, StreamExt};
use kafka_protocol::ResponseError;
use quorate_server::limits::ByteSemaphore;
use quorate_server::KafkaListener;

pub use wire::records::IDEMPOTENCY_KEY_HEADER;
pub use wire::{check_request, BadRequest, Malformed};

use call::Listener;
use cluster::Cluster;
use groups::Coordinator;

/// The answer to anything transactional. Unlike other errors, every client reports it at once and does not retry.
const NO_TRANSACTIONS: ResponseError = ResponseError::TransactionalIdAuthorizationFailed;
/// The parts of one request that are processed at the same time.
const CONCURRENT_PARTS: usize = 32;

/// Serves Kafka clients on the current tokio runtime, until the node closes. Returns at once.
pub fn serve(KafkaListener { mut incoming, broker, config, tls, draining }: KafkaListener) {
    quorate_host::telemetry::describe(metric_help::METRICS);
    let cluster = Cluster::start(&config, tls);
    let initial_delay = Duration::from_millis(config.kafka.initial_rebalance_delay_ms);
    let coordinator = Coordinator::start(Arc::clone(&cluster), initial_delay, draining);
    let mut closing = broker.closing();
    let large_requests = ByteSemaphore::new(broker.limits().node_request_bytes);
    let listener = Arc::new(Listener {
        large_requests,
        broker,
        cluster,
        cluster_id: config.cluster().to_string().into(),
        coordinator,
    });
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Some(Ok(stream)) = incoming.next() => tokio::spawn(connection::serve(stream, Arc::clone(&listener))),
                _ = closing.wait_for(|closing| *closing) => return,
            };
        }
    });
}

/// Processes the parts of a request one after the other.
async fn in_order<T, F: Future>(parts: impl IntoIterator<Item = T>, process: impl Fn(T) -> F) -> Vec<F::Output> {
    let mut results = Vec::new();
    for part in parts {
        results.push(process(part).await);
        tokio::task::consume_budget().await;
    }
    results
}

/// Processes several parts of a request at the same time. The results are in the order of the parts.
async fn concurrently<T, F: Future>(parts: impl IntoIterator<Item = T>, process: impl Fn(T) -> F) -> Vec<F::Output> {
    let (mut running, mut results) = (FuturesOrdered::new(), Vec::new());
    for part in parts {
        if running.len() == CONCURRENT_PARTS {
            results.extend(running.next().await);
        }
        running.push_back(process(part));
    }
    while let Some(result) = running.next().await {
        results.push(result);
    }
    results
}
