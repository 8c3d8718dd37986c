//! One producer goes through failovers that outlast its deadline, with up to 4 096 records in flight (protocol I4).
//!
//! When the SDK abandons a record, it halts that key. The application resolves every record in flight, releases the
//! key, and resends from the first record that is not in the log. Each record must end up in the log once, in its
//! account's order.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all};
use parking_lot::Mutex;
use quorate_chaos::audit::payload::PayloadHeader;
use quorate_chaos::audit::{end_offsets, read_back, Ledger, RecordState, UNKNOWN_OFFSET};
use quorate_chaos::cluster::process::{signal_all, Signal};
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_client::{DeliveryFuture, KeyOutcome, Producer, Receipt, Record, SendError};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::common::{cluster, eventually, quorate, runtime};

const TOPIC: &str = "accounts";
const RUN: u64 = 4;
const ACCOUNTS: u32 = 64;
/// Records of each account in flight.
const IN_FLIGHT_PER_ACCOUNT: usize = 64;
/// Shorter than the failover after a paused host. A killed leader is usually replaced within it.
const DEADLINE: Duration = Duration::from_millis(400);
/// Upper bound for every wait.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The number of failovers. `make failovers` sets it to 100.
fn failovers() -> u32 {
    std::env::var("FAILOVERS").map_or(4, |count| count.parse().expect("FAILOVERS is a number"))
}

/// The outcomes of the abandoned records.
#[derive(Debug, Default)]
struct Abandoned {
    /// Refused without being applied.
    not_sent: AtomicU64,
    /// Resolved as committed.
    committed: AtomicU64,
    /// Resolved as void.
    void: AtomicU64,
}

struct Application {
    producer: Producer,
    ledger: Mutex<Ledger>,
    abandoned: Abandoned,
    in_flight: AtomicU64,
    /// Whether the accounts create new records.
    open: AtomicBool,
}

/// Records in order, each of which must be in the log once.
struct Account {
    number: u32,
    /// The number of records that are known to be in the log.
    committed: u64,
    /// The number of records created so far.
    created: u64,
    /// The number of recoveries. It is part of the idempotency key, because a void key cannot be reused.
    attempt: u64,
}

impl Account {
    fn key(&self) -> Bytes {
        format!("account-{}", self.number).into()
    }

    fn index(&self, key_sequence: u64) -> u64 {
        key_sequence * u64::from(ACCOUNTS) + u64::from(self.number)
    }

    /// Every second account uses idempotency keys, which covers both ways of resolving a record.
    fn record(&self, key_sequence: u64) -> Record {
        let index = self.index(key_sequence);
        let header = PayloadHeader { run: RUN, index, key: self.number, producer: 0, key_sequence, due_ns: 0 };
        let record = Record::new(header.encode(64)).key(self.key());
        match self.number % 2 {
            0 => record.idempotency_key(format!("{index}/{}", self.attempt)),
            _ => record,
        }
    }

    /// Publishes while the application is open, and until all of the account's records are in the log.
    async fn run(&mut self, app: &Application) {
        let mut pending_records: VecDeque<DeliveryFuture> = VecDeque::new();
        loop {
            let mut next = self.committed + pending_records.len() as u64;
            while pending_records.len() < IN_FLIGHT_PER_ACCOUNT && (next < self.created || app.open.load(Relaxed)) {
                if next == self.created {
                    app.ledger.lock().sent(self.index(next));
                    self.created += 1;
                }
                pending_records.push_back(app.producer.send(self.record(next)).await.expect("admitted"));
                app.in_flight.fetch_add(1, Relaxed);
                next += 1;
            }
            let Some(first) = pending_records.pop_front() else { return };
            match app.outcome(first).await {
                Ok(receipt) => self.mark_committed(app, offset_of(&receipt)),
                Err(error) => self.recover(app, error, std::mem::take(&mut pending_records)).await,
            }
        }
    }

    fn mark_committed(&mut self, app: &Application, offset: u64) {
        app.ledger.lock().settle(self.index(self.committed), RecordState::Acknowledged { partition: 0, offset });
        self.committed += 1;
    }

    /// Resolves an abandoned record and all records `behind` it, and then releases the key.
    async fn recover(&mut self, app: &Application, error: SendError, behind: VecDeque<DeliveryFuture>) {
        let mut outcomes = vec![Err(error)];
        for pending in behind {
            outcomes.push(app.outcome(pending).await);
        }
        let offsets = join_all(outcomes.into_iter().map(|outcome| app.resolve_offset(outcome))).await;
        let there = offsets.iter().map_while(|offset_found| *offset_found).collect::<Vec<_>>();
        assert_eq!(
            there.len(),
            offsets.iter().flatten().count(),
            "{:?}: one overtook a missing record: {offsets:?}",
            self.key()
        );
        there.into_iter().for_each(|offset| self.mark_committed(app, offset));
        self.attempt += 1;
        app.producer.release_key(&self.key());
    }
}

fn offset_of(receipt: &Receipt) -> u64 {
    receipt.offset.map_or(UNKNOWN_OFFSET, |offset| offset.0)
}

impl Application {
    async fn outcome(&self, pending: DeliveryFuture) -> Result<Receipt, SendError> {
        let outcome = pending.await;
        self.in_flight.fetch_sub(1, Relaxed);
        outcome
    }

    /// The record's offset, or `None` if it will never be in the log.
    async fn resolve_offset(&self, outcome: Result<Receipt, SendError>) -> Option<u64> {
        let (count, offset_found) = match outcome {
            Ok(receipt) => return Some(offset_of(&receipt)),
            Err(SendError::Unresolved(handle)) => match handle.resolve(TIMEOUT).await {
                Ok(KeyOutcome::Committed { offset, .. }) => (&self.abandoned.committed, Some(offset.0)),
                Ok(KeyOutcome::Voided { .. }) => (&self.abandoned.void, None),
                other => panic!("{handle:?} is not decided: {other:?}"),
            },
            Err(error) => {
                assert!(error.is_definite(), "{error}");
                (&self.abandoned.not_sent, None)
            }
        };
        count.fetch_add(1, Relaxed);
        offset_found
    }

    fn acknowledged(&self) -> u64 {
        self.ledger.lock().acknowledged()
    }
}

/// After `after` more acknowledgements, kills the leader, or pauses its host until another node leads. Then stops the
/// creation of records.
async fn fail_over(app: &Application, view: &ClusterView, pause: bool, after: u64) {
    let before = view.wait_healthy(TOPIC, 0).await.unwrap_or_else(|e| panic!("{e}"));
    let leader = before.leader_id();
    // Pause the supervisor first, or it reports the paused node.
    let mut host = [
        view.supervisor(leader).await.unwrap_or_else(|e| panic!("{e}")),
        view.pid("server", leader).await.unwrap_or_else(|e| panic!("{e}")),
    ];
    // Accounts keep their windows full, except while they resolve records. On a slow machine some account is always
    // resolving, so wait for any record in flight and not for full windows.
    let due = app.acknowledged() + after;
    eventually("records in flight", async || app.acknowledged() >= due && app.in_flight.load(Relaxed) > 0).await;
    if pause { signal_all(&host, Signal::STOP) } else { signal_all(&host[1..], Signal::KILL) }
        .unwrap_or_else(|e| panic!("{e}"));
    let moved =
        async || view.partition(TOPIC, 0).await.is_ok_and(|now| now.term > before.term && now.leader_node.is_some());
    eventually("another leader", moved).await;
    if pause {
        host.reverse();
        signal_all(&host, Signal::CONT).unwrap_or_else(|e| panic!("{e}"));
    }
    app.open.store(false, Relaxed);
}

async fn run_failovers(cluster: &Cluster, count: u32, seed: u64) {
    let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
    let (view, from) = (ClusterView::new(&client), end_offsets(&client, TOPIC).await.unwrap_or_else(|e| panic!("{e}")));
    let app = Application {
        producer: client.producer(TOPIC).delivery_timeout(DEADLINE).build().await.unwrap_or_else(|e| panic!("{e}")),
        ledger: Mutex::new(Ledger::new(RUN)),
        abandoned: Abandoned::default(),
        in_flight: AtomicU64::new(0),
        open: AtomicBool::new(false),
    };
    let mut accounts: Vec<_> =
        (0..ACCOUNTS).map(|number| Account { number, committed: 0, created: 0, attempt: 0 }).collect();
    let mut random = StdRng::seed_from_u64(seed);
    for number in 1..=count {
        view.wait_healthy(TOPIC, 0).await.unwrap_or_else(|e| panic!("{e}"));
        // The first fault is a pause, which always outlasts the deadline.
        let (pause, after) = (number == 1 || random.random(), random.random_range(1..5_000));
        app.open.store(true, Relaxed);
        let publishing = join_all(accounts.iter_mut().map(|account| account.run(&app)));
        let round = tokio::time::timeout(3 * TIMEOUT, join(publishing, fail_over(&app, &view, pause, after)));
        round.await.expect("all records get into the log");
        let fault = if pause { "paused" } else { "killed" };
        println!("{number}/{count}: {fault}; {} in the log, {:?}", app.acknowledged(), app.abandoned);
    }
    let Application { ledger, abandoned, .. } = app;
    let mut ledger = ledger.into_inner();
    let reached_end = read_back(&client, TOPIC, &from, &mut ledger).await.unwrap_or_else(|e| panic!("{e}"));
    let (audit, findings) = ledger.close(reached_end);
    println!("{audit:?}");
    assert!(reached_end && audit.is_clean(), "{findings:#?}");
    assert_eq!((audit.acknowledged, audit.read), (audit.sent, audit.sent));
    assert!(abandoned.committed.into_inner() + abandoned.void.into_inner() > 0, "no handle was resolved");
}

#[test]
fn records_abandoned_in_failovers_are_resolved_and_stay_in_order() {
    let _exclusive = crate::exclusive();
    let (cluster, seed) = (cluster(), rand::random());
    println!("seed {seed}");
    quorate(&cluster, &["topic", "create", TOPIC, "--partitions", "1"]).ok();
    runtime().block_on(run_failovers(&cluster, failovers(), seed));
}
